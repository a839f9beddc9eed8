//! GPUs that the stacks of one owner share.

use serde_json::{Value, json};

use crate::world::World;

/// A cell whose nodes have these numbers of GPUs.
fn cell(gpus: &[u64]) -> World {
    let mut world = World::new(&[("n1", 4, 4), ("n2", 4, 4)][..gpus.len()]);
    for (id, count) in (1..).zip(gpus) {
        world.node(id).info.as_mut().unwrap().capacity.set("gpu", *count);
    }
    world
}

fn service(gpus: u64) -> Value {
    json!({"stack": "ai", "task.resources": {"gpu": gpus}})
}

fn job_file() -> Value {
    json!({"task.resources": {"gpu": 1}})
}

#[test]
fn the_services_of_one_owner_share_a_gpu_with_nobody_else() {
    let mut world = cell(&[1]);
    world.submit("me", "llm", service(1)).submit("me", "speech", service(1));
    assert_eq!(world.plan().offers.len(), 2);
    world.settle();
    world.submit("me", "late", service(1)).submit("me", "train", job_file());
    world.submit("me", "large", service(2)).submit("you", "llm", service(1)).settle();
    let jobs = [("me", "late"), ("me", "train"), ("me", "large"), ("you", "llm")];
    assert_eq!(jobs.map(|(owner, name)| world.at(owner, name).len()), [1, 0, 0, 0]);
}

#[test]
fn a_service_does_not_share_the_gpu_of_a_job_file() {
    let mut world = cell(&[1]);
    world.submit("me", "train", job_file()).settle();
    world.submit("me", "llm", service(1));
    assert!(world.plan().offers.is_empty());
}

#[test]
fn a_free_gpu_is_better_than_a_shared_one() {
    let mut world = cell(&[1, 1]);
    world.submit("me", "llm", service(1)).settle();
    world.submit("me", "speech", service(1)).settle();
    assert_ne!(world.at("me", "llm"), world.at("me", "speech"));
}

#[test]
fn a_node_of_an_earlier_version_reports_no_sharing_and_gets_no_second_service() {
    let mut world = cell(&[1]);
    world.submit("me", "llm", service(1)).settle();
    world.node(1).tasks.values_mut().for_each(|copy| copy.shared_gpus = None);
    world.submit("me", "speech", service(1));
    assert!(world.plan().offers.is_empty());
}

#[test]
fn a_preemption_takes_all_tasks_of_a_gpu_or_none() {
    for (band, victims) in [("batch", vec![2]), ("production", Vec::new())] {
        let mut world = cell(&[1]);
        let mut speech = service(1);
        speech["band"] = json!(band);
        world.submit("me", "llm", service(1)).submit("me", "speech", speech).settle();
        world.submit("you", "train", json!({"priority": 199, "task.resources": {"gpu": 1}}));
        let offers = world.plan().offers;
        assert_eq!(offers.iter().map(|offer| offer.victims.len()).collect::<Vec<_>>(), victims);
    }
}
