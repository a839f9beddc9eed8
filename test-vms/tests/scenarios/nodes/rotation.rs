use std::fs;

use serde_json::json;

use crate::scenarios::fixture::{Cell, names};

/// The tasks have a secret whose change would restart them. The agent of h4 is off meanwhile, and its task runs on.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn two_rotations_touch_no_task_and_a_node_that_was_off_returns_with_a_token() {
    let cell = Cell::new("rotation", 4);
    let nodes = cell.nodes("h1").unwrap();
    let off = nodes.iter().find(|node| node["voter"] == false).unwrap()["name"].as_str().unwrap().to_owned();
    let rest = cell.others(&[&off]);
    let here = rest[0].as_str();
    cell.covey(here, &["cell", "set", "lost-after=1h"]).unwrap();
    cell.run_script(here, "printf first | covey secret set pw");
    let job = |name: &str, keys: &str, more: &str| {
        let task = "image = 'hello:1'\nsecrets = ['pw', { name = 'pw', env = 'PW' }]";
        let file =
            cell.file(&format!("{name}.toml"), &format!("name = '{name}'\n{keys}\n[task]\n{task}\n{more}"));
        cell.run(here, &file);
    };
    job("web", &format!("count = 3\nrequire = ['node!={off}']"), "");
    job("db", &format!("require = ['node={off}']"), "volumes = [{ name = 'data', path = '/data' }]");
    let web = cell.wait_running(here, "web", 3, &rest);
    let db = cell.wait_running(here, "db", 1, &names(&[&off]))[&0].pid;
    cell.covey(here, &["cp", &cell.file("row", "kept"), "db/0:/data/row"]).unwrap();

    cell.kill_agent(&off).unwrap();
    for host in &rest[..2] {
        assert_eq!(cell.json(host, &["cell", "rotate", "--grace", "1s"]).unwrap()["missed"], json!([off]));
    }
    assert_eq!(cell.wait_running(here, "web", 3, &rest), web);

    cell.start_agent(&off).unwrap();
    let doctor = |host: &str, advice: &str| {
        cell.wait(&format!("doctor on {host} says: {advice}"), || {
            let found = cell.run_script(host, "covey cell doctor --json || true");
            if found.contains(advice) { Ok(()) } else { Err(found) }
        })
    };
    doctor(&off, "after a rotation it needs a new token");
    doctor(here, &format!("{off} missed a rotation"));
    let address = nodes.iter().find(|node| node["name"] == here).unwrap()["addr"].as_str().unwrap();
    let token = cell.create_token(here, 1).unwrap();
    cell.covey(&off, &["recover", "trust", address, "--token", &token]).unwrap();
    cell.wait_settled(here, &cell.hosts().unwrap());
    assert_eq!(cell.wait_running(&off, "db", 1, &names(&[&off]))[&0].pid, db);
    assert_eq!(fs::read_to_string(format!("/proc/{db}/root/data/row")).unwrap(), "kept");

    // A new task gets the value, which was sealed again twice.
    job("late", &format!("require = ['node={off}']"), "");
    let late = cell.wait_running(here, "late", 1, &names(&[&off]))[&0].pid;
    assert_eq!(fs::read_to_string(format!("/proc/{late}/root/run/secrets/pw")).unwrap(), "first");
    assert_eq!(cell.wait_running(here, "web", 3, &rest), web);
}
