//! The controllers of `examples/controller` that run in a container.

use test_vms::{
    node::Node,
    programs::controller::{EXAMPLE, busybox_image},
};

use crate::stock_images::servers::python_image;

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn both_controllers_run_twenty_workers_once_and_remove_them() {
    let node = Node::start().unwrap();
    for image in [busybox_image().unwrap(), python_image("python:3", "")] {
        node.json(&["image", "load", &image.path().display().to_string(), "--name", &image.name]).unwrap();
    }
    for name in ["batch", "batch-python"] {
        let file = format!("{EXAMPLE}/{name}.toml");
        let task = format!("{name}/0");
        let workers = format!("{name}-workers");
        let run = node.covey(&["run", &file, "--wait", "--timeout", "3m"]).output().unwrap();
        let log = String::from_utf8(node.covey(&["logs", &task]).output().unwrap().stdout).unwrap();
        assert!(run.status.success() && log.ends_with("the batch is done\n"), "{run:?}\n{log}");
        assert!(node.items(&["jobs", "--all"]).unwrap().iter().all(|job| job["name"] != *workers));
        let events = node.items(&["events", "--job", &workers, "--kind", "submitted"]).unwrap();
        assert_eq!(events.len(), 1, "{events:?}");
        assert_eq!(
            (&events[0]["by"], &events[0]["detail"]["count"]),
            (&format!("root/{task}").into(), &20.into())
        );

        // Simulate a controller that was killed just before it finished.
        let finished = format!("labels.finished={name}");
        node.json(&["rm", name]).unwrap();
        node.json(&["run", &file, "--set", &finished, "--wait", "--timeout", "3m"]).unwrap();
        assert_eq!(node.items(&["events", "--job", &workers, "--kind", "submitted"]).unwrap().len(), 1);
    }
}
