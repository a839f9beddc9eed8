//! Taints, `max_per`, weights, and the labels of jobs.

use model::job::Job;
use serde_json::json;

use crate::world::{World, document, job, three};

fn why(world: &World) -> Vec<String> {
    let why = world.why("me", "web", None);
    why.obstacles
        .iter()
        .map(ToString::to_string)
        .chain(why.fixes.into_iter().map(|fix| fix.command))
        .collect()
}

#[test]
fn a_taint_on_all_nodes_stops_nothing_and_why_names_it() {
    let mut world = three();
    world.submit("me", "old", json!({})).rest();
    (1..=3).for_each(|id| world.operator_label(id, "taint", Some("db+gpu")));
    world.submit("me", "all", json!({"tolerate": ["*"]}));
    world.submit("me", "web", json!({"tolerate": ["gpu"]})).rest();
    assert_eq!(["old", "all", "web"].map(|name| world.at("me", name).len()), [1, 1, 0]);
    assert_eq!(
        why(&world),
        [
            "n1, n2 and n3 have the taint db, which is not in `tolerate`",
            r#"covey set web 'tolerate=["gpu","db"]'"#
        ]
    );
}

#[test]
fn tasks_beyond_max_per_wait_and_why_finds_the_least_limit() {
    let mut world = three();
    world.submit("me", "web", json!({"count": 7, "max_per": {"node": 1}})).rest();
    assert_eq!(
        why(&world),
        [
            "`max_per` node = 1 is reached on n1, n2 and n3",
            "covey set web max_per.node=3",
            "covey scale web 3"
        ]
    );
}

#[test]
fn a_task_does_not_count_against_itself_in_updates_and_drains() {
    let mut world = three();
    [(1, "a"), (2, "a"), (3, "b")].into_iter().for_each(|(id, rack)| world.label(id, "rack", rack));
    for value in ["1", "2"] {
        world
            .submit("me", "web", json!({"count": 2, "max_per": {"rack": 1}, "task.env": {"V": value}}))
            .rest();
        assert!(why(&world).is_empty());
    }
    (world.node(1).draining, world.node(3).draining) = (true, true);
    world.rest();
    assert_eq!(world.at("me", "web"), [(0, 2), (1, 3)]);
    assert_eq!(why(&world)[0], "`max_per` rack = 1 is reached on n1 and n2");
}

#[test]
fn a_weight_outweighs_several_preferences() {
    for (wish, node) in [("node=n3", 2), ("node=n3 weight 3", 3)] {
        let mut world = three();
        world.submit("me", "web", json!({"prefer": ["node=n2", "node!=n3", wish]})).rest();
        assert_eq!(world.at("me", "web"), [(0, node)]);
    }
}

#[test]
fn other_labels_make_no_new_version() {
    let mut world = three();
    world.submit("me", "web", json!({})).submit("me", "web", json!({"labels": {"team": "shop"}}));
    let record = &world.ledger.jobs[&job("me", "web")];
    assert_eq!((record.version.number, record.job().unwrap().labels.len()), (1, 1));
}

#[test]
fn bad_values_are_refused() {
    for (keys, text) in [
        (json!({"kind": "system", "count": 2}), "`count` is not for system jobs"),
        (json!({"prefer": ["a=b weight -1"]}), "a weight from 1 to 1000"),
        (json!({"prefer": ["a=b weight 1000", "c=d"]}), "more than 1000 together"),
        (json!({"tolerate": ["taint=db"]}), "the name of a taint"),
        (json!({"max_per": {"node": 0}}), "from 1 to"),
        (json!({"labels": {"team": "a b"}}), "not a valid label"),
        (json!({"labels": {"owner": "ann"}}), "reserved"),
        (json!({"labels": {"a": "x".repeat(200), "b": "x".repeat(200)}}), "more than 256"),
    ] {
        let document = document("web", keys);
        let error = Job::from_submission(&document).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
    }
}
