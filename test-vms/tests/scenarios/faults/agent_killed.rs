use std::io::{BufRead as _, BufReader, Write as _};
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use crate::scenarios::fixture::Cell;

/// The agent of one node is killed and restarted: its containers keep running.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn containers_survive_their_agent() {
    let cell = Cell::new("agent-killed", 3);
    // In an emulated machine an agent needs longer to start than the default allows.
    cell.covey("h1", &["cell", "set", "lost-after=60s"]).unwrap();
    let all = cell.hosts().unwrap();
    let web = cell.web_job("web", 6);
    cell.run("h1", &web);
    let before = cell.wait_running("h1", "web", 6, &all);
    let placer = cell.placer("h1");
    let victim = &cell.others(&[&placer])[0];
    let pids = cell.containers(victim);
    assert!(!pids.is_empty());

    cell.kill_agent(victim).unwrap();
    assert_eq!(cell.containers(victim), pids);
    for task in before.values().filter(|task| task.node == *victim) {
        assert!(cell.http_get(task, "/healthz").contains("200 OK"), "the task answers without its agent");
    }

    cell.start_agent(victim).unwrap();
    // Same containers and generations, no restarts or moves: the agent was back before the placer considered the node
    // dead.
    assert_eq!(cell.wait_running(victim, "web", 6, &all), before);
    assert_eq!(cell.containers(victim), pids);
    cell.wait_containers(&placer, "web", 6);
}

/// All agents are killed. No task is affected, and a connection opened beforehand still gets a response.
/// `OUTAGE=300` keeps the agents down for 300 seconds.
#[testing::needs(root, tools)]
#[test]
fn containers_and_their_connections_survive_all_agents() {
    let cell = Cell::new("agents-killed", 3);
    cell.covey("h1", &["cell", "set", "lost-after=60s"]).unwrap();
    let all = cell.hosts().unwrap();
    cell.run("h1", &cell.web_job("web", 3));
    let before = cell.wait_running("h1", "web", 3, &all);
    let script = r#"exec 3<>"$0"; echo open
        while read; do printf 'GET /healthz HTTP/1.1\r\nHost: web\r\n\r\n' >&3; until [[ $line == HTTP* ]]; do read line <&3 || exit; done
        echo $line; line=; done"#;
    let mut client = cell.exec(&before[&0].node, "/bin/bash").unwrap();
    client.args(["-c", script, &before[&0].bash_socket()]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut client = client.spawn().unwrap();
    let mut requests = client.stdin.take().unwrap();
    let mut answers = BufReader::new(client.stdout.take().unwrap()).lines();
    assert_eq!(answers.next().unwrap().unwrap(), "open");
    let mut ask =
        || assert!(writeln!(requests).is_ok() && answers.next().unwrap().unwrap().contains("200 OK"));

    all.iter().for_each(|host| cell.kill_agent(host).unwrap());
    for _ in 0..std::env::var("OUTAGE").map_or(1, |seconds| seconds.parse().unwrap()) {
        ask();
        sleep(Duration::from_secs(1));
    }
    all.iter().for_each(|host| cell.start_agent(host).unwrap());
    cell.wait_settled("h1", &all);
    assert_eq!(cell.wait_running("h1", "web", 3, &all), before);
    ask();
    drop(requests);
    client.wait().unwrap();
}
