use crate::scenarios::fixture::Cell;

/// The voters lose power one after another, each after the previous one has been replaced. The cell works without
/// manual steps down to two nodes. When the others return, each task runs once.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn voters_can_fail_one_after_another() {
    let cell = Cell::new("voters-crashed", 5);
    let web = cell.web_job("web", 2);
    cell.run("h1", &web);
    let mut rest = cell.hosts().unwrap();
    while rest.len() > 2 {
        // Crash the placer, which is the hardest case.
        let victim = cell.placer(&rest[0]);
        cell.crash(&victim).unwrap();
        rest.retain(|host| *host != victim);
        cell.wait_settled(&rest[0], &rest);
        // The existing job continues, and new jobs are accepted.
        cell.wait_running(&rest[0], "web", 2, &rest);
        let next = cell.web_job(&format!("with-{}", rest.len()), 1);
        cell.run(&rest[1], &next);
    }

    for host in cell.others(&[&rest[0], &rest[1]]) {
        cell.boot(&host, None).unwrap();
    }
    let all = cell.hosts().unwrap();
    cell.wait_settled(&rest[0], &all);
    cell.wait("two tasks of `web` run, and one of each later job", || {
        let running: usize = all.iter().map(|host| cell.containers(host).len()).sum();
        if running == 5 { Ok(()) } else { Err(format!("{running} containers")) }
    });
    cell.wait_running(&rest[0], "web", 2, &all);
}
