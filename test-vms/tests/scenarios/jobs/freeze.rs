use crate::scenarios::fixture::Cell;

/// The placer's host loses power in a freeze. The next placer replaces nothing until the thaw, but obeys commands.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_freeze_outlasts_its_placer() {
    let cell = Cell::new("freeze", 3);
    let all = cell.hosts().unwrap();
    cell.run("h1", &cell.web_job("web", 3));
    let before = cell.wait_running("h1", "web", 3, &all);
    let placer = cell.placer("h1");
    let rest = cell.others(&[&placer]);
    let lost = before.values().find(|task| task.node == placer).unwrap().index;
    let covey = |args: &[&str]| cell.covey(&rest[0], args).unwrap();
    covey(&["freeze"]);

    cell.crash(&placer).unwrap();
    cell.wait("the lost task waits for the thaw", || {
        let why = covey(&["why", "web"]);
        if why.contains("it gets no node while the cell is frozen") { Ok(()) } else { Err(why) }
    });
    covey(&["scale", "web", "4"]);
    let tasks = cell.wait_tasks(&rest[1], "web", "the new task runs", |tasks| {
        tasks.iter().any(|task| task.index == 3 && task.state == "running")
    });
    assert_ne!(tasks[&lost].state, "running");
    let problems = covey(&["why"]);
    assert!(problems.contains("waiting for its end: 1 task, of root/web"), "{problems}");
    covey(&["thaw"]);
    cell.wait_running(&rest[0], "web", 4, &rest);

    cell.boot(&placer, None).unwrap();
    cell.wait_settled(&rest[0], &all);
}
