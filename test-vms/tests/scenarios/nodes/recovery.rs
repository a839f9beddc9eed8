use std::{collections::BTreeMap, fs, slice::from_ref, thread};

use serde_json::{Value, json};

use crate::scenarios::fixture::{Cell, names};

impl Cell {
    /// Waits until `host` could recover the cell as it is now: it has the key of the authority, and all entries of the ledger. Both
    /// reach a node that does not vote some time after a command has returned.
    pub(crate) fn wait_recoverable(&self, host: &str) {
        let script = format!("ls {}/data; covey cell doctor --json || true", self.dir(host).display());
        self.wait(&format!("{host} has the authority, and all nodes have all entries"), || {
            let found = self.run_script(host, &script);
            let is_complete = found.matches("\"behind\":0").count() == self.hosts().unwrap().len();
            if is_complete && found.lines().any(|file| file == "authority.json") {
                Ok(())
            } else {
                Err(found)
            }
        });
    }
}

/// The texts of the findings of one kind.
fn findings(cell: &Cell, host: &str, kind: &str) -> Vec<String> {
    let output = cell.exec(host, "covey").unwrap().args(["doctor", "--json"]).output().unwrap();
    let doctor: Value = serde_json::from_slice(&output.stdout).unwrap();
    let found = doctor["items"].as_array().unwrap().iter().filter(|finding| finding["kind"] == kind);
    found.map(|finding| finding["text"].as_str().unwrap().to_owned()).collect()
}

/// Waits until all nodes have returned. Returns the lost changes that the nodes have saved, with their values.
fn lost(cell: &Cell, host: &str) -> BTreeMap<String, Value> {
    let hosts = cell.hosts().unwrap();
    cell.wait_settled(host, &hosts);
    cell.wait("all nodes have returned", || findings(cell, host, "unheard").pop().map_or(Ok(()), Err));
    let mut all = BTreeMap::new();
    for host in &hosts {
        let script =
            format!("cat {}/data/lost-changes.json 2>/dev/null || echo []", cell.dir(host).display());
        for lost in serde_json::from_str::<Vec<Value>>(&cell.run_script(host, &script)).unwrap() {
            let what = format!("{} was {}", lost["name"].as_str().unwrap(), lost["change"].as_str().unwrap());
            all.insert(what, lost["value"].clone());
        }
    }
    all
}

/// Recovers the cell, as soon as the host has noticed that the majority is gone.
fn recover(cell: &Cell, host: &str, more: &[&str]) -> Value {
    cell.wait(&format!("{host} recovers the cell"), || {
        cell.json(host, &[&["recover", "--yes"], more].concat()).map_err(|why| why.to_string())
    })
}

fn containers(cell: &Cell) -> Vec<i64> {
    cell.hosts().unwrap().iter().flat_map(|host| cell.containers(host)).collect()
}

/// Two of three voters lose power, after they have acknowledged changes that the third lacks.
#[testing::needs(root, tools)]
#[test]
fn a_survivor_recovers_the_cell_and_returning_voters_give_way() {
    let cell = Cell::new("recovery", 3);
    cell.run("h1", &cell.web_job("web", 3));
    let before = cell.wait_running("h1", "web", 3, &cell.hosts().unwrap());
    let refused = cell.refused("h3", &["recover", "--yes"]);
    assert!(refused.contains("a majority of the voters answers"), "{refused}");

    cell.cut(&["h3"], &["h1", "h2"], false).unwrap();
    cell.wait("the majority accepts a job", || {
        cell.covey("h1", &["run", &cell.web_job("late", 1)]).map_err(|why| why.to_string())
    });
    // The last entry: no voter has stored that it is committed.
    cell.covey("h1", &["scale", "web", "1"]).unwrap();
    ["h1", "h2"].into_iter().for_each(|host| cell.crash(host).unwrap());
    cell.heal().unwrap();
    let asked = cell.refused("h3", &["recover"]);
    assert!(asked.contains("unreachable  h1, h2") && asked.contains("--yes"), "{asked}");
    let done = recover(&cell, "h3", &[]);
    assert_eq!((&done["copy_of"], &done["unheard"]), (&json!("h3"), &json!(["h1", "h2"])));
    let after = cell.wait_running("h3", "web", 3, &names(&["h3"]));
    for (index, task) in before {
        let is_new = after[&index].generation[0] == done["generation"];
        assert!(if task.node == "h3" { after[&index].pid == task.pid } else { is_new }, "{after:?}");
    }
    assert_eq!(cell.json("h3", &["recover", "--off", "h1"]).unwrap()["unheard"], json!(["h2"]));
    // The new generation is on disk.
    cell.kill_agent("h3").unwrap();
    cell.start_agent("h3").unwrap();

    ["h1", "h2"].into_iter().for_each(|host| cell.boot(host, None).unwrap());
    let changes = lost(&cell, "h3");
    assert_eq!(Vec::from_iter(changes.keys()), ["root/late was created", "root/web was changed"]);
    let doctor = cell.run_script("h3", "covey cell doctor || true");
    assert!(doctor.contains("root/late was created") && doctor.contains("lost-changes.json"), "{doctor}");
    cell.run("h1", &cell.file("late.json", &changes["root/late was created"].to_string()));
    cell.wait_running("h2", "late", 1, &cell.hosts().unwrap());
    // The old voters vote in the new generation.
    cell.crash("h3").unwrap();
    cell.wait_running("h1", "web", 3, &names(&["h1", "h2"]));
    cell.run("h1", &cell.web_job("next", 1));
}

/// The majority is alive behind a network partition and keeps accepting jobs.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn the_jobs_of_a_live_majority_stop_and_are_saved_after_a_recovery() {
    let cell = Cell::new("recovery-split", 3);
    let alone = cell.others(&[&cell.placer("h1")]).remove(0);
    let rest = cell.others(&[&alone]);
    cell.cut(&[&alone], &[&rest[0], &rest[1]], false).unwrap();
    recover(&cell, &alone, &[]);
    cell.run(&alone, &cell.web_job("new", 1));
    cell.run(&rest[0], &cell.web_job("other", 1));
    cell.wait_running(&rest[0], "other", 1, &rest);

    cell.heal().unwrap();
    assert_eq!(Vec::from_iter(lost(&cell, &alone).keys()), ["root/other was created"]);
    cell.wait("the task of the lost job ends", || {
        Some(containers(&cell).len()).filter(|n| *n == 1).ok_or(String::new())
    });
}

/// Two survivors recover the cell at once: first without a connection to each other, then with one.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn of_two_recoveries_at_once_one_wins() {
    let cell = Cell::new("recovery-twice", 5);
    fn both<T: Send>(attempt: &(dyn Fn(&'static str) -> T + Sync)) -> [T; 2] {
        thread::scope(|scope| {
            ["h4", "h5"].map(|host| scope.spawn(move || attempt(host))).map(|it| it.join().unwrap())
        })
    }
    cell.cut(&["h4"], &["h1", "h2", "h3", "h5"], false).unwrap();
    cell.cut(&["h5"], &["h1", "h2", "h3"], false).unwrap();
    let mut sides = both(&|host| {
        let number = recover(&cell, host, &[])["generation"].as_u64().unwrap();
        cell.run(host, &cell.web_job(&format!("of-{host}"), 1));
        (number, host)
    });
    // The numbers depend on the order in which the hosts have joined.
    sides.sort_unstable();
    let [(_, loser), (_, winner)] = sides;
    cell.heal().unwrap();
    let changes = Vec::from_iter(lost(&cell, winner).into_keys());
    assert_eq!(changes, [format!("root/of-{loser} was created")], "the higher number wins");

    ["h1", "h2", "h3"].into_iter().for_each(|host| cell.crash(host).unwrap());
    let won = cell.wait("one of the two recovers the cell", || {
        let won = both(&|host| cell.covey(host, &["recover", "--yes"]).is_ok());
        if won.contains(&true) { Ok(won) } else { Err("both were refused".into()) }
    });
    assert_ne!(won, [true, true]);
    ["h4", "h5"].into_iter().for_each(|host| cell.run(host, &cell.web_job(&format!("after-{host}"), 1)));
}

/// In a two-node cell only one node votes, but both hold the certificate authority.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn the_second_of_two_nodes_can_recover_the_cell() {
    let cell = Cell::new("recovery-of-two", 2);
    cell.run("h1", &cell.web_job("web", 2));
    cell.wait_recoverable("h2");
    cell.crash("h1").unwrap();
    recover(&cell, "h2", &[]);
    cell.wait_running("h2", "web", 2, &names(&["h2"]));
    assert_eq!(findings(&cell, "h2", "unheard"), ["unreachable since the recovery: h1"]);
    cell.boot("h1", None).unwrap();
    assert_eq!(lost(&cell, "h2"), [].into());
    cell.wait_containers("h1", "web", 2);
}

/// All voters are lost, and the authority and the secrets with them.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_node_that_never_voted_recovers_the_cell_with_a_new_authority() {
    let cell = Cell::new("recovery-authority", 4);
    // After a change of placer, h1 may not know the last voter yet.
    let last = cell.wait("one node has no vote", || {
        let nodes = cell.nodes("h1").map_err(|why| why.to_string())?;
        match nodes.iter().filter(|node| node["voter"] == false).collect::<Vec<_>>()[..] {
            [last] => Ok(last["name"].as_str().unwrap().to_owned()),
            _ => Err(format!("{nodes:?}")),
        }
    });
    let voters = cell.others(&[&last]);
    let id = cell.json("h1", &["cell"]).unwrap()["id"].clone();
    cell.run("h1", &cell.web_job("web", 2));
    // It may have had the key while the cell had one voter.
    let list = format!("ls {}/data", cell.dir(&last).display());
    cell.wait("it has no key", || {
        let files = cell.run_script(&last, &list);
        if files.contains("identity.json") && !files.contains("authority.json") { Ok(()) } else { Err(files) }
    });
    let set =
        |host: &str, value: &str| cell.run_script(host, &format!("printf {value} | covey secret set pw"));
    set(&voters[0], "first");
    let reader =
        format!("name = 'reader'\nrequire = ['node={last}']\n[task]\nimage = 'hello:1'\nsecrets = ['pw']");
    cell.submit(&last, &cell.file("reader.toml", &reader));
    let reads = |value: &str| {
        cell.wait(&format!("the task without a vote has the secret {value}"), || {
            let pid = cell.json(&last, &["task", "reader/0"]).map_err(|why| why.to_string())?["pid"].clone();
            let found = fs::read_to_string(format!("/proc/{pid}/root/run/secrets/pw")).unwrap_or_default();
            if found == value { Ok(()) } else { Err(found) }
        })
    };
    reads("first");
    set(&last, "second");
    reads("second");
    voters.iter().for_each(|host| cell.crash(host).unwrap());
    let refused = cell.refused(&last, &["recover", "--yes"]);
    assert!(refused.contains("only the voters have it") && refused.contains("--new-authority"), "{refused}");

    let done = recover(&cell, &last, &["--new-authority"]);
    assert_eq!(done["lost_secrets"], json!(["root/pw"]));
    assert_eq!(cell.json(&last, &["secret", "ls"]).unwrap()["items"][0]["lost"], true);
    reads("second");
    set(&last, "third");
    reads("third");
    cell.wait_running(&last, "web", 2, from_ref(&last));
    let command: Vec<&str> = done["command"].as_str().unwrap().split(' ').skip(1).collect();
    for host in &voters {
        cell.boot(host, None).unwrap();
        for (seen_by, advice) in
            [(host, "`covey cell recover trust` command here"), (&last, &command[4][..16])]
        {
            cell.wait("doctor advises to trust the new authority", || {
                let found = cell.run_script(seen_by, "covey cell doctor --json || true");
                if found.contains(advice) { Ok(()) } else { Err(found) }
            });
        }
        cell.refused(host, &[&command[..4], &[&"0".repeat(64)]].concat());
        cell.covey(host, &command).unwrap();
    }
    assert_eq!(lost(&cell, &last), [].into());
    assert_eq!(cell.json(&voters[0], &["cell"]).unwrap()["id"], id);
    // Tokens name the new authority.
    cell.add("h5").unwrap();
}
