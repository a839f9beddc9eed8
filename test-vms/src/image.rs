//! Builds OCI image layouts with `tar` and `sha256sum`. Failures panic, as in tests.
#![allow(clippy::unwrap_used)]

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::{Value, json};
use tempfile::TempDir;

/// An image that is being built.
pub struct ImageBuilder {
    name: String,
    layout: TempDir,
    layers: Vec<(String, u64)>,
    config: Value,
}

impl ImageBuilder {
    /// `config` is the `config` object of the OCI image configuration, which a Dockerfile's last lines would set.
    pub fn new(name: &str, config: Value) -> ImageBuilder {
        let layout = tempfile::tempdir().unwrap();
        fs::create_dir_all(layout.path().join("blobs/sha256")).unwrap();
        ImageBuilder { name: name.to_owned(), layout, layers: Vec::new(), config }
    }

    /// Adds a layer with the contents of a directory.
    pub fn dir(self, dir: &Path) -> ImageBuilder {
        let tar = self.layout.path().join("layer.tar");
        let mut make = Command::new("tar");
        make.args(["--numeric-owner", "--xattrs", "--xattrs-include=*", "--sort=name", "-C"])
            .arg(dir)
            .arg("-cf");
        assert!(make.arg(&tar).arg(".").status().unwrap().success());
        self.tar(&tar)
    }

    /// Adds a layer from an archive, which is moved into the layout.
    pub fn tar(mut self, tar: &Path) -> ImageBuilder {
        let blob = self.blob(tar);
        self.layers.push(blob);
        self
    }

    fn blob(&self, file: &Path) -> (String, u64) {
        let text = Command::new("sha256sum").arg(file).output().unwrap();
        let hex = String::from_utf8(text.stdout).unwrap()[..64].to_owned();
        let size = file.metadata().unwrap().len();
        fs::rename(file, self.layout.path().join("blobs/sha256").join(&hex)).unwrap();
        (format!("sha256:{hex}"), size)
    }

    fn document(&self, document: &Value) -> (String, u64) {
        let file = self.layout.path().join("document.json");
        fs::write(&file, document.to_string()).unwrap();
        self.blob(&file)
    }

    /// Completes the layout; the result deletes it when dropped.
    pub fn finish(self) -> ImageLayout {
        let diff_ids: Vec<&String> = self.layers.iter().map(|(digest, _)| digest).collect();
        let config = self.document(&json!({
            "architecture": "amd64", "os": "linux", "config": self.config,
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
        }));
        let described = |kind: &str, (digest, size): &(String, u64)| json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": size});
        let layers: Vec<Value> = self.layers.iter().map(|layer| described("layer.v1.tar", layer)).collect();
        let manifest = self.document(&json!({
            "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": described("config.v1+json", &config), "layers": layers,
        }));
        let mut entry = described("manifest.v1+json", &manifest);
        entry["annotations"] = json!({"org.opencontainers.image.ref.name": self.name});
        let index = json!({"schemaVersion": 2, "manifests": [entry]});
        fs::write(self.layout.path().join("index.json"), index.to_string()).unwrap();
        fs::write(self.layout.path().join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).unwrap();
        ImageLayout { layout: self.layout, name: self.name }
    }
}

/// A finished OCI image layout in a temporary directory, which is deleted on drop.
pub struct ImageLayout {
    layout: TempDir,
    pub name: String,
}

impl ImageLayout {
    pub fn path(&self) -> PathBuf {
        self.layout.path().to_path_buf()
    }
}
