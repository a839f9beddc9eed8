//! The images that plain users send: who may use them, and how much space they get. No test starts a container.

use std::{fs, path::Path, process::Command};

use serde_json::Value;

use crate::{
    access::{User, cell, done},
    cell::{Node, text},
};

pub(super) fn log_in(dir: &Path, node: &Node<'_>, address: &str, name: &str) -> User {
    let token = done(node.command(&["token", "--role", "user", "--name", name]));
    User::login(dir.join(name), address, &token)
}

/// Returns the command that runs a stack with a file of 1 MiB. Such a file is sent as an image.
fn run_stack(dir: &Path, user: &User, stack: &str) -> Command {
    let mut content = stack.as_bytes().to_vec();
    content.resize(1 << 20, b'x');
    fs::write(dir.join("data"), content).unwrap();
    let file = dir.join("compose.yaml");
    let service = "{ image: 'hello:1', scale: 0, volumes: ['./data:/data:ro'] }";
    fs::write(&file, format!("name: {stack}\nservices:\n  web: {service}\n")).unwrap();
    user.command(&["run", file.to_str().unwrap()])
}

/// Returns a field of the only image that the user has sent.
fn sent_image(user: &User, field: &str) -> String {
    let list: Value = serde_json::from_str(&done(user.command(&["image", "ls", "--json"]))).unwrap();
    let mut images = list["items"].as_array().unwrap().clone();
    images.retain(|image| image["reference"].as_str().unwrap().contains(".user.invalid/"));
    assert_eq!(images.len(), 1, "{list}");
    images[0][field].as_str().unwrap().to_owned()
}

pub(super) fn assert_refused(mut command: Command, reason: &str) {
    let output = command.output().unwrap();
    assert!(!output.status.success() && text(&output).contains(reason), "{command:?}: {}", text(&output));
}

#[testing::needs(root, tools)]
#[test]
fn a_user_at_the_image_limit_makes_room_by_removing_their_own_image() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (nodes, addresses) = cell(dir, &["image-limit"]);
    let ann = log_in(dir, &nodes[0], &addresses[0], "ann");
    let eve = log_in(dir, &nodes[0], &addresses[0], "eve");
    // An image takes a little more than 2 MiB, and another MiB while it is loaded.
    done(nodes[0].command(&["quota", "set", "ann", "node-images=4MiB"]));
    done(run_stack(dir, &ann, "first"));
    assert_refused(run_stack(dir, &ann, "second"), "covey user quota set ann node-images");

    let name = sent_image(&ann, "reference");
    done(ann.command(&["stop", "first-web"]));
    assert_refused(eve.command(&["image", "rm", &name]), "no node has an image named");
    done(ann.command(&["rm", "first-web"]));
    assert_refused(ann.command(&["image", "rm", "hello:1"]), "no node has an image named");
    done(ann.command(&["image", "rm", &name]));
    done(run_stack(dir, &ann, "second"));
    assert!(sent_image(&ann, "reference").contains("second-web"));
}

#[testing::needs(root, tools)]
#[test]
fn the_digest_of_another_users_image_is_not_enough_to_run_or_mount_it() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (nodes, addresses) = cell(dir, &["image-digest"]);
    let ann = log_in(dir, &nodes[0], &addresses[0], "ann");
    let eve = log_in(dir, &nodes[0], &addresses[0], "eve");
    done(run_stack(dir, &ann, "shop"));
    // Users may not pull from localhost, so the node contacts no registry.
    let image = format!("localhost:1/any@{}", sent_image(&ann, "digest"));
    let runs = format!("image = '{image}'\ncommand = ['/data']");
    let mounts = format!("image = 'hello:1'\nvolumes = [{{ image = '{image}', path = '/data' }}]");
    for (name, task) in [("runs", runs), ("mounts", mounts)] {
        let file = dir.join("job.toml");
        fs::write(&file, format!("name = '{name}'\ncount = 0\n[task]\n{task}\n")).unwrap();
        let run = ["run", file.to_str().unwrap()];
        assert_refused(eve.command(&run), "`eve` has no access to an image");
        done(ann.command(&run));
    }
}
