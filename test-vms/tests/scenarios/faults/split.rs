use crate::scenarios::fixture::Cell;

/// A network partition separates two nodes from three. The majority continues; the minority keeps its containers
/// running and reports that its data is stale.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_majority_continues_during_a_partition() {
    let cell = Cell::new("split", 5);
    let all = cell.hosts().unwrap();
    let web = cell.web_job("web", 10);
    cell.run("h1", &web);
    cell.wait_running("h1", "web", 10, &all);
    // The placer is in the minority, which is the harder case.
    let placer = cell.placer("h1");
    let small = vec![placer.clone(), cell.others(&[&placer])[0].clone()];
    let large = cell.others(&[&small[0], &small[1]]);
    let kept: Vec<_> = small.iter().map(|host| (host, cell.containers(host))).collect();

    let side = |hosts: &[String]| hosts.iter().map(String::as_str).collect::<Vec<_>>().join(",");
    let small_side = side(&small);
    let large_side = side(&large);
    let a: Vec<&str> = small_side.split(',').collect();
    let b: Vec<&str> = large_side.split(',').collect();
    cell.cut(&a, &b, false).unwrap();

    let next = cell.web_job("next", 3);
    cell.submit(&large[0], &next);
    cell.wait_running(&large[1], "next", 3, &large);
    cell.wait_running(&large[2], "web", 10, &large);

    // The minority answers read requests, marked as stale, and refuses changes.
    let answer = cell.wait("the minority marks its answers as stale", || {
        let answer = cell.json(&small[1], &["tasks"]).map_err(|why| why.to_string())?;
        if answer["stale"] == true { Ok(answer) } else { Err(answer.to_string()) }
    });
    let missing: Vec<&str> =
        answer["missing"].as_array().unwrap().iter().map(|name| name.as_str().unwrap()).collect();
    assert!(b.iter().all(|host| missing.contains(host)), "{missing:?}");
    let refused = cell.refused(&small[1], &["run", &cell.web_job("never", 1), "--json"]);
    assert!(refused.contains("no_quorum"), "{refused}");
    for (host, containers) in &kept {
        assert_eq!(cell.containers(host), *containers, "{host} keeps what it runs");
    }

    cell.heal().unwrap();
    cell.wait_settled(&small[0], &all);
    cell.wait_settled(&large[0], &all);
    cell.wait("tasks that run on both sides are stopped on one", || {
        let running: usize = all.iter().map(|host| cell.containers(host).len()).sum();
        if running == 13 { Ok(()) } else { Err(format!("{running} containers")) }
    });
    cell.wait_running(&small[0], "web", 10, &all);
    let unknown = cell.refused(&small[0], &["job", "never"]);
    assert!(unknown.contains("never"), "{unknown}");
}
