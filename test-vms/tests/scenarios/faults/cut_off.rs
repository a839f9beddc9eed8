use crate::scenarios::fixture::Cell;

/// A partitioned node keeps its tasks running, except those that its operator stops.
#[testing::needs(root, tools)]
#[test]
fn a_node_that_is_cut_off_obeys_its_operator() {
    let cell = Cell::new("cut-off", 3);
    let host = cell.others(&[&cell.placer("h1")]).remove(0);
    let others = cell.others(&[&host]);
    let kept = cell.start_on(&host, "kept", "");
    let pinned = cell.start_on(&host, "pinned", &format!("require = [\"node={host}\"]"));

    cell.cut(&[&host], &[&others[0], &others[1]], false).unwrap();
    let stopped = cell.json(&host, &["stop", "--here", "pinned"]).unwrap();
    assert_eq!(stopped["indexes"], serde_json::json!([0]));
    assert!(!cell.containers(&host).contains(&pinned.pid));
    assert!(cell.refused(&host, &["stop", "--here", "pinned"]).contains("does not run on"));
    cell.wait("only the other task is left", || {
        let left = cell.containers(&host);
        if left == [kept.pid] { Ok(()) } else { Err(format!("{left:?}")) }
    });
    let own = cell.covey(&host, &["task", "pinned/0", "--json"]).unwrap();
    assert!(own.contains("covey stop --here"), "{own}");
    cell.wait_running(&others[0], "kept", 1, &others);
    assert_eq!(cell.containers(&host), [kept.pid]);

    // The job is unchanged, so it starts again; and the cell hears of the stop.
    cell.heal().unwrap();
    cell.wait_tasks(&others[0], "pinned", "a new copy", |tasks| {
        tasks.iter().any(|task| task.state == "running" && task.generation > pinned.generation)
    });
    cell.wait("the stop is in the events", || {
        let events = cell
            .covey(&others[0], &["events", "--job", "pinned", "--json"])
            .map_err(|why| why.to_string())?;
        if events.contains("covey stop --here") { Ok(()) } else { Err(events) }
    });
}
