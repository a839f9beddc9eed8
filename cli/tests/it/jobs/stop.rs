//! Stopped tasks get SIGTERM at once, and their grace period. Real containers. Needs root.

use crate::support::node::Node;

/// covey's supervisor, which is the first process of such a container, waits for signals without a handler, as tini does.
#[testing::needs(root, tools)]
#[test]
fn a_task_of_several_processes_gets_sigterm_at_once_and_ends_in_order() {
    let node = Node::start("cpu=2,memory=1GiB");
    let waits = |name: &str| {
        let script = format!(
            "trap 'echo {name} told; exit 0' TERM; echo {name} up; while :; do /busybox sleep 0.1; done"
        );
        format!("command = [\"/busybox\", \"sh\", \"-c\", \"{script}\"]\n")
    };
    // The test times out long before this grace period ends.
    let mut job = format!(
        "name = \"all\"\n[task]\nimage = \"file:///bin/busybox\"\ngrace = \"10m\"\n{}",
        waits("main")
    );
    job += &format!("[[task.process]]\nname = \"beside\"\nkind = \"side\"\n{}", waits("side"));
    job += "[[task.process]]\nname = \"tidy\"\nkind = \"final\"\ncommand = [\"/busybox\", \"echo\", \"final\"]\n";
    node.run_job(&job);
    let logs = |args: &[&str]| String::from_utf8_lossy(&node.covey(args).stdout).into_owned();
    let before = node.until("all/0", |_| {
        let said = logs(&["logs", "all/0"]);
        said.contains("main up") && said.contains("side up")
    });
    assert!(node.covey(&["restart", "all/0"]).status.success());
    node.until("all/0", |task| task["state"] == "running" && task["pid"] != before["pid"]);
    let said = logs(&["logs", "--previous", "all/0"]);
    let at = |what: &str| said.find(what).unwrap_or_else(|| panic!("no {what:?} in {said}"));
    assert!(at("main told") < at("side told") && at("side told") < at("final\n"), "{said}");
    assert!(!node.events("all").contains("did not end within"), "{}", node.events("all"));
}
