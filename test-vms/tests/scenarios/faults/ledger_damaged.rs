use crate::scenarios::fixture::Cell;

/// The ledger of the node that created the cell is truncated. Its agent quarantines the file, and the node
/// rejoins.
#[testing::needs(root, tools)]
#[test]
fn a_voter_with_a_damaged_ledger_gets_it_from_the_others() {
    let cell = Cell::new("ledger-damaged", 3);
    let all = cell.hosts().unwrap();
    cell.run("h1", &cell.web_job("web", 3));
    let ledger = cell.dir("h1").join("data/ledger.redb").display().to_string();
    let members = cell.dir("h1").join("data/members.json").display().to_string();
    cell.wait("h1 has stored the addresses of the others", || {
        let stored = cell.run_script("h1", &format!("cat {members} || true"));
        if stored.contains(',') { Ok(()) } else { Err(stored) }
    });
    cell.kill_agent("h1").unwrap();
    cell.run_script("h1", &format!("truncate -s 8192 {ledger}"));
    cell.start_agent("h1").unwrap();
    cell.wait_settled("h1", &all);
    let doctor = cell.run_script("h1", "covey cell doctor || true");
    assert!(doctor.contains("quarantine/ledger.redb"), "{doctor}");
    // Without its vote there would be no majority.
    cell.crash("h2").unwrap();
    cell.covey("h1", &["scale", "web", "2"]).unwrap();
}

/// The only voter of a two-node cell first loses its latest changes, then its whole ledger.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_second_node_recovers_what_the_only_voter_has_lost() {
    let cell = Cell::new("ledger-behind", 2);
    let data = cell.dir("h1").join("data").display().to_string();
    let restart = |host: &str, script: String| {
        cell.wait("both nodes have all entries", || {
            let doctor = cell.run_script(host, "covey cell doctor --json || true");
            if doctor.matches("\"behind\":0").count() == 2 { Ok(()) } else { Err(doctor) }
        });
        cell.kill_agent(host).unwrap();
        cell.run_script(host, &script);
        cell.start_agent(host).and_then(|()| cell.wait_agent_answers(host)).unwrap();
    };
    let doctor = |host: &str| cell.run_script(host, "covey cell doctor || true");
    cell.wait_recoverable("h2");
    restart("h1", format!("cp {data}/ledger.redb {data}/backup"));
    cell.start_on("h2", "late", "");
    restart("h1", format!("mv {data}/backup {data}/ledger.redb; rm {data}/ledger.commits"));
    cell.wait("doctor names the loss", || {
        let found = doctor("h1");
        if found.contains("run `covey cell recover` on h2") { Ok(()) } else { Err(found) }
    });
    for args in [["recover", "--yes"], ["run", &cell.web_job("next", 1)]] {
        let refused = cell.refused("h1", &args);
        assert!(refused.contains("run `covey cell recover` on h2"), "{refused}");
    }
    cell.covey("h2", &["recover", "--yes"]).unwrap();
    cell.wait_running("h1", "late", 1, &cell.hosts().unwrap());
    assert!(!doctor("h1").contains("lost-changes.json"), "{}", doctor("h1"));

    // Each in turn is the only voter.
    restart("h2", format!("rm {}/data/ledger.redb", cell.dir("h2").display()));
    cell.wait("h1 recovers the cell", || {
        cell.covey("h1", &["recover", "--yes"]).map_err(|why| why.to_string())
    });
    restart("h1", format!("rm {data}/ledger.redb"));
    cell.wait("h2 recovers the cell", || {
        cell.covey("h2", &["recover", "--yes"]).map_err(|why| why.to_string())
    });
    cell.run("h1", &cell.web_job("next", 1));
    cell.wait_running("h1", "late", 1, &cell.hosts().unwrap());
}
