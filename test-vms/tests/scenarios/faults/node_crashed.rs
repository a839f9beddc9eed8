use crate::scenarios::fixture::{Cell, Task};

/// A host loses power: its tasks run on other hosts. When it is back, it gets tasks again, and no task runs twice.
#[testing::needs(root, tools)]
#[test]
fn the_tasks_of_a_dead_node_move() {
    let cell = Cell::new("node-crashed", 5);
    let all = cell.hosts().unwrap();
    let web = cell.web_job("web", 10);
    cell.run("h1", &web);
    let before = cell.wait_running("h1", "web", 10, &all);
    let placer = cell.placer("h1");
    let victim = before.values().map(|task| &task.node).find(|node| **node != placer).unwrap().clone();
    let rest = cell.others(&[&victim]);

    cell.crash(&victim).unwrap();
    let after = cell.wait_running(&placer, "web", 10, &rest);
    for (index, was) in &before {
        let is = &after[index];
        if was.node == victim {
            assert!(is.generation > was.generation, "{index} has a later generation: {was:?}, {is:?}");
        } else {
            assert_eq!(is, was, "tasks on other nodes are not affected");
        }
    }

    cell.boot(&victim, None).unwrap();
    cell.wait_settled(&placer, &all);
    cell.wait_containers(&placer, "web", 10);
    let generations =
        |tasks: &[Task]| tasks.iter().all(|task| task.generation >= after[&task.index].generation);
    cell.wait_tasks(&victim, "web", "generations that never decrease", generations);
    // The node has free capacity and gets tasks of the next job.
    let more = cell.web_job("more", 10);
    cell.run(&victim, &more);
    let spread = cell.wait_running(&placer, "more", 10, &all);
    assert!(spread.values().any(|task| task.node == victim));
}
