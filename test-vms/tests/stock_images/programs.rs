//! Programs that exit, and images without a distribution.

use std::fs;

use serde_json::json;

use crate::stock_images::{
    image::ImageBuilder,
    packages::{base, layer},
    running_image::RunningImage,
};

/// A JVM detects its memory limit: by default the heap gets a quarter of it.
#[test]
#[ignore = "slow: run by make long"]
fn jvm() {
    let app = layer("default-jre-headless", |_| {});
    let java = "/usr/lib/jvm/default-java";
    let config = json!({"Entrypoint": [format!("{java}/bin/java")], "Cmd": ["-version"],
        "Env": [format!("JAVA_HOME={java}")]});
    let image = ImageBuilder::new("jvm:1", config).dir(&base()).dir(&app).finish();
    let task = "#batch\nmemory = \"512MiB\"\ncpu = \"1\"\ncommand = [\"${JAVA_HOME}/bin/java\", \
                \"-XshowSettings:all\", \"-version\"]";
    let jvm = RunningImage::run(&image, "jvm", task);
    let log = jvm.log();
    assert!(log.contains("OpenJDK") && log.contains("Memory Limit: 512.00M"), "{log}");
    assert!(
        log.contains("Effective CPU Count: 1") && log.contains("Max. Heap Size (Estimated): 123"),
        "{log}"
    );
}

/// An image with only a static program and a file.
#[testing::needs(root, tools)]
#[test]
fn from_scratch() {
    let root = tempfile::tempdir().unwrap();
    fs::copy("/bin/busybox", root.path().join("busybox")).unwrap();
    fs::write(root.path().join("index.html"), "from scratch\n").unwrap();
    let config = json!({"Entrypoint": ["/busybox", "httpd", "-f", "-p"], "Cmd": ["8080"], "WorkingDir": "/"});
    let image = ImageBuilder::new("scratch:1", config).dir(root.path()).finish();
    let scratch =
        RunningImage::run(&image, "scratch", "ports = [\"http=8080\"]\nhealth = { tcp = \"http\" }");
    scratch.wait_response("http", b"GET /index.html HTTP/1.0\r\n\r\n", "from scratch");
}

/// An image whose user is only a number, with its own directory.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn not_root() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("work");
    fs::create_dir(&dir).unwrap();
    std::os::unix::fs::chown(&dir, Some(1000), Some(1000)).unwrap();
    let config = json!({"Cmd": ["sh", "-c", "id -u; id -g; pwd; echo mine > file && cat file; cat /etc/shadow; touch /no"],
        "User": "1000:1000", "WorkingDir": "/work"});
    let image = ImageBuilder::new("user:1", config).dir(&base()).dir(home.path()).finish();
    let user = RunningImage::run(
        &image,
        "user",
        "#batch\ncommand = [\"sh\", \"-c\", \"id -u; id -g; pwd; echo mine > file && cat file; touch /no || true\"]",
    );
    let log = user.log();
    assert!(log.contains("1000\n1000\n/work\nmine\n") && log.contains("Permission denied"), "{log}");
}

/// A volume that an image declares starts with the image's files, and survives restarts and updates. Only a
/// volume at a transient path is deleted with the task.
#[testing::needs(root, tools)]
#[test]
fn volumes_of_its_own() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    fs::copy("/bin/busybox", root.path().join("busybox")).unwrap();
    fs::create_dir(&data).unwrap();
    fs::write(data.join("seed"), "from the image\n").unwrap();
    std::os::unix::fs::chown(&data, Some(1000), Some(1000)).unwrap();
    let script = "echo started >> /data/starts; exec /busybox sleep 1000";
    let config = json!({"Cmd": ["/busybox", "sh", "-c", script], "User": "1000:1000", "StopSignal": "SIGKILL",
        "Volumes": {"/data": {}, "/var/cache": {}}});
    let image = ImageBuilder::new("keeper:1", config).dir(root.path()).finish();
    let keeper = RunningImage::run(
        &image,
        "keeper",
        "health = { command = [\"/busybox\", \"test\", \"-s\", \"/data/starts\"] }",
    );
    let found = ["/busybox", "cat", "/data/seed", "/data/starts"];
    assert_eq!(keeper.exec(&found), "from the image\nstarted\n");
    assert!(
        keeper.exec(&["/busybox", "cat", "/proc/mounts"]).contains(" /data "),
        "a mount outside of the writable layer"
    );
    keeper.restart();
    assert_eq!(keeper.exec(&found), "from the image\nstarted\nstarted\n");
    assert_eq!(keeper.kept("anonymous").len(), 1);

    let other_volume = keeper.output(&["set", "keeper", r#"task.volumes=[{name="other",path="/data"}]"#]);
    let error = String::from_utf8_lossy(&other_volume.stderr);
    assert!(error.contains("in the volume `image-data`, and would get an empty volume"), "{error}");
    keeper.covey(&["set", "keeper", "task.env.NEW=yes", "task.volumes=[]", "update.watch=1s", "--wait"]);
    assert_eq!(keeper.exec(&found), "from the image\nstarted\nstarted\nstarted\n");

    keeper.stop();
    keeper.wait_until("the cache is deleted", |keeper| keeper.kept("anonymous").is_empty());
    assert_eq!(keeper.kept("volumes/root/keeper/0/image-data").len(), 2);
}
