use crate::scenarios::fixture::{Cell, Task};

/// Returns whether a host gets a response from a task on h1. Anything other than a response or a refused
/// connection fails the test.
fn answers(cell: &Cell, host: &str, task: &Task) -> bool {
    let ask =
        format!("curl -s -m 20 -o /dev/null http://10.77.0.1:{}/healthz && echo 0 || echo $?", task.port);
    match cell.run_script(host, &ask).trim() {
        "0" => true,
        "7" => false,
        other => panic!("curl on {host} ends with {other}"),
    }
}

/// The ports of tasks refuse a machine until it joins the cell or the job is public, also while their agent is down.
#[testing::needs(root, tools)]
#[test]
fn ports_answer_only_the_cell_unless_the_job_is_public() {
    let cell = Cell::new("closed-ports", 1);
    let h1 = ["h1".to_owned()];
    cell.run("h1", &cell.web_job("web", 1));
    cell.run("h1", &cell.private_network_job("own", 1, "r1", "http=80", "80"));
    let [web, own] = ["web", "own"].map(|job| cell.wait_running("h1", job, 1, &h1)[&0].clone());
    let seen_by = |host: &str| [&web, &own].map(|task| answers(&cell, host, task));
    let wait = |what: &str, wanted: [bool; 2]| {
        cell.wait(what, || Some(seen_by("h2")).filter(|seen| *seen == wanted).ok_or("it is not so".into()))
    };
    cell.add_host("h2").unwrap();
    assert_eq!((seen_by("h1"), seen_by("h2")), ([true; 2], [false; 2]));

    cell.covey("h1", &["set", "own", "public=true"]).unwrap();
    wait("the public job answers a stranger", [false, true]);
    assert!(cell.covey("h1", &["jobs"]).unwrap().contains("service, public"));
    cell.kill_agent("h1").unwrap();
    assert_eq!(seen_by("h2"), [false, true], "without the agent");
    cell.start_agent("h1").unwrap();
    cell.wait_settled("h1", &h1);
    cell.covey("h1", &["set", "own", "public=false"]).unwrap();
    wait("it is closed again", [false; 2]);
    assert_eq!(cell.wait_running("h1", "own", 1, &h1)[&0], own, "no restart");

    cell.start_and_join("h2", "h1", &cell.create_token("h1", 1).unwrap()).unwrap();
    wait("both answer the new node", [true; 2]);
    cell.kill_agent("h2").unwrap();
    cell.covey("h1", &["node", "rm", "h2", "--force"]).unwrap();
    wait("both refuse the removed node", [false; 2]);
}
