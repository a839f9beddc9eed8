//! Gangs, with a real agent and real containers. Needs root.

use crate::{observe::whatif::assert_says, support::node::Node};

fn job(name: &str, script: &str) -> String {
    format!(
        "name = '{name}'\nkind = 'batch'\ngang = true\ncount = 2\nretries = 1\n\
         [task]\nimage = 'file:///bin/busybox'\ncpu = 0.5\nmemory = '64MiB'\ngrace = '100ms'\n\
         command = ['/busybox', 'sh', '-c', '{script}']\n"
    )
}

#[testing::needs(root, tools)]
#[test]
fn a_gang_has_its_names_in_each_attempt_and_fails_or_succeeds_as_a_whole() {
    let node = Node::start("cpu=2,memory=1GiB");
    // Task 1 exits with 7 only if its first lookup of task 0 succeeds.
    let script =
        "[ ${COVEY_INDEX} = 0 ] && exec /busybox sleep 999; /busybox nslookup -type=a 0.pair. && exit 7";
    assert!(!node.run(&job("pair", script)).status.success());
    assert_says(&node, "show pair", "the gang has no retries left: task 1 failed on ");
    node.until("pair/1", |_| {
        let events = node.events("pair");
        let ends = events.lines().filter(|line| line.contains("gang_stopped"));
        ends.filter(|line| line.contains("task 1 failed on ") && line.contains("code 7")).count() == 2
    });
    node.run_job(&job("fine", "true"));
}
