use std::collections::BTreeSet;

use crate::scenarios::fixture::Cell;

/// A job is submitted through one node, observed through all, scaled through another, and stopped through a third.
#[testing::needs(root, tools)]
#[test]
fn a_job_can_be_managed_through_any_node() {
    let cell = Cell::new("run", 5);
    let all = cell.hosts().unwrap();
    let placer = cell.placer("h1");
    let not_placer = cell.others(&[&placer]);

    let web = cell.web_job("web", 10);
    cell.run(&not_placer[0], &web);
    let first = cell.wait_running(&placer, "web", 10, &all);
    let used: BTreeSet<&str> = first.values().map(|task| task.node.as_str()).collect();
    assert_eq!(used.len(), 5, "ten tasks are spread over five nodes: {used:?}");
    for host in &all {
        assert_eq!(cell.wait_running(host, "web", 10, &all), first, "as {host} sees it");
    }
    for task in first.values() {
        assert!(cell.http_get(task, "/healthz").contains("200 OK"));
        assert!(cell.containers(&task.node).contains(&task.pid));
    }

    // The log of a task, requested through another node.
    let far = first.values().find(|task| task.node != not_placer[1]).unwrap();
    let logs = cell.covey(&not_placer[1], &["logs", &format!("web/{}", far.index)]).unwrap();
    assert!(!logs.is_empty());

    cell.covey(&not_placer[1], &["scale", "web", "12"]).unwrap();
    let more = cell.wait_running(&not_placer[2], "web", 12, &all);
    assert!(first.iter().all(|(index, task)| more[index] == *task), "running tasks are not affected");

    cell.covey(&not_placer[2], &["stop", "web"]).unwrap();
    cell.wait_containers(&placer, "web", 0);
}
