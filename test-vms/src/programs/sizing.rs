//! The programs with which scenarios and benchmarks test automatic resources. Failures panic, as in tests.
#![allow(clippy::unwrap_used)]

use std::{fs, os::unix::fs::symlink};

use serde_json::json;

use crate::{
    image::{ImageBuilder, ImageLayout},
    programs::{
        packages::{base, layer},
        servers::write,
    },
};

/// A Compose file without limits: the stack `shop` with five idle containers of [`app_image`].
pub const FIVE_CONTAINERS: &str = include_str!("../../data/sizing/five.yaml");

/// Builds the image `app:1`, which is busybox with a web server on port 80.
pub fn app_image() -> ImageLayout {
    let root = tempfile::tempdir().unwrap();
    let bin = root.path().join("bin");
    fs::create_dir(&bin).unwrap();
    fs::copy("/bin/busybox", bin.join("busybox")).unwrap();
    for program in ["date", "httpd", "sh", "sleep", "wget"] {
        symlink("busybox", bin.join(program)).unwrap();
    }
    write(root.path(), "index.html", "hello\n");
    let config = json!({"Cmd": ["httpd", "-f", "-p", "80"], "ExposedPorts": {"80/tcp": {}}});
    ImageBuilder::new("app:1", config).dir(root.path()).finish()
}

/// Builds the image `java:1`, in which a JVM with default settings compiles and runs `data/sizing/Server.java`.
pub fn java_image() -> ImageLayout {
    let runtime = layer("default-jre-headless", |_| {});
    let app = tempfile::tempdir().unwrap();
    write(app.path(), "Server.java", include_str!("../../data/sizing/Server.java"));
    let config = json!({"Entrypoint": ["/usr/lib/jvm/default-java/bin/java", "/Server.java"]});
    ImageBuilder::new("java:1", config).dir(&base()).dir(&runtime).dir(app.path()).finish()
}
