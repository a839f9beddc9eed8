use crate::scenarios::fixture::Cell;

/// A node leaves the cell: its tasks move, another node replaces it as voter, and the cell forgets it.
#[testing::needs(root, tools)]
#[test]
fn a_node_leaves_and_its_tasks_move() {
    let cell = Cell::new("leave", 4);
    let all = cell.hosts().unwrap();
    let web = cell.web_job("web", 8);
    cell.run("h1", &web);
    let before = cell.wait_running("h1", "web", 8, &all);
    let placer = cell.placer("h1");
    // Three of the four nodes are voters; the node that leaves is a voter, but not the placer.
    let nodes = cell.nodes("h1").unwrap();
    let voter = nodes.iter().find(|node| node["voter"] == true && node["name"] != placer.as_str()).unwrap();
    let leaver = voter["name"].as_str().unwrap().to_owned();
    let rest = cell.others(&[&leaver]);

    cell.covey(&leaver, &["leave"]).unwrap();
    let after = cell.wait_running(&placer, "web", 8, &rest);
    for (index, was) in before.iter().filter(|(_, task)| task.node != leaver) {
        assert_eq!(after[index], *was, "tasks on other nodes are not affected");
    }
    cell.wait_settled(&placer, &rest);
    assert_eq!(cell.containers(&leaver), [] as [i64; 0]);
    let known = cell.nodes(&placer).unwrap();
    assert!(!known.iter().any(|node| node["name"] == leaver.as_str()), "{known:?}");
}
