use crate::fixture::Cell;

/// The agent of one node is killed and restarted: its containers keep running.
#[test]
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
