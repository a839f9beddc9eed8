use crate::scenarios::fixture::Cell;

/// The placer's host loses power: another node becomes the placer, and tasks on other nodes are not affected.
#[testing::needs(root, tools)]
#[test]
fn another_node_becomes_the_placer() {
    let cell = Cell::new("placer-crashed", 5);
    let all = cell.hosts().unwrap();
    let web = cell.web_job("web", 10);
    cell.run("h2", &web);
    let before = cell.wait_running("h2", "web", 10, &all);
    let placer = cell.placer("h2");
    let rest = cell.others(&[&placer]);

    cell.crash(&placer).unwrap();
    // Submitted only once: the node that receives the request must find the new placer by itself.
    let next = cell.web_job("next", 5);
    cell.submit(&rest[0], &next);
    let new = cell.placer(&rest[0]);
    assert_ne!(new, placer);
    cell.wait_running(&rest[1], "next", 5, &rest);
    let after = cell.wait_running(&rest[2], "web", 10, &rest);
    for (index, was) in before.iter().filter(|(_, task)| task.node != placer) {
        assert_eq!(after[index], *was, "tasks on other nodes are not affected");
    }

    // The old placer returns as an ordinary node.
    cell.boot(&placer, None).unwrap();
    cell.wait_settled(&placer, &all);
    cell.wait("its old tasks, which run elsewhere now, are stopped", || {
        let running: usize = all.iter().map(|host| cell.containers(host).len()).sum();
        if running == 15 { Ok(()) } else { Err(format!("{running} containers")) }
    });
    assert_eq!(cell.wait_running(&placer, "web", 10, &all), after);
}
