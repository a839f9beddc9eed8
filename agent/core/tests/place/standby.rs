//! The placer restores a full report from a standby report and the node's difference
//! (PROTOCOL standby-reports).

use agent_core::cell::standby::{Base, PackedBase, shorten, standby_report};
use model::{
    ids::{Generation, JobKey, NodeId, TaskKey, Version},
    resources::Resources,
    task::{Report, ResourcePressure, State},
};
use serde_json::json;
use wire::{FromAgent, SessionId, standby::FirstReport};

use crate::place::models::NodeModel;

fn task(index: u32) -> Report {
    let key = TaskKey { uid: Default::default(), index };
    let amounts = Resources::new(5, 6);
    let report = json!({"key": key, "job": JobKey { owner: "ann".into(), name: "web".into() },
        "kind": "service", "band": "production", "priority": 1, "generation": Generation::default(),
        "version": Version { cell: 1, number: 1 }, "state": "running", "image": "hello:1", "digest": "",
        "ports": {}, "restarts": 0, "restart_at": 0, "since_ms": 0, "request": amounts, "reservation": amounts, "usage": amounts});
    serde_json::from_value(report).unwrap()
}

fn node(indexes: &[u32]) -> NodeModel {
    let mut node = NodeModel::new(NodeId(1), "n1", 4, 4);
    node.tasks.extend(indexes.iter().map(|index| (task(*index).key, task(*index))));
    node
}

fn base(node: &NodeModel) -> Base {
    let base = Base::new(standby_report(node.info.clone(), node.tasks.values().cloned().collect())).unwrap();
    assert_eq!(PackedBase::new(base.clone()).unpack(), base);
    base
}

fn full(node: &NodeModel) -> Box<FromAgent> {
    let session = SessionId { placer: 1, agent: 2 };
    Box::new(FromAgent { session, number: 0, report: node.full(), profiles: Vec::new() })
}

#[test]
fn packing_preserves_tasks_that_differ() {
    let mut tasks: Vec<Report> = (0..4).map(task).collect();
    tasks[1].state = State::Failed;
    tasks[2].pid = Some(7);
    tasks[2].sizing.memory_limit_bytes = Some(8);
    tasks[3].request = Resources::new(9, 10);
    let base = Base::new(standby_report(node(&[]).info.clone(), tasks)).unwrap();
    assert_eq!(PackedBase::new(base.clone()).unpack(), base);
}

#[test]
fn only_tasks_that_have_changed_in_more_than_their_figures_are_sent_whole() {
    let base = base(&node(&[1, 2, 3, 4, 5]));
    let mut now = node(&[0, 1, 2, 3, 5]);
    let measured = now.tasks.get_mut(&task(1).key).unwrap();
    measured.usage = Resources::new(1, 2);
    measured.reservation = Resources::new(3, 4);
    measured.pressure = Some(ResourcePressure { throttled_permille: Some(9), ..Default::default() });
    now.tasks.get_mut(&task(2).key).unwrap().state = State::Stopping;
    now.tasks.get_mut(&task(3).key).unwrap().usage.set("disk_bytes", 0);
    now.info.labels.insert("rack".into(), "r1".into());

    let first = shorten(Some(&base), base.digest(), full(&now));
    let FirstReport::Difference(sent) = &first else { panic!("{first:?}") };
    assert_eq!(sent.tasks.iter().map(|task| task.key.index).collect::<Vec<_>>(), [0, 2, 3]);
    assert_eq!(base.restore(first), Some(full(&now)));
}

#[test]
fn a_standby_report_that_the_node_does_not_have_costs_a_full_report() {
    let kept = base(&node(&[1]));
    let now = node(&[2]);
    for own in [None, Some(base(&now))] {
        let first = shorten(own.as_ref(), kept.digest(), full(&now));
        assert_eq!(first, FirstReport::Whole(full(&now)));
        assert_eq!(kept.clone().restore(first), Some(full(&now)));
    }
}

#[test]
fn a_difference_that_does_not_fit_is_refused() {
    let base = base(&node(&[1, 2]));
    let now = node(&[1, 2]);
    let FirstReport::Difference(mut few_tasks) = shorten(Some(&base), base.digest(), full(&now)) else {
        panic!("the digest is the same")
    };
    let mut few_amounts = few_tasks.clone();
    few_tasks.kept.pop();
    few_amounts.kept[0].as_mut().unwrap().0.pop();
    for wrong in [few_tasks, few_amounts] {
        assert_eq!(base.clone().restore(FirstReport::Difference(wrong)), None);
    }
}

#[test]
fn a_very_long_report_is_not_kept() {
    let tasks = (0..2_000).map(task).collect();
    assert_eq!(Base::new(standby_report(node(&[]).info, tasks)), None);
}
