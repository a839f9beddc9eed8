use std::fs;

use crate::scenarios::fixture::Cell;

/// The largest secret needs more than a heartbeat interval to reach the voters. The node of the task has no key.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_large_secret_reaches_a_task_over_slow_links_and_again_after_a_power_failure() {
    let cell = Cell::new("secrets", 4);
    let nodes = cell.nodes("h1").unwrap();
    let last = nodes.iter().find(|node| node["voter"] == false).unwrap()["name"].as_str().unwrap().to_owned();
    let voters = cell.others(&[&last]);
    voters.iter().for_each(|host| cell.set_bandwidth(host, 50).unwrap());
    let value = "x".repeat(1 << 20);
    cell.run_script(&voters[0], &format!("covey secret set pw < {}", cell.file("value", &value)));

    let job =
        format!("name = 'reader'\nrequire = ['node={last}']\n[task]\nimage = 'hello:1'\nsecrets = ['pw']");
    cell.submit(&last, &cell.file("reader.toml", &job));
    let reads = || {
        cell.wait("the task has the secret", || {
            let task = cell.json(&last, &["task", "reader/0"]).map_err(|why| why.to_string())?;
            let found = fs::read_to_string(format!("/proc/{}/root/run/secrets/pw", task["pid"]));
            if found.is_ok_and(|found| found == value) { Ok(()) } else { Err(task.to_string()) }
        })
    };
    reads();
    cell.crash(&last).unwrap();
    cell.boot(&last, None).unwrap();
    reads();
}
