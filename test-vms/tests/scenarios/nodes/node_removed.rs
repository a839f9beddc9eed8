use crate::scenarios::fixture::{Cell, names};

/// If a removed node still had its vote, voters that have not heard of the removal could elect it.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_live_voter_loses_its_vote_before_it_is_removed_by_force() {
    let cell = Cell::new("forced", 3);
    let placer = cell.placer("h1");
    let voter = cell.others(&[&placer]).pop().unwrap();
    cell.covey(&placer, &["node", "rm", &voter, "--force"]).unwrap();
    let voters = cell.json(&placer, &["cell"]).unwrap()["voters"].take();
    let remaining = cell.others(&[&voter]);
    let is_member = |name: &serde_json::Value| remaining.iter().any(|host| name == host);
    assert!(voters.as_array().unwrap().iter().all(is_member), "{voters}");
}

/// A node that is down is removed from the cell, and then returns. It must stop its old tasks, which run elsewhere, and
/// `covey node leave` on it resets it.
#[testing::needs(root, tools)]
#[test]
fn a_removed_node_stops_its_tasks_and_can_leave() {
    let cell = Cell::new("removed", 3);
    let all = cell.hosts().unwrap();
    let web = cell.web_job("web", 3);
    cell.run("h1", &web);
    cell.wait_running("h1", "web", 3, &all);
    let placer = cell.placer("h1");
    let back = cell.others(&[&placer]).pop().unwrap();
    let rest = cell.others(&[&back]);
    cell.crash(&back).unwrap();
    cell.wait_running(&placer, "web", 3, &rest);
    cell.covey(&placer, &["node", "rm", &back]).unwrap();

    cell.boot(&back, None).unwrap();
    let is_told = || {
        cell.wait(&format!("{back} reports that it was removed, and runs no tasks"), || {
            let nodes = cell.json(&back, &["nodes"]).map_err(|why| why.to_string())?;
            match (nodes["removed"] == true, cell.containers(&back).as_slice()) {
                (true, []) => Ok(()),
                (_, left) => Err(format!("{left:?} run; {nodes}")),
            }
        });
    };
    is_told();
    cell.wait_containers(&placer, "web", 3);
    for refused in [["stop", "web"], ["run", &web]] {
        let output = cell.refused(&back, &refused);
        assert!(output.contains("removed") && output.contains("covey node leave"), "{output}");
    }
    let output = cell.refused(&back, &["doctor"]);
    assert!(output.contains(&format!("{back} was removed")), "{output}");

    // After a restart it still knows that it was removed, without contact to the cell.
    cell.cut(&[&back], &rest.iter().map(String::as_str).collect::<Vec<_>>(), false).unwrap();
    cell.kill_agent(&back).unwrap();
    cell.start_agent(&back).unwrap();
    is_told();
    // `leave` works without contact to the cell.
    cell.covey(&back, &["leave"]).unwrap();
    cell.heal().unwrap();

    let token = cell.create_token(&placer, 1).unwrap();
    cell.wait("the agent has ended", || match cell.agent_pid(&back).unwrap() {
        None => Ok(()),
        Some(pid) => Err(pid.to_string()),
    });
    cell.start_and_join(&back, &placer, &token).unwrap();
    cell.wait_settled(&placer, &names(&["h1", "h2", "h3"]));
}
