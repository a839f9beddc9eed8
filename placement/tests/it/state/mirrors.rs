//! The ledger never loses track of a mirrored volume, and discards a copy only when that is safe.

use ledger::{
    Answer, Command, Mirror, MirrorChange, MirrorStep, PairChange, UpdateStep, UpdateVerb, VolumeChange,
    VolumeCopy, VolumeStep, VolumeUpdate, Volumes, WorkerStep, mirrors::MAX_TENANT_MIRRORS,
};
use model::{ids::NodeId, mirror::MirrorId, resources::DISK, volume::VolumeKey};
use serde_json::{Value, json};

use super::identity::{cell, may, run, user};
use crate::world::{World, job, three};

const ID: MirrorId = MirrorId(7);
const SPARE: NodeId = NodeId(1);
const PRIMARY: NodeId = NodeId(2);
const SECONDARY: NodeId = NodeId(3);
const CREATE: MirrorChange = MirrorChange::Create { node: PRIMARY, bytes: 2 << 30, as_of: u64::MAX };

fn key(name: &str) -> VolumeKey {
    VolumeKey { job: job("ann", name), index: 0 }
}

fn command(change: MirrorChange) -> Command {
    Command::Mirror(MirrorStep { key: key("db"), id: ID, change })
}

fn changes(world: &mut World, command: Command) -> bool {
    matches!(world.ledger.try_command(world.ledger.applied, command), Ok(Answer::Done { changed: true, .. }))
}

fn refusal(world: &mut World, command: Command) -> String {
    world.ledger.try_command(0, command).unwrap_err().to_string()
}

fn mirror(world: &World) -> Mirror {
    let (key, mirror) = world.ledger.volumes.mirror(ID).unwrap();
    assert_eq!(world.ledger.volumes.get(key).unwrap().copy.node, mirror.pair.primary);
    mirror.clone()
}

fn pair(world: &mut World, change: PairChange) -> bool {
    let change = MirrorChange::Pair { revision: mirror(world).pair.revision, change };
    let key = world.ledger.volumes.mirror(ID).unwrap().0.clone();
    changes(world, Command::Mirror(MirrorStep { key, id: ID, change }))
}

fn copy(node: NodeId) -> VolumeCopy {
    VolumeCopy { node, generation: Default::default(), names: ["data".into(), "logs".into()].into() }
}

fn update(world: &mut World, key: VolumeKey, change: VolumeChange) -> bool {
    let revision = world.ledger.volumes.get(&key).map(|record| record.revision);
    changes(world, Command::Volumes(VolumeStep::Update(vec![VolumeUpdate { key, revision, change }])))
}

fn current(node: NodeId) -> VolumeChange {
    VolumeChange::Current { copy: copy(node), stack: None }
}

fn discards(world: &World) -> Vec<NodeId> {
    world.ledger.volumes.discards().map(|(node, _)| node).collect()
}

fn in_sync() -> World {
    let mut world = three();
    assert!(update(&mut world, key("db"), current(PRIMARY)));
    assert!(changes(&mut world, command(CREATE)));
    assert!(pair(&mut world, PairChange::SetSecondary(SECONDARY)));
    assert!(pair(&mut world, PairChange::MarkInSync));
    world
}

fn assert_survives_a_snapshot(world: &World) {
    let read: ledger::Ledger = serde_json::from_str(&serde_json::to_string(&world.ledger).unwrap()).unwrap();
    assert_eq!(read.volumes, world.ledger.volumes);
}

#[test]
fn a_promotion_moves_the_record_even_in_a_frozen_cell() {
    let mut world = in_sync();
    world.entry(Command::Freeze { for_ms: None });
    assert!(changes(&mut world, command(MirrorChange::MoveTo(Some(SECONDARY)))));
    assert!(changes(&mut world, command(MirrorChange::HandOver(true))));
    let revision = mirror(&world).pair.revision;
    assert!(pair(&mut world, PairChange::Promote));
    let record = world.ledger.volumes.get(&key("db")).unwrap();
    assert_eq!(record.node_name, world.ledger.roster.get(&SECONDARY).unwrap().name);
    assert_eq!(record.revision, world.ledger.applied);
    assert!(mirror(&world).move_to.is_none() && !mirror(&world).handing_over);
    for late in
        [CREATE, MirrorChange::Remove { revision }, MirrorChange::HandOver(true), MirrorChange::Grow(1)]
    {
        assert!(!changes(&mut world, command(late)), "{late:?}");
    }
}

#[test]
fn no_update_of_the_placer_moves_or_drops_a_mirror() {
    let mut world = in_sync();
    let before = mirror(&world);
    for change in [current(SPARE), VolumeChange::Moved(copy(SPARE)), VolumeChange::Forget] {
        assert!(!update(&mut world, key("db"), change));
    }
    for change in [current(PRIMARY), VolumeChange::Outdated(copy(SPARE)), VolumeChange::HandOver(key("new"))]
    {
        assert!(update(&mut world, key("db"), change));
    }
    assert_eq!(Vec::from_iter(world.ledger.volumes.mirrors()), [(&key("new"), &before)]);
}

#[test]
fn a_replaced_secondary_keeps_its_copy_until_the_new_one_is_in_sync() {
    let mut world = in_sync();
    assert!(!pair(&mut world, PairChange::ForcePrimary(SPARE)));
    assert!(pair(&mut world, PairChange::SetSecondary(SPARE)));
    assert_eq!(discards(&world), []);
    assert_survives_a_snapshot(&world);
    let mut forced = world.clone();
    assert!(pair(&mut forced, PairChange::ForcePrimary(SECONDARY)));
    assert_eq!(Vec::from_iter(mirror(&forced).holders()), [SECONDARY, PRIMARY, SPARE]);

    assert!(pair(&mut world, PairChange::MarkInSync));
    assert_eq!(discards(&world), [SECONDARY]);
    assert!(!pair(&mut world, PairChange::SetSecondary(SECONDARY)));
    assert!(changes(&mut world, command(MirrorChange::Discarded(SECONDARY))));
    assert!(pair(&mut world, PairChange::SetSecondary(SECONDARY)));
}

#[test]
fn deleting_the_last_volume_or_converting_back_discards_both_copies() {
    let mut world = in_sync();
    for name in ["logs", "data"] {
        assert_eq!(discards(&world), []);
        world.entry(Command::Volumes(VolumeStep::Deleted {
            key: key("db"),
            node: PRIMARY,
            names: [name.into()].into(),
        }));
    }
    assert_eq!(discards(&world), [PRIMARY, SECONDARY]);
    assert_survives_a_snapshot(&world);

    let mut world = in_sync();
    world.entry(command(MirrorChange::Remove { revision: mirror(&world).pair.revision }));
    assert_eq!(discards(&world), [PRIMARY, SECONDARY]);
    assert!(!changes(&mut world, command(CREATE)));
}

#[test]
fn a_mirror_is_kept_while_any_member_has_a_copy() {
    let mut world = in_sync();
    assert!(refusal(&mut world, Command::Worker(SECONDARY, WorkerStep::GiveUpVote)).contains("has a copy"));
    world.entry(Command::Remove { node: PRIMARY, proof: None });
    world.entry(Command::Volumes(VolumeStep::SetAside(key("db"))));
    assert!(pair(&mut world, PairChange::Promote));
    assert!(world.ledger.volumes.is_free(&key("db")));
    world.entry(Command::Remove { node: SECONDARY, proof: None });
    assert_eq!(world.ledger.volumes, Volumes::default());
}

#[test]
fn after_a_recovery_no_copy_is_promoted_or_deleted() {
    let mut world = in_sync();
    assert!(pair(&mut world, PairChange::SetSecondary(SPARE)) && pair(&mut world, PairChange::MarkInSync));
    world.ledger = world.ledger.recovered(&world.ledger, 2, SPARE, &Default::default(), 0);
    assert!(!pair(&mut world, PairChange::Promote));
    world.entry(command(MirrorChange::Remove { revision: mirror(&world).pair.revision }));
    assert_eq!(discards(&world), []);
    assert!(pair(&mut world, PairChange::ForcePrimary(SECONDARY)));
}

#[test]
fn users_only_move_and_promote_the_mirror_that_their_key_names() {
    let allowed = |change| may(&cell(), &user("ann"), &command(change)) == "yes";
    assert!(allowed(MirrorChange::MoveTo(None)));
    assert!(!allowed(MirrorChange::Pair { revision: 1, change: PairChange::MarkInSync }));
    let foreign = MirrorStep { key: key("mine"), id: ID, change: MirrorChange::MoveTo(Some(SPARE)) };
    assert!(refusal(&mut in_sync(), Command::Mirror(foreign)).contains("no mirrored volumes"));
}

fn sized(sizes: &[&str]) -> Value {
    let volume = |(name, size)| json!({"name": name, "path": format!("/{name}"), "copies": 2, "size": size});
    json!({"task.volumes": Vec::from_iter(["data", "logs"].iter().zip(sizes).map(volume))})
}

#[test]
fn both_copies_count_and_only_a_rollback_goes_below_the_disk_image() {
    let mut world = in_sync();
    let smaller = run("ann", "db", sized(&["1GiB", "512MiB"]));
    assert!(refusal(&mut world, smaller.clone()).contains("cannot shrink below 2"));
    world.submit("ann", "db", sized(&["1GiB", "1GiB"]));
    let first = world.ledger.jobs[&job("ann", "db")].clone();
    let step = UpdateStep::Passed { version: first.version };
    world.entry(Command::StepUpdate { uid: first.uid, update: 0, seq: 0, step });
    let demand = first.demand(3);
    assert_eq!(demand.values().map(|sum| sum.get(DISK)).sum::<u64>(), 4 << 30);
    assert!(refusal(&mut world, smaller).contains("cannot shrink below 2"));
    world.submit("ann", "db", sized(&["2GiB", "1GiB"]));
    world.entry(command(MirrorChange::Grow(3 << 30)));
    world.entry(Command::ControlUpdate { job: job("ann", "db"), verb: UpdateVerb::Rollback { to: None } });
    world.submit("ann", "db", sized(&["1GiB"]));
}

#[test]
fn a_size_that_was_never_allocated_can_be_lowered() {
    for mut world in [three(), in_sync()] {
        world.submit("ann", "db", sized(&["300GiB", "1GiB"]));
        world.submit("ann", "db", sized(&["1GiB", "1GiB"]));
    }
}

#[test]
fn a_task_that_stays_on_its_node_cannot_share_mirrored_volumes() {
    let mut world = three();
    world.submit("ann", "db", sized(&["1GiB"]));
    let keys = json!({"task.volumes_of": "db", "task.volumes": [{"host": "/a", "path": "/a", "stay": true}]});
    assert!(refusal(&mut world, run("ann", "dump", keys)).contains("`stay`"));
}

#[test]
fn a_delayed_create_does_not_bring_back_a_removed_mirror() {
    let mut world = in_sync();
    let delayed = MirrorChange::Create { node: PRIMARY, bytes: 1, as_of: world.ledger.applied };
    world.entry(command(MirrorChange::Remove { revision: mirror(&world).pair.revision }));
    world.entry(command(MirrorChange::Discarded(PRIMARY)));
    world.entry(command(MirrorChange::Discarded(SECONDARY)));
    assert!(refusal(&mut world, command(delayed)).contains("changed"));
}

#[test]
fn a_tenant_has_a_bounded_number_of_mirrors() {
    let mut world = three();
    for number in 0..=MAX_TENANT_MIRRORS {
        let key = key(&format!("db{number}"));
        update(&mut world, key.clone(), current(PRIMARY));
        let step = MirrorStep { key, id: MirrorId(number as u64), change: CREATE };
        assert_eq!(changes(&mut world, Command::Mirror(step)), number < MAX_TENANT_MIRRORS);
    }
    assert!(refusal(&mut world, run("ann", "db", sized(&["1GiB"]))).contains("at most"));
}
