//! The band of jobs that name neither a band nor a priority.

use ledger::{Command, DefaultBands, NewQuota};
use model::{ids::Principal, job::Band, resources::Resources};
use serde_json::{Value, json};

use crate::world::{World, job};

const QUOTA_END_MS: u64 = 1 << 50;

fn cell() -> World {
    World::new(&[("n1", 16, 64)])
}

fn choose(world: &World, owner: &str, documents: &[&Value]) -> DefaultBands {
    world.ledger.default_bands(&Principal("root".into()), owner, documents, 0)
}

#[test]
fn an_owner_without_quota_gets_batch_and_one_note_even_if_an_admin_submits() {
    let web = json!({"name": "web"});
    let db = json!({"name": "db"});
    let etl = json!({"name": "etl", "kind": "batch"});
    let written = json!({"name": "api", "priority": 250});
    let documents = [&web, &etl, &written, &db];
    let chosen = choose(&cell(), "ann", &documents);
    assert_eq!(chosen.completed.keys().copied().collect::<Vec<_>>(), [0, 3]);
    assert_eq!(chosen.completed[&0], json!({"name": "web", "band": "batch"}));
    assert!(chosen.note.unwrap().starts_with("2 jobs get the band batch"));

    let chosen = choose(&cell(), "root", &documents);
    assert!(chosen.completed.is_empty() && chosen.note.is_none(), "{chosen:?}");
}

#[test]
fn a_quota_allows_production_until_it_expires() {
    let mut world = cell();
    let limits = Resources::new(1000, 1 << 30);
    let quota = NewQuota { capacity: limits.clone(), limits, until_ms: Some(QUOTA_END_MS), force: false };
    world.entry(Command::SetQuota { owner: "ann".into(), band: Band::Production, quota });
    let web = json!({"name": "web"});
    assert!(choose(&world, "ann", &[&web]).completed.is_empty());
    let later = world.ledger.default_bands(&Principal("ann".into()), "ann", &[&web], QUOTA_END_MS);
    assert!(later.note.unwrap().contains("has expired"));
}

#[test]
fn a_job_keeps_its_band_without_a_note_until_it_is_stopped() {
    let mut world = cell();
    world.submit("ann", "web", json!({"band": "production"})).submit("ann", "db", json!({"band": "free"}));
    let web = json!({"name": "web"});
    let db = json!({"name": "db"});
    let chosen = choose(&world, "ann", &[&web, &db]);
    assert!(!chosen.completed.contains_key(&0) && chosen.note.is_none(), "{chosen:?}");
    assert_eq!(chosen.completed[&1]["band"], "free");

    world.entry(Command::Stop { job: job("ann", "web"), index: None });
    assert_eq!(choose(&world, "ann", &[&web]).completed[&0]["band"], "batch");
}

#[test]
fn a_job_in_an_alloc_takes_the_band_and_at_most_the_priority_of_its_set() {
    let mut world = cell();
    let etl = json!({"name": "etl", "kind": "batch", "alloc": "slots"});
    let slots = json!({"name": "slots", "kind": "alloc"});
    assert_eq!(choose(&world, "root", &[&etl, &slots]).completed[&0]["band"], "production");
    assert!(!choose(&world, "ann", &[&etl, &slots]).completed.contains_key(&0));

    world.submit("root", "slots", json!({"kind": "alloc", "band": "free", "priority": 10, "task": {}}));
    let chosen = choose(&world, "root", &[&etl]);
    assert_eq!(chosen.completed[&0]["band"], "free");
    assert_eq!(chosen.completed[&0]["priority"], 10);
}
