use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use test_vms::image::ImageBuilder;
use test_vms::lab;
use test_vms::process::KillOnDrop;

use crate::scenarios::fixture::{Cell, names};

/// An image that is loaded on one node is kept on three nodes. Tasks on other nodes fetch it from those, and a lost
/// copy is replaced.
#[testing::needs(root, tools)]
#[test]
fn an_image_is_replicated_and_fetched() {
    let cell = Cell::new("image", 5);
    let all = cell.hosts().unwrap();
    let file = image(&cell);
    let loaded = cell.json("h1", &["image", "load", &file, "--name", "web:1"]).unwrap();
    let kept = nodes(&loaded["items"][0]);
    assert_eq!(kept.len(), 3, "{loaded:#}");
    assert!(kept.contains(&"h1".to_owned()), "{loaded:#}");
    let lacking = cell.others(&kept.iter().map(String::as_str).collect::<Vec<_>>());

    // The job is submitted through a node that does not have the image.
    let job = fs::read_to_string(cell.web_job("web", 5)).unwrap().replace("hello:1", "web:1");
    cell.run(&lacking[0], &cell.file("web.toml", &job));
    let tasks = cell.wait_running("h1", "web", 5, &all);
    for host in &lacking {
        let task = tasks.values().find(|task| task.node == *host).expect("five tasks on five nodes");
        assert!(cell.http_get(task, "/healthz").contains("200 OK"));
        let events = cell.json(host, &["events"]).unwrap();
        let fetched = events["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|event| event["kind"] == "fetched" && event["node"] == **host)
            .unwrap_or_else(|| panic!("{host} fetched it: {events:#}"));
        assert!(fetched["detail"]["ms"].is_u64(), "{fetched:#}");
    }

    // Every node lists the same images.
    for host in &all {
        assert_eq!(nodes(&listed(&cell, host)), kept, "as {host} sees it");
    }
    let lost = kept.iter().find(|host| *host != "h1").unwrap();
    cell.crash(lost).unwrap();
    cell.wait("another copy", || {
        let now = nodes(&listed(&cell, "h1"));
        if now.len() == 3 && !now.contains(lost) { Ok(()) } else { Err(format!("{now:?}")) }
    });

    cell.covey("h1", &["rm", "--force", "web"]).unwrap();
    cell.covey(&lacking[1], &["image", "rm", "web:1"]).unwrap();
    let left = cell.json("h1", &["image", "ls"]).unwrap();
    assert!(left["items"].as_array().unwrap().iter().all(|item| item["reference"] != "web:1"), "{left:#}");
}

/// The host of a user. It has no agent.
const LAPTOP: &str = "h201";

/// The second push goes to the one node that has no copy of the first image. The kernel counts the bytes.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_second_push_of_200_mib_with_a_new_layer_of_1_mib_transfers_less_than_3_mib() {
    let cell = Cell::new("push", 4);
    let members = cell.nodes("h1").unwrap();
    let address = |node: &Value| node["addr"].as_str().unwrap().to_owned();
    let token = cell.covey("h1", &["token", "--role", "user", "--name", "ann"]).unwrap();
    cell.add_host(LAPTOP).unwrap();
    cell.covey(LAPTOP, &["login", "--node", &address(&members[0]), "--token", token.trim()]).unwrap();
    cell.covey("h1", &["quota", "set", "ann", "node-images=1GiB"]).unwrap();

    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let base = random_layer(&dir.join("base"), 199);
    let push = |version: &str, node: &Value| {
        let layer = dir.join("layer.tar");
        let mut image = ImageBuilder::new("app:1", json!({}));
        for source in [&base, &random_layer(&dir.join(version), 1)] {
            fs::copy(source, &layer).unwrap();
            image = image.tar(&layer);
        }
        let image = image.finish();
        let path = image.path().display().to_string();
        cell.json(LAPTOP, &["image", "push", &path, "--node", &address(node)]).unwrap()
    };
    let holders = nodes(&push("one", &members[0])["items"][0]);
    let first = traffic(&cell);
    assert!(first > 200 << 20, "{first} bytes");

    let lacking = members.iter().find(|node| holders.iter().all(|holder| node["name"] != *holder)).unwrap();
    let pushed = push("two", lacking);
    assert!(nodes(&pushed["items"][0]).iter().any(|holder| lacking["name"] == *holder), "{pushed:#}");
    let second = traffic(&cell) - first;
    println!("the first push transferred {first} bytes, the second {second}");
    assert!((1 << 20..3 << 20).contains(&second), "{second} bytes");
}

/// Creates a layer that cannot be compressed.
fn random_layer(dir: &Path, mib: u32) -> PathBuf {
    fs::create_dir(dir).unwrap();
    let script = format!("head -c {mib}M /dev/urandom > {mib} && tar --remove-files -cf layer.tar {mib}");
    assert!(Command::new("sh").current_dir(dir).args(["-c", &script]).status().unwrap().success());
    dir.join("layer.tar")
}

/// The bytes that the laptop's network interface has received and sent.
fn traffic(cell: &Cell) -> u64 {
    let devices = cell.exec(LAPTOP, "cat").unwrap().arg("/proc/net/dev").output().unwrap().stdout;
    let devices = String::from_utf8(devices).unwrap();
    let line = devices.lines().find_map(|line| line.trim().strip_prefix("eth0:")).unwrap();
    let counters: Vec<u64> = line.split_whitespace().map(|number| number.parse().unwrap()).collect();
    counters[0] + counters[8]
}

/// The host that runs the registry. It has no agent.
const REGISTRY_HOST: &str = "h200";
const REGISTRY: &str = "10.77.0.200:5000";

/// The node h2 receives the job and runs its task, but its packets to the registry are dropped.
#[testing::needs(root, tools)]
#[test]
fn a_node_that_is_cut_off_from_the_registry_gets_an_image_that_another_node_has_pulled() {
    let cell = Cell::with_config("cutoff", 2, &format!("[registry]\ninsecure = ['{REGISTRY}']\n"));
    let _registry = start_registry(&cell);
    cell.cut(&["h2"], &[REGISTRY_HOST], false).unwrap();

    let image = format!("{REGISTRY}/web:1");
    let error = cell.covey("h2", &["image", "pull", &image]).unwrap_err().to_string();
    assert!(error.contains("covey image pull"), "{error}");
    cell.covey("h1", &["image", "pull", &image]).unwrap();

    let job = fs::read_to_string(cell.web_job("web", 1)).unwrap();
    let job = job.replace("hello:1", &image);
    cell.submit("h2", &cell.file("web.toml", &format!("require = ['node=h2']\n{job}")));
    let tasks = cell.wait_listening("h2", "web", 1, &names(&["h2"]));
    assert!(cell.http_get(&tasks[&0], "/healthz").contains("200 OK"));
}

/// Serves the image `web:1` as static files, which is all that a pull needs of a registry.
fn start_registry(cell: &Cell) -> KillOnDrop {
    let layout = PathBuf::from(image(cell));
    let repository = layout.join("v2/web");
    fs::create_dir_all(repository.join("blobs")).unwrap();
    symlink("blobs", repository.join("manifests")).unwrap();
    symlink(layout.join("index.json"), repository.join("manifests/1")).unwrap();
    for blob in fs::read_dir(layout.join("blobs/sha256")).unwrap() {
        let blob = blob.unwrap();
        let name = format!("blobs/sha256:{}", blob.file_name().to_string_lossy());
        symlink(blob.path(), repository.join(name)).unwrap();
    }
    cell.add_host(REGISTRY_HOST).unwrap();
    let mut serve = cell.exec(REGISTRY_HOST, "busybox").unwrap();
    serve.args(["httpd", "-f", "-p", REGISTRY, "-h"]).arg(&layout);
    let registry = KillOnDrop(serve.spawn().unwrap());
    cell.wait("the registry responds", || {
        let mut curl = cell.exec("h1", "curl").unwrap();
        curl.args(["-fsS", "--noproxy", "*", &format!("http://{REGISTRY}/v2/web/manifests/1")]);
        let output = curl.output().unwrap();
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });
    registry
}

fn listed(cell: &Cell, host: &str) -> Value {
    let list = cell.json(host, &["image", "ls"]).unwrap();
    let found = list["items"].as_array().unwrap().iter().find(|item| item["reference"] == "web:1").cloned();
    found.unwrap_or_else(|| panic!("{host} lists it: {list:#}"))
}

fn nodes(item: &Value) -> Vec<String> {
    item["nodes"].as_array().unwrap().iter().map(|node| node.as_str().unwrap().to_owned()).collect()
}

/// Creates an OCI layout with one layer that contains the lab's `hello`.
fn image(cell: &Cell) -> String {
    let dir = lab::directory(cell.name()).join("image");
    let root = dir.join("root");
    fs::create_dir_all(&root).unwrap();
    fs::create_dir_all(dir.join("blobs/sha256")).unwrap();
    fs::copy(test_vms::binary::hello().unwrap(), root.join("hello")).unwrap();
    let layer = dir.join("layer.tar");
    let mut tar = Command::new("tar");
    tar.args(["--numeric-owner", "--owner=0", "--group=0", "-C"])
        .arg(&root)
        .arg("-cf")
        .arg(&layer)
        .arg("hello");
    assert!(tar.status().unwrap().success());
    let layer = blob(&dir, "layer.v1.tar", &layer);
    let machine = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = json!({
        "architecture": machine,
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
    });
    let config = document(&dir, "config.v1+json", &config);
    let manifest = json!({"schemaVersion": 2, "config": config, "layers": [layer]});
    let manifest = document(&dir, "manifest.v1+json", &manifest);
    let index = json!({"schemaVersion": 2, "manifests": [manifest]});
    fs::write(dir.join("index.json"), index.to_string()).unwrap();
    dir.display().to_string()
}

fn document(dir: &Path, media_type: &str, document: &Value) -> Value {
    let path = dir.join("document");
    fs::write(&path, document.to_string()).unwrap();
    blob(dir, media_type, &path)
}

/// Moves a file to the path that its digest requires.
fn blob(dir: &Path, media_type: &str, path: &Path) -> Value {
    let output = Command::new("sha256sum").arg(path).output().unwrap();
    let hex = String::from_utf8(output.stdout).unwrap()[..64].to_owned();
    let size = fs::metadata(path).unwrap().len();
    fs::rename(path, dir.join("blobs/sha256").join(&hex)).unwrap();
    let media_type = format!("application/vnd.oci.image.{media_type}");
    json!({"mediaType": media_type, "digest": format!("sha256:{hex}"), "size": size})
}
