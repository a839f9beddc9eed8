//! Explanations of obstacles, and that each suggested fix works.

use ledger::{Command, NewQuota};
use model::{
    job::Band,
    resources::{DISK, Resources},
    sizing::{Automatic, Shortfall},
    task::{Cause, Exit, OomKills, Report, State},
};
use placement::{
    view::NodeStatus,
    why::{AskedTask, Why, why_each},
};
use serde_json::json;

use crate::world::{G, World, ended, job};

fn shown(why: &Why) -> Vec<String> {
    let obstacles = why.obstacles.iter().map(|o| o.text());
    obstacles.chain(why.fixes.iter().map(|f| format!("{}: {}", f.command, f.text))).collect()
}

#[test]
fn nothing_stands_in_the_way() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({})).settle();
    assert_eq!(world.why("me", "web", None), Why::default());
    assert_eq!(world.why("me", "web", Some(0)), Why::default());
}

#[test]
fn too_large() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 2, 8)]);
    world.submit("me", "web", json!({"task.memory": "9GiB", "task.cpu": "2500m"}));
    assert_eq!(
        shown(&world.why("me", "web", Some(0))),
        [
            "cpu: needs 2.5 cores, 2 of 2 cores free on n2",
            "memory: needs 9 GiB, at most 8 of 8 GiB free on n1 and n2",
            "covey set web task.memory=4GiB: each task may use 4GiB of memory instead of 9GiB",
        ]
    );
}

#[test]
fn another_job_is_in_the_way() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("you", "theirs", json!({"task.memory": "2GiB"}));
    world.submit("me", "mine", json!({"task.memory": "2GiB"})).settle();
    world.submit("me", "web", json!({"task.memory": "1GiB"}));
    world.submit("me", "high", json!({"band": "production", "task.memory": "512MiB"}));
    let why = world.why("me", "web", Some(0));
    assert_eq!(
        shown(&why),
        [
            "memory: needs 1 GiB, 0 of 4 GiB free on n1",
            "covey set web priority=151: it has priority 151 instead of 150; evicts 1 task",
            "covey stop mine: stops me/mine (priority 150)",
            "covey stop you/theirs: stops you/theirs (priority 150)",
        ]
    );
    assert!(why.fixes[0].cost < why.fixes[1].cost);
}

#[test]
fn more_than_fit() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({"count": 3, "task.memory": "1536MiB"})).settle();
    assert_eq!(
        shown(&world.why("me", "web", None)),
        [
            "memory: needs 1.5 GiB, 1 of 4 GiB free on n1",
            "covey set web task.memory=1365MiB: each task may use 1365MiB of memory instead of 1536MiB",
            "covey scale web 2: then no task is pending: 2 of 3 can run",
        ]
    );
}

/// All obstacles on a node are reported together, and a single fix resolves them.
#[test]
fn labels_and_memory_are_mended_together() {
    let mut world = World::new(&[("n1", 4, 8), ("n2", 4, 4)]);
    world.submit("me", "web", json!({"require": ["role=x", "env=y"], "task.memory": "64GiB"}));
    assert_eq!(
        shown(&world.why("me", "web", Some(0))),
        [
            "memory: needs 64 GiB, at most 8 of 8 GiB free on n1 and n2",
            "no node has env=y",
            "no node has role=x",
            "covey set web task.memory=8GiB && covey node label n1 role=x env=y: if this is true for n1; each task may use 8GiB of \
             memory instead of 64GiB",
            "covey set web 'require=[]' task.memory=8GiB: it no longer requires role=x and env=y; each task may use 8GiB of \
             memory instead of 64GiB",
        ]
    );
}

#[test]
fn drained_nodes_are_among_the_fixes_and_so_are_disk_and_countable_resources() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4)]);
    world.node(1).draining = true;
    world.node(2).draining = true;
    world.submit("me", "web", json!({}));
    assert_eq!(
        shown(&world.why("me", "web", None)),
        ["n1 and n2 are being drained", "covey node undrain n1: ends the drain of n1"]
    );

    let mut world = World::new(&[("n1", 4, 4)]);
    let capacity = &mut world.node(1).info.as_mut().unwrap().capacity;
    capacity.set(DISK, 10 * G);
    capacity.set("gpu", 1);
    world.submit("me", "web", json!({"task.disk": "20GiB", "task.resources": {"gpu": 2}}));
    assert_eq!(
        shown(&world.why("me", "web", None)),
        [
            "disk: needs 20 GiB, 10 of 10 GiB free on n1",
            "gpu: needs 2, 1 of 1 free on n1",
            "covey set web task.disk=10GiB task.resources.gpu=1: each task may use 10GiB of disk instead of 20GiB and \
             1 of gpu instead of 2",
        ]
    );
    world.submit("me", "web", json!({"task.resources": {"tpu": 1}}));
    assert_eq!(
        shown(&world.why("me", "web", None)),
        [
            "tpu: needs 1, 0 of 0 free on n1",
            "covey set web task.resources.tpu=0: each task may use 0 of tpu instead of 1",
        ]
    );
}

#[test]
fn a_fix_is_for_all_tasks_that_wait() {
    let mut world = World::new(&[("n1", 8, 4), ("n2", 8, 4), ("n3", 8, 4)]);
    world.node(2).draining = true;
    world.node(3).draining = true;
    world.submit("me", "web", json!({"count": 16, "task.memory": "600MiB"})).settle();
    assert_eq!(
        shown(&world.why("me", "web", None)),
        [
            "memory: needs 600 MiB, 496 MiB of 4 GiB free on n1",
            "n2 and n3 are being drained",
            "covey node undrain n2 && covey node undrain n3: ends the drain of n2 and n3",
            "covey set web task.memory=256MiB: each task may use 256MiB of memory instead of 600MiB",
            "covey scale web 6: then no task is pending: 6 of 16 can run",
        ]
    );
}

/// A job with many tasks needs one plan, and each task gets its own explanation.
#[test]
fn of_many_each_says_what_stands_in_its_way() {
    let mut world = World::new(&[("n1", 1000, 64)]);
    world.submit("me", "web", json!({"count": 5000, "task.memory": "32GiB"})).settle();
    let all =
        why_each(&world.forecast(), &job("me", "web"), (0..5000).map(AskedTask::new), false, "me", &|| true);
    assert_eq!(all.len(), 5000);
    assert_eq!(all[0], Why::default());
    assert!(!all[4999].fixes.is_empty());
    for index in [1, 2] {
        assert_eq!(all[index as usize], world.why("me", "web", Some(index)), "{index}");
    }
    // The fix for the first pending task is shown for all of them.
    assert_eq!(all[4999], all[2]);
    assert_eq!(all[4999].obstacles, world.why("me", "web", Some(4999)).obstacles);
    assert_eq!(
        why_each(&world.forecast(), &job("me", "none"), [0, 1].map(AskedTask::new), false, "me", &|| true),
        [Why::default(), Why::default()]
    );
}

/// Each failing task has its own set of obstacles. Pending tasks must still get their fixes.
#[test]
fn failing_tasks_do_not_hide_the_fixes_of_pending_ones() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({"count": 8, "task.memory": "700MiB"})).settle();
    for index in 0..5 {
        world.fail(1, "me", "web", index);
        let key = world.key("me", "web", index);
        world.node(1).tasks.get_mut(&key).unwrap().reason = Some(format!("exited with code {index}"));
    }
    let all =
        why_each(&world.forecast(), &job("me", "web"), (0..8).map(AskedTask::new), true, "me", &|| true);
    let commands: Vec<&str> = all[7].fixes.iter().map(|fix| fix.command.as_str()).collect();
    assert_eq!(commands, ["covey set web task.memory=512MiB", "covey scale web 5"]);
}

#[test]
fn a_label_that_no_node_has() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4)]);
    world.label(1, "disk", "hdd");
    world.submit("me", "web", json!({"require": ["disk=ssd", "node!=n9"]}));
    assert_eq!(
        shown(&world.why("me", "web", Some(0))),
        [
            "no node has disk=ssd, only disk=hdd",
            "covey node label n2 disk=ssd: if this is true for n2",
            "covey set web 'require=[\"node!=n9\"]': it no longer requires disk=ssd",
        ]
    );
    // Only working fixes are suggested, not those for nodes that are full or excluded.
    world.submit("you", "big", json!({"require": ["node=n2"], "task.memory": "4GiB"})).settle();
    assert_eq!(world.why("me", "web", Some(0)).fixes[0].command, "covey node label n1 disk=ssd");
    world.submit("me", "web", json!({"require": ["disk in (ssd,nvme)", "size=large", "node!=n1"]}));
    let plan = world.why("me", "web", Some(0));
    assert!(
        plan.fixes
            .iter()
            .all(|fix| !fix.command.starts_with("covey node label") || fix.command.ends_with("stop you/big")),
        "{plan:?}"
    );
    world.submit("me", "web", json!({"require": ["disk in (ssd,nvme)", "size=large"]}));
    assert_eq!(world.why("me", "web", Some(0)).fixes[0].command, "covey node label n1 disk=ssd size=large");
}

#[test]
fn a_label_that_some_nodes_have() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4), ("n3", 4, 4)]);
    world.operator_label(1, "disk", Some("ssd"));
    world.operator_label(2, "disk", Some("hdd"));
    world.node(1).status = NodeStatus::Gone;
    world.submit("me", "web", json!({"require": ["disk=ssd"]}));
    assert_eq!(
        shown(&world.why("me", "web", Some(0))),
        [
            "it requires disk=ssd, but n3 has no label disk",
            "it requires disk=ssd, but disk is hdd on n2",
            "n1 is gone",
            "covey node label n3 disk=ssd: if this is true for n3",
            "covey set web 'require=[]': it no longer requires disk=ssd",
        ]
    );
}

#[test]
fn what_the_agent_detects_is_not_for_an_operator_to_say() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4)]);
    world.label(1, "arch", "x86_64");
    world.label(2, "arch", "x86_64");
    world.submit("me", "web", json!({"require": ["arch=aarch64"]}));
    assert_eq!(
        shown(&world.why("me", "web", Some(0))),
        [
            "no node has arch=aarch64, only arch=x86_64",
            "covey set web 'require=[]': it no longer requires arch=aarch64",
        ]
    );
    world.submit("me", "web", json!({"require": ["arch!=x86_64"]}));
    assert_eq!(world.why("me", "web", Some(0)).obstacles[0].text(), "no node satisfies arch!=x86_64");
    // Nothing is known about a node that has not reported yet.
    world.node(2).info = None;
    world.node(2).status = NodeStatus::Disconnected;
    world.submit("me", "web", json!({"require": ["arch=aarch64"]}));
    let text = "it requires arch=aarch64, but arch is x86_64 on n1";
    assert_eq!(world.why("me", "web", Some(0)).obstacles[0].text(), text);
}

#[test]
fn stopped_by_people() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({"count": 2})).settle();
    world.entry(Command::Stop { job: job("me", "web"), index: Some(1) });
    world.settle();
    assert_eq!(
        shown(&world.why("me", "web", Some(1))),
        ["index 1 was stopped by a user", "covey restart web/1: starts it again",]
    );
    world.entry(Command::Stop { job: job("me", "web"), index: None });
    world.settle();
    assert_eq!(shown(&world.why("you", "web", None)), [""; 0]);
    assert_eq!(
        shown(&world.why("me", "web", None)),
        ["the job was stopped", "covey start web: starts it again",]
    );
}

#[test]
fn failed_for_good() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "etl", json!({"kind": "batch"})).settle();
    let key = world.key("me", "etl", 0);
    let copy = world.node(1).tasks.get_mut(&key).unwrap();
    copy.state = State::Failed;
    copy.exit = ended(3);
    world.settle();
    assert_eq!(
        shown(&world.why("me", "etl", None)),
        [
            "index 0 has failed: exited with code 3",
            "covey logs etl/0: shows what it wrote before it failed",
            "covey restart etl/0: retries it",
        ]
    );
}

#[test]
fn it_has_a_place_but_does_not_run_well() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({})).settle();
    let key = world.key("me", "web", 0);
    let copy = world.node(1).tasks.get_mut(&key).unwrap();
    copy.state = State::Starting;
    copy.restarts = 4;
    copy.exit = ended(1);
    copy.reason = Some("exited with code 1; again in 8s".into());
    assert_eq!(
        shown(&world.why("me", "web", None)),
        [
            "n1: it is starting: exited with code 1; again in 8s (`covey logs --previous web/0` shows its last output)",
        ]
    );
}

#[test]
fn it_runs_and_loses_processes_at_its_memory_limit() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({"task.memory": "64MiB"})).settle();
    let key = world.key("me", "web", 0);
    let copy = world.node(1).tasks.get_mut(&key).unwrap();
    copy.oom_kills = Some(OomKills { count: 3, cause: Cause::OomLimit, limit_bytes: 64 << 20 });
    assert_eq!(
        shown(&world.why("me", "web", None)),
        [
            "n1: it is running, but the kernel killed processes of it: it reached its memory limit of 64MiB",
            "covey set web task.memory=128MiB: each task may use 128MiB instead of 64MiB, without a restart",
        ]
    );
    world.submit("me", "web", json!({"task.memory": "128MiB"})).settle();
    assert_eq!(world.why("me", "web", None), Why::default());
}

/// Runs `web` with automatic resources on the only node, and returns its report.
fn automatic_task<'a>(world: &'a mut World, kind: &str) -> &'a mut Report {
    world.submit("me", "web", json!({"kind": kind, "band": "batch", "task.memory": {}})).settle();
    let key = world.key("me", "web", 0);
    let copy = world.node(1).tasks.get_mut(&key).unwrap();
    copy.sizing.automatic = Automatic::all();
    copy
}

fn kill_at(copy: &mut Report, limit_bytes: u64) {
    copy.sizing.memory_limit_bytes = Some(limit_bytes);
    copy.failures = 1;
    copy.exit = Some(Exit { code: None, signal: Some(9), cause: Cause::OomLimit });
}

#[test]
fn an_oom_kill_of_an_automatic_task_raises_its_max() {
    let mut world = World::new(&[("n1", 4, 4)]);
    kill_at(automatic_task(&mut world, "service"), 2 * G);
    let why = world.why("me", "web", None);
    assert_eq!(why.obstacles[0].text(), "its last run was killed at its memory limit of 2GiB");
    assert_eq!(why.fixes[0].command, "covey set web task.memory.max=4GiB");
}

#[test]
fn no_command_raises_a_limit_beyond_the_node() {
    let mut world = World::new(&[("n1", 4, 4)]);
    kill_at(automatic_task(&mut world, "service"), 4 * G);
    let why = world.why("me", "web", None);
    assert_eq!(why.fixes[0].command, "");
    assert!(why.fixes[0].text.contains("already all the memory of its node"), "{why:?}");
}

#[test]
fn a_quota_that_caps_the_limit_is_raised_first_and_keeps_its_other_resources() {
    let mut world = World::new(&[("n1", 4, 4)]);
    kill_at(automatic_task(&mut world, "service"), G);
    let capacity = Resources::new(4000, 4 * G);
    let quota = NewQuota { limits: Resources::new(2000, G), until_ms: None, force: false, capacity };
    world.entry(Command::SetQuota { owner: "me".into(), band: Band::Batch, quota });
    assert_eq!(
        world.why("me", "web", None).fixes[0].command,
        "covey user quota set me batch cpu=2 memory=2GiB && covey set web task.memory.max=2GiB"
    );
}

#[test]
fn a_batch_job_that_failed_at_its_limit_runs_again_with_a_higher_one() {
    let mut world = World::new(&[("n1", 4, 4)]);
    let copy = automatic_task(&mut world, "batch");
    kill_at(copy, 2 * G);
    copy.state = State::Failed;
    world.settle();
    let why = world.why("me", "web", Some(0));
    assert_eq!(why.fixes.last().unwrap().command, "covey set web task.memory.max=4GiB --again");
}

#[test]
fn a_request_that_cannot_grow_is_explained() {
    let mut world = World::new(&[("n1", 4, 4)]);
    automatic_task(&mut world, "service").sizing.shortfall = Some(Shortfall::Quota);
    assert_eq!(
        world.why("me", "web", None).obstacles[0].text(),
        "n1: its request cannot grow with its usage: the batch quota of me is used up"
    );
}

#[test]
fn a_cut_keeps_a_resource_automatic() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({"task.memory": {"min": "9GiB"}}));
    assert_eq!(world.why("me", "web", None).fixes[0].command, "covey set web task.memory.min=4GiB");
}

#[test]
fn no_node_can_be_asked() {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4)]);
    world.node(1).status = NodeStatus::Gone;
    world.node(2).status = NodeStatus::Disconnected;
    world.submit("me", "web", json!({}));
    let texts = ["n1 is gone", "n2 has no connection to the placer"];
    assert_eq!(shown(&world.why("me", "web", None)), texts);
}

#[test]
fn an_image_without_a_digest() {
    let mut world = World::new(&[("n1", 4, 4)]);
    world.submit("me", "web", json!({}));
    let record = world.ledger.jobs.get_mut(&job("me", "web")).unwrap();
    std::sync::Arc::make_mut(record).images.clear();
    assert_eq!(
        shown(&world.why("me", "web", None)),
        [
            "the image `hello:1` has no digest; submit the job again to resolve it",
            "covey set web task.image=hello:1: looks the image up again; `covey image load FILE --name hello:1` adds it to the cell",
        ]
    );
}
