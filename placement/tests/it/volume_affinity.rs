//! Volumes: an index runs on the node with its data.

use ledger::{
    Answer, Command, Entry, Expect, Origin, Submission, Submissions, VolumeChange, VolumeCopy, VolumeStep,
    VolumeUpdate,
};
use model::{ids::NodeId, node::IndexVolumes, volume::VolumeKey};
use placement::view::NodeStatus;
use serde_json::json;

use crate::world::{World, job, pending, three};

/// Index 0 of `db` must run on the node with its volume `data`.
fn with_volume(world: &mut World, holders: &[(u64, u64)]) {
    world.submit("me", "db", json!({"task.cpu": 2, "task.volumes": [{"name": "data", "path": "/data"}]}));
    for (node, generation) in holders {
        hold(world, *node, "data", *generation);
    }
}

fn hold(world: &mut World, node: u64, name: &str, generation: u64) {
    let held = IndexVolumes {
        generation: world.generation(generation),
        names: [name.to_string()].into(),
        ..IndexVolumes::default()
    };
    let info = world.node(node).info.as_mut().unwrap();
    info.volumes.entry("me/db".into()).or_default().insert(0, held);
}

#[test]
fn an_index_goes_back_to_its_volume() {
    let mut world = three();
    with_volume(&mut world, &[(1, 3), (2, 5), (3, 4)]);
    // The volumes of other owners do not count.
    world.submit("you", "db", json!({"task.volumes": [{"name": "data", "path": "/data"}]}));
    let plan = world.plan();
    let mine = plan.offers.iter().find(|o| o.spec.job == job("me", "db")).unwrap();
    assert_eq!((mine.node.0, mine.remark.as_deref()), (2, None));
    world.settle();
    // A new version also stays with the volume, although other nodes are equally good.
    world
        .submit("me", "db", json!({"task.cpu": 3, "task.volumes": [{"name": "data", "path": "/data"}]}))
        .settle();
    assert_eq!(world.at("me", "db"), [(0, 2)]);
}

#[test]
fn it_waits_for_its_volumes_node_as_long_as_there_is_hope() {
    let mut world = three();
    with_volume(&mut world, &[(2, 5)]);
    world.submit("you", "big", json!({"require": ["node=n2"], "task.cpu": 3}));
    world.run(2, "you", "big", 0);
    let key = world.key("me", "db", 0);
    let waits = |world: &World| pending(&world.plan(), key);
    let at_home = "the data of its volume data is on n2".to_string();
    let full = "cpu: needs 2 cores, 1 core of 4 cores free on n2".to_string();
    assert_eq!(waits(&world), [full, at_home.clone()]);
    assert_eq!(world.why("me", "db", Some(0)).obstacles.len(), 2);
    world.end(NodeId(2), world.key("you", "big", 0));
    world.entry(Command::Stop { job: job("you", "big"), index: None });
    world.node(2).draining = true;
    assert_eq!(waits(&world), ["n2 is being drained".to_string(), at_home.clone()]);
    world.node(2).draining = false;
    world.node(2).status = NodeStatus::Disconnected;
    assert_eq!(waits(&world), ["n2 has no connection to the placer".to_string(), at_home]);
    world.node(2).status = NodeStatus::Live;
    assert_eq!(world.plan().offers[0].node.0, 2);
}

#[test]
fn a_drain_does_not_take_an_index_from_its_volume() {
    let mut world = three();
    with_volume(&mut world, &[(2, 5)]);
    world.settle();
    world.node(2).draining = true;
    let plan = world.plan();
    assert!(plan.is_empty(), "{plan:?}");
    let stuck: Vec<String> = plan.blocked[&world.key("me", "db", 0)].iter().map(|o| o.text()).collect();
    assert_eq!(stuck, ["n2 is being drained", "the data of its volume data is on n2"]);
    let why = world.why("me", "db", None);
    let fixes: Vec<&str> = why.fixes.iter().map(|fix| fix.command.as_str()).collect();
    assert_eq!(fixes, ["covey node undrain n2"]);

    // A requested restart happens on the task's current node.
    world.entry(Command::Restart { job: job("me", "db"), index: Some(0) });
    let plan = world.plan();
    assert_eq!((plan.restarts.len(), plan.stops.len()), (1, 0), "{plan:?}");
}

#[test]
fn an_update_stops_no_second_member_while_one_waits_for_its_data() {
    let version = |argument: &str| {
        let volumes = json!([{"name": "data", "path": "/data"}]);
        json!({"count": 3, "task.command": ["/hello", argument], "task.volumes": volumes})
    };
    let mut world = three();
    hold(&mut world, 2, "data", 5);
    world.node(2).status = NodeStatus::Gone;
    world.submit("me", "db", version("one")).settle();
    assert_eq!(world.at("me", "db").len(), 2);
    world.submit("me", "db", version("two")).settle_without_offers();
    let plan = world.plan();
    assert!(plan.is_empty(), "{plan:?}");
}

fn key(name: &str) -> VolumeKey {
    VolumeKey { job: job("me", name), index: 0 }
}

/// Commits what the placer proposes when it sees this copy of a job's volumes.
pub(crate) fn record(
    world: &mut World,
    name: &str,
    node: u64,
    volumes: &[&str],
    stack: Option<&str>,
) -> Answer {
    let names = volumes.iter().map(ToString::to_string).collect();
    let copy = VolumeCopy { node: NodeId(node), generation: world.generation(5), names };
    let revision = world.ledger.volumes.get(&key(name)).map(|record| record.revision);
    let change = VolumeChange::Current { copy, stack: stack.map(Into::into) };
    step(world, VolumeStep::Update(vec![VolumeUpdate { key: key(name), revision, change }]))
}

fn step(world: &mut World, step: VolumeStep) -> Answer {
    world.ledger.apply(world.ledger.applied + 1, &Entry::new(None, 0, Command::Volumes(step)))
}

fn waits(world: &World) -> Vec<String> {
    let plan = world.plan();
    assert!(plan.offers.is_empty(), "{plan:?}");
    pending(&plan, world.key("me", "db", 0))
}

/// Makes a node look as if it has been down since before the placer's election.
fn never_heard(world: &mut World, node: u64) {
    world.node(node).status = NodeStatus::Gone;
    world.node(node).info = None;
}

#[test]
fn it_waits_for_a_node_that_is_gone_and_names_the_ways_out() {
    let mut world = three();
    with_volume(&mut world, &[(2, 5), (3, 4)]);
    world.node(2).status = NodeStatus::Gone;
    assert_eq!(waits(&world), ["its volume data is on n2, which is gone"]);
    let why = world.why("me", "db", None);
    let fixes: Vec<&str> = why.fixes.iter().map(|fix| fix.command.as_str()).collect();
    assert_eq!(
        fixes,
        ["covey report events --about n2", "covey volume restore db/0", "covey volume start-empty db/0"]
    );
    assert!(why.fixes[1].text.contains("never restore one member of a cluster"));
}

#[test]
fn a_service_that_only_starts_after_a_job_does_not_wait_for_the_data_of_that_job() {
    let mut world = three();
    with_volume(&mut world, &[(2, 5)]);
    world.node(2).status = NodeStatus::Gone;
    world.submit("me", "web", json!({"depends_on": {"db": "started"}}));
    world.submit("me", "api", json!({"depends_on": {"db": "ready"}}));
    world.submit("me", "report", json!({"kind": "batch", "depends_on": {"db": "started"}}));
    world.settle();
    assert_eq!(["web", "api", "report"].map(|name| world.at("me", name).len()), [1, 0, 0]);
}

#[test]
fn a_placer_that_has_never_heard_the_node_knows_its_volumes_from_the_ledger() {
    // Without names, the task was sent to the node just before that went down. It may have written data.
    for names in [&["data"][..], &[]] {
        let mut world = three();
        with_volume(&mut world, &[]);
        record(&mut world, "db", 2, names, None);
        never_heard(&mut world, 2);
        assert_eq!(waits(&world), ["its volume data is on n2, which is gone"]);
    }
}

#[test]
fn a_node_that_is_gone_holds_back_only_the_indexes_whose_data_it_has() {
    let mut world = three();
    world.submit("me", "db", json!({"count": 3, "task.volumes": [{"name": "data", "path": "/data"}]}));
    record(&mut world, "db", 2, &["data"], None);
    never_heard(&mut world, 2);
    let offered: Vec<u32> = world.plan().offers.iter().map(|offer| offer.key.index).collect();
    assert_eq!(offered, [1, 2]);
}

#[test]
fn removing_the_node_does_not_give_up_the_data() {
    let mut world = three();
    with_volume(&mut world, &[]);
    record(&mut world, "db", 2, &["data"], None);
    world.entry(Command::Remove { node: NodeId(2), proof: None });
    world.view.nodes.remove(&NodeId(2));
    assert_eq!(waits(&world), ["its volume data is on n2, which was removed from the cell"]);
    step(&mut world, VolumeStep::SetAside(key("db")));
    assert_eq!(world.plan().offers.len(), 1);
}

#[test]
fn a_volume_that_has_vanished_from_its_node_is_not_created_again() {
    let mut world = three();
    with_volume(&mut world, &[]);
    record(&mut world, "db", 2, &["data"], None);
    assert_eq!(waits(&world), ["its volume data is missing on n2"]);
    step(&mut world, VolumeStep::Deleted { key: key("db"), node: NodeId(2), names: ["data".into()].into() });
    assert_eq!(world.plan().offers.len(), 1);
}

#[test]
fn only_a_task_whose_volumes_are_all_caches_starts_empty() {
    let cache = json!({"name": "data", "path": "/data", "on_node_loss": "empty"});
    let mut world = three();
    world.submit("me", "db", json!({"task.volumes": [cache]}));
    record(&mut world, "db", 2, &["data"], None);
    never_heard(&mut world, 2);
    let remark = "it starts with empty volumes: its volume data is on n2, which is gone";
    assert_eq!(world.plan().offers[0].remark.as_deref(), Some(remark));
    // Another job that shares the volumes has data there.
    record(&mut world, "db", 2, &["data", "rows"], None);
    assert_eq!(waits(&world).len(), 1);
}

#[test]
fn data_that_was_set_aside_is_never_mounted_under_its_old_name() {
    let mut world = three();
    world.submit(
        "me",
        "db",
        json!({"require": ["node=n2"], "task.volumes": [{"name": "data", "path": "/data"}]}),
    );
    hold(&mut world, 2, "data", 5);
    record(&mut world, "db", 2, &["data"], None);
    step(&mut world, VolumeStep::SetAside(key("db")));
    assert_eq!(world.ledger.volumes.new_name(&key("db"), NodeId(2)), Some(&key("db-old-1")));
    assert!(waits(&world).contains(&"n2 has not finished renaming the task's volumes".to_owned()));
    // The report that the node sent before the rename does not bring the data back.
    record(&mut world, "db", 2, &["data"], None);
    assert_eq!(world.ledger.volumes.get(&key("db")), None);
}

#[test]
fn a_copy_on_another_node_sets_the_earlier_one_aside() {
    let mut world = three();
    for node in [1, 2, 3] {
        record(&mut world, "db", node, &["data"], None);
    }
    let records = world.ledger.volumes.iter().map(|(key, record)| format!("{key} {}", record.node_name));
    assert_eq!(records.collect::<Vec<_>>(), ["me/db/0 n3", "me/db-old-1/0 n1", "me/db-old-2/0 n2"]);
}

#[test]
fn a_rename_replaces_no_volumes_and_leaves_no_task_without_them() {
    let mut world = three();
    with_volume(&mut world, &[]);
    record(&mut world, "db", 2, &["data"], None);
    record(&mut world, "other", 3, &["data"], None);
    let mut refusal = |from, to| match step(&mut world, VolumeStep::Rename { from: key(from), to: key(to) }) {
        Answer::Refused(rejection) => rejection.to_string(),
        Answer::Done { .. } => String::new(),
    };
    assert_eq!(refusal("other", "db"), "me/db/0 has volumes already");
    assert_eq!(refusal("db", "new"), "me/db/0 uses these volumes, and would start again with empty ones");
    assert_eq!(refusal("none", "new"), "me/none/0 has no volumes");
    assert_eq!(refusal("other", "new"), "");
}

#[test]
fn a_stack_has_each_of_its_volumes_once() {
    let mut world = three();
    record(&mut world, "earlier", 2, &["data"], Some("shop"));
    let submit = |world: &mut World, of_stack: bool| {
        let volume = json!({"name": "data", "path": "/data", "of_stack": of_stack});
        world.submit("me", "db", json!({"stack": "shop", "task.volumes": [volume]}));
    };
    submit(&mut world, true);
    assert!(waits(&world)[0].starts_with("the stack's volume data belongs to earlier"));
    submit(&mut world, false);
    assert_eq!(world.plan().offers.len(), 1);
}

#[test]
fn an_alloc_waits_for_the_node_with_the_data_of_its_tasks() {
    let mut world = three();
    world.submit("me", "pod", json!({"kind": "alloc", "task": {"cpu": 2, "memory": "1GiB"}}));
    world.submit(
        "me",
        "db",
        json!({"alloc": "pod", "task.volumes": [{"host": "/srv", "path": "/data", "stay": true}]}),
    );
    hold(&mut world, 3, "host-paths", 5);
    world.node(3).status = NodeStatus::Gone;
    assert!(waits(&world)[0].contains("its data is on n3, which is gone"));
    world.node(3).status = NodeStatus::Live;
    world.settle();
    assert_eq!(world.at("me", "db"), [(0, 3)]);
}

#[test]
fn on_node_loss_is_only_for_named_volumes_and_has_two_values() {
    let error = |volume| {
        let document = crate::world::document("db", json!({"task.volumes": [volume]}));
        model::job::Job::from_submission(&document).unwrap_err().to_string()
    };
    let unknown = error(json!({"name": "data", "path": "/data", "on_node_loss": "move"}));
    assert!(unknown.contains("on_node_loss") && unknown.contains("empty"), "{unknown}");
    let in_memory = error(json!({"tmpfs": "1MiB", "path": "/data", "on_node_loss": "empty"}));
    assert!(in_memory.contains("is not for this kind of volume"), "{in_memory}");
}

#[test]
fn a_rename_takes_no_volumes_from_a_task_that_shares_them() {
    let mut world = three();
    let volumes = json!([{"name": "data", "path": "/data"}]);
    world.submit("me", "db", json!({"task.volumes": volumes}));
    world.submit("me", "reader", json!({"task.volumes": volumes, "task.volumes_of": "db"}));
    record(&mut world, "db", 2, &["data"], None);
    world.entry(Command::Stop { job: job("me", "db"), index: None });
    let answer = step(&mut world, VolumeStep::Rename { from: key("db"), to: key("new") });
    let Answer::Refused(refusal) = answer else { panic!("{answer:?}") };
    assert!(refusal.to_string().starts_with("me/reader/0 uses these volumes"), "{refusal:?}");
}

#[test]
fn a_new_system_job_finds_the_volumes_of_one_that_was_removed() {
    let mut world = three();
    record(&mut world, "db", 3, &["data"], None);
    hold(&mut world, 3, "data", 5);
    world.submit("me", "db", json!({"kind": "system", "task.volumes": [{"name": "data", "path": "/data"}]}));
    world.rest();
    assert_eq!(world.at("me", "db"), [(0, 3), (1, 1), (2, 2)]);
}

/// Submits a job again, as a Compose file does.
pub(crate) fn as_compose(world: &mut World, name: &str) {
    let record = world.ledger.jobs[&job("me", name)].clone();
    let origin = Origin {
        file: "compose.yaml".into(),
        digest: String::new(),
        arguments: Default::default(),
        selectors: vec!["stack".into()],
    };
    let submission = Submission {
        job: job("me", name),
        document: serde_json::Value::clone(&record.document),
        images: record.images.clone(),
        expect: Expect::Any,
        origin: Some(origin),
    };
    world.entry(Command::Submit(Submissions { jobs: vec![submission], ..Submissions::default() }));
}

/// The job `db` has a volume of its stack on n2.
fn with_stack_volume(per_task: bool) -> World {
    let mut world = three();
    let volume = json!({"name": "data", "path": "/data", "of_stack": true, "per_task": per_task});
    world.submit("me", "db", json!({"stack": "shop", "task.volumes": [volume]}));
    hold(&mut world, 2, "data", 5);
    record(&mut world, "db", 2, &["data"], Some("shop"));
    world
}

#[test]
fn new_replicas_share_the_volume_of_a_compose_service_and_old_ones_keep_theirs() {
    let mut world = with_stack_volume(false);
    let db = job("me", "db");
    assert!(world.ledger.warning_for_scaling(&db, 3).is_none(), "a job file's tasks do not share");
    as_compose(&mut world, "db");
    let copy = VolumeCopy { node: NodeId(3), generation: world.generation(5), names: Default::default() };
    let change = VolumeChange::Current { copy, stack: Some("shop".into()) };
    let second = VolumeKey { job: db.clone(), index: 1 };
    step(&mut world, VolumeStep::Update(vec![VolumeUpdate { key: second, revision: None, change }]));
    assert!(world.ledger.warning_for_scaling(&db, 3).is_some());

    world.entry(Command::Scale { job: db.clone(), count: 3, expect: Expect::Any });
    let plan = world.plan();
    let offer = |index: u32| plan.offers.iter().find(|offer| offer.key.index == index).unwrap();
    assert_eq!(offer(0).spec.container.volumes_of, None);
    assert_eq!(offer(1).spec.container.volumes_of, None);
    assert_eq!(offer(2).spec.container.volumes_of.as_deref(), Some("db"));
    assert_eq!(offer(2).node, NodeId(2));
    assert!(world.ledger.warning_for_scaling(&db, 4).is_none(), "it has a second writer already");
}

#[test]
fn a_one_off_job_joins_no_release_and_creates_the_volumes_of_a_service_that_does_not_exist() {
    for is_one_off in [true, false] {
        let mut world = three();
        let volumes = json!([{"name": "data", "path": "/data", "of_stack": true}]);
        let keys = json!({
            "stack": "shop", "kind": "batch", "one_off": is_one_off, "task.volumes": volumes, "task.volumes_of": "db",
        });
        world.submit("me", "once", keys);
        assert_eq!(world.ledger.stacks.get(&job("me", "shop")).is_none(), is_one_off);
        assert_eq!(world.plan().offers.len(), usize::from(is_one_off));
    }
}

#[test]
fn replicas_do_not_share_a_volume_with_per_task() {
    let mut world = with_stack_volume(true);
    as_compose(&mut world, "db");
    assert!(world.ledger.warning_for_scaling(&job("me", "db"), 2).is_none());
    world.entry(Command::Scale { job: job("me", "db"), count: 2, expect: Expect::Any });
    assert_eq!(world.ledger.volumes_mounted_by(&job("me", "db"), 1).index, 1);
}

#[test]
fn volumes_remember_their_earlier_names_through_a_rename_and_its_rollback() {
    let mut world = three();
    record(&mut world, "web", 2, &["data"], None);
    for (from, to) in [("web", "api"), ("api", "web")] {
        step(&mut world, VolumeStep::Rename { from: key(from), to: key(to) });
        let revision = world.ledger.volumes.get(&key(to)).map(|record| record.revision);
        let renamed = VolumeUpdate { key: key(to), revision, change: VolumeChange::Renamed };
        step(&mut world, VolumeStep::Update(vec![renamed]));
        record(&mut world, to, 2, &["data", "more"], None);
        let names = world.ledger.volumes.earlier_names(&key(to));
        assert_eq!(names.into_iter().map(|name| name.key).collect::<Vec<_>>(), [key(from)]);
    }
}
