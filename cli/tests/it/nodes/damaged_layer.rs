//! A node repairs an unpacked layer when a task keeps failing. Needs root.

use std::fs;

use crate::support::node::Node;

fn job(name: &str) -> String {
    format!(
        "name = '{name}'\n[task]\nimage = 'file:///bin/busybox'\ncommand = ['/busybox', 'sleep', '999']\n\
         grace = '100ms'\n"
    )
}

#[testing::needs(root, tools)]
#[test]
fn a_damaged_layer_is_unpacked_again_beside_a_running_container() {
    let node = Node::start("cpu=2,memory=1GiB");
    node.run_job(&job("old"));
    let old = node.until("old/0", |task| task["state"] == "running");
    let layers = fs::read_dir(node.dir.path().join("data/content/layers")).unwrap();
    let program =
        layers.map(|layer| layer.unwrap().path().join("busybox")).find(|path| path.exists()).unwrap();
    let permissions = fs::metadata(&program).unwrap().permissions();
    // A program that runs cannot be truncated.
    fs::remove_file(&program).unwrap();
    fs::write(&program, "").unwrap();
    fs::set_permissions(&program, permissions).unwrap();

    node.run(&job("new"));
    node.until("new/0", |task| task["state"] == "running");
    let events = String::from_utf8(node.covey(&["events", "--kind", "image_damaged"]).stdout).unwrap();
    assert!(events.contains("unpacked again"), "{events}");
    assert_eq!(node.task("old/0")["pid"], old["pid"]);
    assert!(node.covey(&["exec", "old/0", "--", "/busybox", "ls", "/"]).status.success());
}
