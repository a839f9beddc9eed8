//! `covey image push`. No test starts a container.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::Command,
};

use api::{
    PROTOCOL, Reply, Request, calls,
    documents::images::{ArchiveFile, MissingFiles},
};
use gossip::{client, frame};
use model::ids::RequestId;
use oci_image::{digest::Digest, processor::ARCHITECTURE};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

use super::own_images::{assert_refused, log_in};
use crate::access::{User, cell, done, until};

const BASE_BYTES: u64 = 1 << 20;
/// Stands in for Podman. Its only image is `app:latest`.
const PODMAN: &str = r#"#!/bin/sh
case "$*" in
    "image inspect app:latest") ;;
    "save app:latest") /bin/cat "${0%/*}/app.tar" ;;
    *) exit 1 ;;
esac
"#;

/// The files of an archive, by path.
type Files = BTreeMap<&'static str, Vec<u8>>;

fn tar(dir: &Path, files: &Files) -> Vec<u8> {
    for (path, content) in files {
        fs::write(dir.join(path), content).unwrap();
    }
    let mut command = Command::new("tar");
    command.current_dir(dir).args(["--mtime=@0", "-cf", "-"]).args(files.keys()).output().unwrap().stdout
}

/// Writes the Docker archive `app.tar`, whose small second layer contains `version`.
fn write_archive(dir: &Path, version: &str) -> Files {
    let base = tar(dir, &Files::from([("base", vec![b'x'; BASE_BYTES as usize])]));
    let top = tar(dir, &Files::from([("version", version.as_bytes().to_vec())]));
    let rootfs = json!({"type": "layers", "diff_ids": [Digest::of(&base), Digest::of(&top)]});
    let config = json!({"architecture": ARCHITECTURE, "os": "linux", "rootfs": rootfs});
    let manifest =
        json!([{"Config": "config.json", "RepoTags": ["app:1"], "Layers": ["base.tar", "top.tar"]}]);
    let files = Files::from([
        ("base.tar", base),
        ("top.tar", top),
        ("config.json", config.to_string().into_bytes()),
        ("manifest.json", manifest.to_string().into_bytes()),
    ]);
    fs::write(dir.join("app.tar"), tar(dir, &files)).unwrap();
    files
}

fn pushed_bytes(mut command: Command) -> u64 {
    command.arg("--json");
    let response: Value = serde_json::from_str(&done(command)).unwrap();
    response["items"][0]["pushed_bytes"].as_u64().unwrap()
}

#[testing::needs(root, tools)]
#[test]
fn a_push_reuses_the_layers_of_the_same_user_but_not_those_of_another() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (nodes, addresses) = cell(dir, &["push-reuse"]);
    let ann = log_in(dir, &nodes[0], &addresses[0], "ann");
    let eve = log_in(dir, &nodes[0], &addresses[0], "eve");
    let archive = dir.join("app.tar").display().to_string();
    fs::write(dir.join("podman"), PODMAN).unwrap();
    fs::set_permissions(dir.join("podman"), Permissions::from_mode(0o755)).unwrap();
    let from_podman = |image: &str| {
        let mut command = ann.command(&["image", "push", image]);
        command.env("PATH", dir);
        command
    };

    write_archive(dir, "one");
    let everything = pushed_bytes(ann.command(&["image", "load", &archive]));
    assert!(everything > BASE_BYTES);
    write_archive(dir, "two");
    assert!(pushed_bytes(from_podman("app")) < BASE_BYTES / 10);
    assert_refused(from_podman("other"), "found no image or archive other");
    assert_eq!(pushed_bytes(eve.command(&["image", "push", &archive])), everything);
}

/// Pushes the files without the last byte. Returns the size of the incomplete file.
async fn interrupt_push(socket: &Path, files: &Files) -> u64 {
    let mut contents = BTreeMap::new();
    let mut listed = Vec::new();
    for (path, content) in files {
        let digest = Digest::of(content).to_string();
        contents.insert(digest.clone(), content.as_slice());
        listed.push(ArchiveFile { path: (*path).to_owned(), digest, bytes: content.len() as u64 });
    }
    let call = calls::UploadImage { name: "app:1".into(), files: listed, share: false }.into();
    let request = Request {
        protocol: PROTOCOL.into(),
        principal: None,
        id: RequestId("1".into()),
        call,
        confirmed: false,
    };
    let mut response = client::send(socket, &request).await.unwrap();
    let missing = loop {
        if let Reply::Item(document) = response.next().await.unwrap().unwrap()
            && let Ok(missing) = serde_json::from_value::<MissingFiles>(document)
        {
            break missing.digests;
        }
    };
    let wanted: Vec<&[u8]> = missing.iter().map(|digest| contents[digest]).collect();
    let bytes = wanted.concat();
    let (mut from, mut to) = response.into_halves();
    to.write_all(&bytes[..bytes.len() - 1]).await.unwrap();
    to.shutdown().await.unwrap();
    let last: Option<Reply> = frame::read(&mut from).await.unwrap();
    assert!(matches!(last, Some(Reply::Error(_))), "{last:?}");
    wanted.last().unwrap().len() as u64
}

#[testing::needs(root, tools)]
#[tokio::test]
async fn an_interrupted_push_resumes_and_leaves_nothing_behind() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (nodes, _) = cell(dir, &["push-resume"]);
    let socket = dir.join("push-resume.sock");
    let is_clean = || fs::read_dir(dir.join("push-resume/content/tmp")).unwrap().count() == 0;
    let archive = dir.join("app.tar").display().to_string();

    let incomplete = interrupt_push(&socket, &write_archive(dir, "one")).await;
    assert!(!done(nodes[0].command(&["image", "ls"])).contains("app:1"));
    assert_eq!(pushed_bytes(nodes[0].command(&["image", "push", &archive])), incomplete);
    until("the files of the finished push are deleted", is_clean);

    interrupt_push(&socket, &write_archive(dir, "two")).await;
    assert!(!is_clean());
    done(nodes[0].command(&["image", "prune"]));
    until("the files of the abandoned push are deleted", is_clean);
}

#[testing::needs(root, tools)]
#[test]
fn a_token_for_one_stack_cannot_replace_an_image_that_a_job_outside_it_uses() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (nodes, addresses) = cell(dir, &["push-token"]);
    let ann = log_in(dir, &nodes[0], &addresses[0], "ann");
    let create = ["token", "--role", "api", "--name", "ci", "--owner", "ann", "--stack", "shop"];
    let token = done(nodes[0].command(&create));
    write_archive(dir, "one");
    let archive = dir.join("app.tar").display().to_string();
    let push = |name: &str| {
        let mut command = User(dir.join("ci")).command(&["image", "push", &archive, "--name", name]);
        command.env("COVEY_SERVER", &addresses[0]).env("COVEY_TOKEN", &token);
        command
    };

    done(push("shop-web:1"));
    let job = dir.join("job.toml");
    fs::write(&job, "name = 'blog'\ncount = 0\n[task]\nimage = 'shop-web:1'\ncommand = ['/base']").unwrap();
    done(ann.command(&["run", job.to_str().unwrap()]));
    assert_refused(push("shop-web:1"), "ann/blog uses it");
    assert_refused(push("blog:1"), "limited to the stack shop");
    assert!(pushed_bytes(push("shop-web:2")) < BASE_BYTES / 10);
}

#[testing::needs(root, tools)]
#[test]
fn an_admin_does_not_silently_undo_the_image_that_their_token_has_deployed() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (nodes, addresses) = cell(dir, &["push-admin"]);
    let admin = &nodes[0];
    let token = done(admin.command(&["token", "--role", "api", "--name", "ci"]));
    let ci = |args: &[&str]| {
        let mut command = User(dir.join("ci")).command(args);
        command.env("COVEY_SERVER", &addresses[0]).env("COVEY_TOKEN", &token);
        command
    };
    let archive = dir.join("app.tar").display().to_string();
    let job = dir.join("job.toml").display().to_string();
    fs::write(&job, "name = 'app'\ncount = 0\n[task]\nimage = 'app:1'\ncommand = ['/base']").unwrap();

    write_archive(dir, "one");
    done(admin.command(&["image", "push", &archive]));
    write_archive(dir, "two");
    done(ci(&["image", "push", &archive]));
    done(ci(&["run", &job]));
    assert_refused(admin.command(&["run", &job]), "root.user.invalid/app:1");

    write_archive(dir, "one");
    done(admin.command(&["image", "push", &archive]));
    let diff = done(admin.command(&["diff", &job, "--json"]));
    assert!(diff.contains("image app:1 sha256:"), "{diff}");
}

#[testing::needs(root, tools)]
#[test]
fn a_service_that_was_never_built_can_be_previewed() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (nodes, _) = cell(dir, &["push-unbuilt"]);
    let file = dir.join("compose.yaml").display().to_string();
    fs::write(&file, "name: shop\nservices:\n  web:\n    build: .\n    network_mode: none\n").unwrap();
    for command in [nodes[0].command(&["diff", &file]), nodes[0].command(&["run", &file, "--dry-run"])] {
        let preview = done(command);
        assert!(preview.contains("shop-web would be created"), "{preview}");
    }
}

#[testing::needs(root, tools)]
#[test]
fn what_an_admin_pushes_or_mounts_is_private_until_they_load_it() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (nodes, addresses) = cell(dir, &["push-private"]);
    let admin = &nodes[0];
    let eve = log_in(dir, admin, &addresses[0], "eve");
    let token = done(admin.command(&["token", "--role", "api", "--name", "ci", "--stack", "shop"]));
    let ci = |args: &[&str]| {
        let mut command = User(dir.join("ci")).command(args);
        command.env("COVEY_SERVER", &addresses[0]).env("COVEY_TOKEN", &token);
        command
    };
    let path = |name: &str| dir.join(name).display().to_string();
    let job = |image: &str, volumes: &str| {
        let task = format!("image = '{image}'\ncommand = ['/base']\nvolumes = [{volumes}]");
        fs::write(
            dir.join("job.toml"),
            format!("name = 'shop-web'\nstack = 'shop'\ncount = 0\n[task]\n{task}"),
        )
        .unwrap();
        path("job.toml")
    };

    write_archive(dir, "wiki");
    done(admin.command(&["image", "push", &path("app.tar"), "--name", "wiki-app:1"]));
    fs::write(dir.join("app.ini"), "x".repeat(400_000)).unwrap();
    let service = "{ image: 'wiki-app:1', entrypoint: /base, scale: 0, volumes: ['./app.ini:/app.ini:ro'] }";
    fs::write(dir.join("compose.yaml"), format!("name: wiki\nservices:\n  app: {service}\n")).unwrap();
    done(admin.command(&["run", &path("compose.yaml")]));

    let list: Value = serde_json::from_str(&done(admin.command(&["image", "ls", "--json"]))).unwrap();
    let mut private = list["items"].as_array().unwrap().clone();
    private.retain(|image| image["reference"].as_str().unwrap().contains("wiki-app"));
    assert_eq!(private.len(), 2, "{list}");
    for image in private {
        let name = image["reference"].as_str().unwrap();
        let repository = name.split(':').next().unwrap();
        let by_digest = format!("{repository}@{}", image["digest"].as_str().unwrap());
        let mount = format!("{{ path = '/conf', image = '{by_digest}' }}");
        for (image, volumes) in [(name, ""), (by_digest.as_str(), ""), ("hello:1", mount.as_str())] {
            let file = job(image, volumes);
            assert_refused(eve.command(&["run", &file]), "has no access");
            assert_refused(ci(&["run", &file]), "has no access");
        }
    }
    for list in [eve.command(&["image", "ls", "--json"]), ci(&["image", "ls", "--json"])] {
        assert!(!done(list).contains("wiki-app"));
    }

    // The token can deploy what the admin has built for its own stack.
    write_archive(dir, "shop");
    done(admin.command(&["image", "push", &path("app.tar"), "--name", "shop-web:1"]));
    done(ci(&["run", &job("shop-web:1", "")]));

    assert!(done(admin.command(&["image", "load", &path("app.tar")])).contains("every user can run"));
    done(eve.command(&["run", &job("app:1", "")]));
}
