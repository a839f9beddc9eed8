//! An image for two architectures, from its file to a running container. Needs root and Debian's busybox-static.

use std::{fs, path::Path, process::Command};

use oci_image::digest::Digest;
use serde_json::{Value, json};

use crate::support::node::Node;

fn blob(layout: &Path, kind: &str, bytes: &[u8]) -> Value {
    let digest = Digest::of(bytes);
    fs::write(layout.join("blobs/sha256").join(digest.hex()), bytes).unwrap();
    let kind = format!("application/vnd.oci.image.{kind}");
    json!({"mediaType": kind, "digest": digest.to_string(), "size": bytes.len()})
}

/// The entry of an index. Only the variant for this machine has a command that exists.
fn variant(layout: &Path, architecture: &str) -> Value {
    let tar = Command::new("tar").args(["-C", "/bin", "-chf", "-", "busybox"]).output().unwrap().stdout;
    let layer = blob(layout, "layer.v1.tar", &tar);
    let program = if architecture == oci_image::processor::ARCHITECTURE { "/busybox" } else { "/none" };
    let config = json!({
        "architecture": architecture, "os": "linux", "config": {"Cmd": [program, "sleep", "1000"]},
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
    });
    let config = blob(layout, "config.v1+json", config.to_string().as_bytes());
    let manifest = json!({"schemaVersion": 2, "config": config, "layers": [layer]});
    let mut entry = blob(layout, "manifest.v1+json", manifest.to_string().as_bytes());
    entry["platform"] = json!({"architecture": architecture, "os": "linux"});
    entry
}

#[testing::needs(root, tools)]
#[test]
fn a_job_keeps_the_index_and_the_node_runs_its_own_manifest() {
    let node = Node::start("cpu=2,memory=1GiB");
    let layout = node.dir.path().join("layout");
    fs::create_dir_all(layout.join("blobs/sha256")).unwrap();
    let index =
        json!({"schemaVersion": 2, "manifests": (["arm64", "amd64"].map(|name| variant(&layout, name)))});
    let index = blob(&layout, "index.v1+json", index.to_string().as_bytes());
    fs::write(layout.join("index.json"), json!({"schemaVersion": 2, "manifests": [index]}).to_string())
        .unwrap();
    let loaded = node.covey(&["image", "load", layout.to_str().unwrap(), "--name", "both:1"]);
    assert!(loaded.status.success(), "{loaded:?}");

    let require = format!("require = [\"arch={}\"]", oci_image::processor::ARCHITECTURE);
    let file =
        format!("name = \"web\"\n{require}\n[task]\nimage = \"both:1\"\nsettle = \"0s\"\ngrace = \"0s\"\n");
    node.run_job(&file);
    node.run_job(&file);
    let task = node.task("web/0");
    let image = format!("both:1@{}", index["digest"].as_str().unwrap());
    assert_eq!(
        [&task["state"], &task["image"], &task["version"]],
        [&json!("running"), &json!(image), &json!(1)]
    );
    node.stop_job("web");
}
