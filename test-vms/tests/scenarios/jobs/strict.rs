use std::time::Duration;

use crate::scenarios::fixture::{Cell, Task, names};

fn token(task: &Task) -> u64 {
    let environment = std::fs::read_to_string(format!("/proc/{}/environ", task.pid)).unwrap();
    environment
        .split('\0')
        .find_map(|entry| entry.strip_prefix("COVEY_FENCING_TOKEN="))
        .unwrap()
        .parse()
        .unwrap()
}

/// Without its agent a node loses the singleton with a short lease, and keeps the one with a long lease.
#[testing::needs(root, tools)]
#[test]
fn a_strict_singleton_ends_without_its_agent_before_it_starts_elsewhere() {
    lose_the_agent(&Cell::new("strict", 3));
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_strict_singleton_ends_before_it_starts_on_a_distant_node() {
    lose_the_agent(&Cell::with_round_trip("strict-far", 3, Duration::from_millis(200)));
}

fn lose_the_agent(cell: &Cell) {
    // The placer is lost too, which is the harder case.
    let host = cell.placer("h1");
    let others = cell.others(&[&host]);
    let long = cell.start_on(&host, "long", "singleton = \"strict\"\nlease = \"10m\"");
    let first = cell.start_on(&host, "short", "singleton = \"strict\"\nlease = \"4s\"");
    let first_token = token(&first);

    cell.kill_agent(&host).unwrap();
    cell.wait("the singleton starts elsewhere", || {
        let is_elsewhere = others.iter().any(|other| !cell.containers(other).is_empty());
        if is_elsewhere { Ok(()) } else { Err("no container".into()) }
    });
    assert_eq!(cell.containers(&host), [long.pid], "the shim has killed the first copy");
    let second = cell.wait_running(&others[0], "short", 1, &others).remove(&0).unwrap();
    let second_token = token(&second);
    assert!(first_token < second_token && second_token < 1 << 53, "{first_token}, then {second_token}");
    let why = cell.covey(&others[0], &["why", "long"]).unwrap();
    assert!(why.contains(&format!("may still run on {host}")), "{why}");

    cell.start_agent(&host).unwrap();
    assert_eq!(cell.wait_running(&others[0], "long", 1, std::slice::from_ref(&host))[&0], long);

    // An exit leads to a new copy, not to a restart in place.
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(second.pid as i32), nix::sys::signal::SIGKILL).unwrap();
    let is_new = |task: &Task| task.state == "running" && task.pid != second.pid;
    let third = &cell.wait_tasks(&others[0], "short", "a new copy", |tasks| tasks.iter().any(is_new))[&0];
    assert!(third.generation > second.generation && third.restarts == second.restarts + 1, "{third:?}");
    assert!(token(third) > second_token);
}

/// The voters that a recovery could not reach may form a majority behind a network partition.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn after_a_recovery_a_strict_singleton_waits_until_the_others_are_off() {
    let cell = Cell::new("strict-recovery", 3);
    let first_token = token(&cell.start_on("h1", "db", "singleton = \"strict\"\nlease = \"2s\""));
    cell.run("h3", &cell.web_job("web", 3));
    ["h1", "h2"].into_iter().for_each(|host| cell.crash(host).unwrap());
    let seen = cell.json("h3", &["tasks", "db"]).unwrap();
    assert_eq!(seen["items"][0]["state"], "unknown", "without a placer nobody knows whether it runs: {seen}");
    cell.wait("h3 recovers the cell", || {
        cell.covey("h3", &["recover", "--yes"]).map_err(|why| why.to_string())
    });
    let survivor = ["h3".to_owned()];
    cell.wait_running("h3", "web", 3, &survivor);
    cell.covey("h3", &["recover", "--off", "h1"]).unwrap();
    let why = cell.covey("h3", &["why", "db"]).unwrap();
    assert!(why.contains("recover --off") && cell.containers("h3").len() == 3, "{why}");

    cell.covey("h3", &["recover", "--off", "h2"]).unwrap();
    assert!(token(&cell.wait_running("h3", "db", 1, &survivor)[&0]) > first_token);
}

/// The old voters are a majority again, and know none of the nodes that are alive.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn old_voters_give_way_to_nodes_that_joined_after_the_recovery() {
    let cell = Cell::new("strict-strangers", 3);
    cell.start_on("h1", "db", "singleton = \"strict\"\nlease = \"1s\"");
    let old = names(&["h1", "h2"]);
    let new = names(&["h4", "h5"]);
    old.iter().for_each(|host| cell.crash(host).unwrap());
    cell.wait("h3 recovers the cell", || {
        cell.covey("h3", &["recover", "--yes", "--off", "h1,h2"]).map_err(|why| why.to_string())
    });
    new.iter().for_each(|host| cell.add(host).unwrap());
    cell.wait_settled("h3", &names(&["h3", "h4", "h5"]));
    cell.crash("h3").unwrap();
    cell.wait_running("h4", "db", 1, &new);
    let refused = cell.refused("h4", &["recover", "--off", "h5"]);
    assert!(refused.contains("h5 is not off"), "{refused}");

    old.iter().for_each(|host| cell.boot(host, None).unwrap());
    cell.wait_settled("h1", &[old, new.clone()].concat());
    let events = cell.json("h1", &["events", "--job", "db"]).unwrap();
    let leased = events["items"].as_array().unwrap().iter().filter(|event| event["kind"] == "leased");
    let tokens: Vec<u64> = leased.map(|event| event["detail"]["token"].as_u64().unwrap()).collect();
    // The events of h1 and h3 may have been lost in their crashes; that of the running copy was not.
    assert!(!tokens.is_empty() && tokens.is_sorted(), "the old voters have started a copy: {tokens:?}");
    cell.wait_running("h1", "db", 1, &new);
}
