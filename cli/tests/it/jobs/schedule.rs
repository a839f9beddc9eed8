//! Schedules and deadlines, with a real agent and real containers. Needs root.

use crate::{observe::whatif::assert_says, support::node::Node};

fn job(name: &str, keys: &str, script: &str) -> String {
    format!(
        "name = '{name}'\nkind = 'batch'\n{keys}\n[task]\nimage = 'file:///bin/busybox'\ngrace = '100ms'\n\
         command = ['/busybox', 'sh', '-c', '{script}']\nvolumes = [{{ name = 'data', path = '/data' }}]\n"
    )
}

#[testing::needs(root, tools)]
#[test]
fn runs_have_their_own_logs_and_share_a_volume() {
    let node = Node::start("cpu=2,memory=1GiB");
    let keys = "schedule = '0 0 29 2 *'\ntimezone = 'Asia/Tokyo'\nkeep_runs = 1000";
    node.run_job(&job("tick", keys, "echo ${COVEY_RUN_NUMBER} >> /data/runs; /busybox cat /data/runs"));
    assert_says(&node, "why tick", "next run in ");
    assert_says(&node, "show tick --json", "-02-29T00:00:00+09:00");
    assert_says(&node, "pause tick", "the schedule of tick is paused");
    assert_says(&node, "trigger tick --wait --timeout 60s", "tick.1 is settled");
    assert_says(&node, "logs tick", "1\n");
    assert_says(&node, "restart tick", "only its runs have tasks");
    assert!(node.covey(&["set", "tick", "schedule=@every 1s"]).status.success());
    assert_says(&node, "resume tick", "is resumed");
    node.until("tick.3/0", |task| task["state"] == "succeeded");
    assert_eq!(node.covey(&["logs", "tick.2"]).stdout, b"1\n2\n");
    assert_says(&node, "job tick", "started by hand");
    assert_says(&node, "events tick", "tick.2");
    assert_says(&node, "stop tick", "stopping");
}

#[testing::needs(root, tools)]
#[test]
fn a_job_fails_at_its_deadline_and_blocks_the_next() {
    let node = Node::start("cpu=2,memory=1GiB");
    assert!(!node.run(&job("slow", "deadline = '1s'", "/busybox sleep 999")).status.success());
    assert_says(&node, "job slow", "failed, 0/1 ready, v1\nit did not end within its deadline of 1s");
    assert!(!node.run(&job("next", "after = ['slow']", "true")).status.success());
    assert_says(&node, "job next", "blocked, 0/1 ready, v1\nslow failed");
}
