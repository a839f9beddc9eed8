use std::collections::BTreeSet;

use serde_json::Value;

use crate::scenarios::fixture::Cell;

/// A task is restarted, its node is lost with the placer, its next node is drained, and the job is deleted. The history tells all
/// of it, with the usage on the lost node.
#[testing::needs(root, tools)]
#[test]
fn the_history_outlives_a_job_and_a_node() {
    let cell = Cell::new("history", 3);
    let lost = cell.placer("h1");
    let rest = cell.others(&[&lost]);
    let items =
        |host: &str, args: &[&str]| cell.json(host, args).unwrap()["items"].as_array().unwrap().clone();
    cell.run(&lost, &cell.web_job("web", 3));
    let tasks = cell.wait_running(&lost, "web", 3, &cell.hosts().unwrap());
    let index = *tasks.iter().find(|(_, task)| task.node == lost).unwrap().0;
    let task = format!("web/{index}");
    let seconds = |host: &str| {
        let nodes = items(host, &["usage", "--since", "6d", "--by", "node"]);
        nodes.iter().find(|node| node["name"] == *lost).and_then(|node| node["task_seconds"].as_u64())
    };
    let used = cell.wait("usage is recorded", || seconds(&lost).ok_or_else(String::new));
    let written = items(&lost, &["events", "--node", &lost]);
    cell.covey(&lost, &["restart", &task]).unwrap();
    // No command shows a copy while its node answers. Rows are copied in order.
    for host in &rest {
        let script = format!(
            "grep -rl 'root restarted index' {}/history || true",
            cell.dir(host).join("data").display()
        );
        cell.wait("a copy", || {
            cell.run_script(host, &script).contains(".db").then_some(()).ok_or_else(String::new)
        });
    }

    cell.crash(&lost).unwrap();
    let second = cell.wait_running(&rest[0], "web", 3, &rest)[&index].node.clone();
    let last = cell.others(&[&lost, &second]);
    cell.covey(&second, &["drain", &second]).unwrap();
    cell.wait_running(&second, "web", 3, &last);
    let causes = [
        format!("root restarted index {index}"),
        format!("moved from {lost}, which was gone"),
        format!("root drains its node {second}"),
        format!("moved from {second}, which is being drained"),
    ];
    cell.wait("the causes in the task's history", || {
        let shown = cell.covey(&second, &["task", &task]).unwrap();
        causes.iter().all(|cause| shown.contains(cause)).then_some(()).ok_or(shown)
    });
    cell.covey(&second, &["stop", "web"]).unwrap();
    cell.wait("the job is deleted", || cell.covey(&second, &["rm", "web"]).map_err(|why| why.to_string()));
    cell.wait("the node is removed", || {
        cell.covey(&second, &["node", "rm", &lost]).map_err(|why| why.to_string())
    });

    for host in &rest {
        assert!(items(host, &["events", "--node", &lost]).starts_with(&written));
        assert!(seconds(host) >= Some(used));
        let events = items(host, &["events", "web"]);
        let id = |event: &Value| format!("{} {}", event["node"], event["seq"]);
        assert_eq!(events.iter().map(id).collect::<BTreeSet<_>>().len(), events.len());
        let submitted = events.iter().find(|event| event["kind"] == "submitted").unwrap();
        assert!(submitted["by"] == "root" && submitted["detail"]["count"] == 3, "{submitted}");
    }
    let moved = items(&last[0], &["events", &task, "--kind", "moved", "-n", "1"]);
    assert_eq!(moved[0]["detail"], serde_json::json!({"from": second, "to": last[0]}));
}
