use std::fs;

use crate::scenarios::fixture::Cell;

/// Makes the agents treat four nodes as a large cell, and log how they handle standby reports.
const ENVIRONMENT: &str = "COVEY_TEST_LARGE_CELL=4\nCOVEY_LOG=info,openraft=off,agent_member::cell::standby=debug,agent_member::cell::session=debug\n";

/// The next placer restores full reports from standby reports (PROTOCOL standby-reports). It leaves the tasks
/// where they are, also those that are newer than a standby report.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_new_placer_gets_only_the_differences_to_standby_reports() {
    let cell = Cell::new("standby-reports", 4);
    let all = cell.hosts().unwrap();
    for host in &all {
        fs::write(cell.dir(host).join("agent.env"), ENVIRONMENT).unwrap();
        cell.kill_agent(host).unwrap();
    }
    all.iter().for_each(|host| cell.start_agent(host).unwrap());
    all.iter().for_each(|host| cell.wait_settled(host, &all));
    cell.run("h2", &cell.web_job("web", 8));
    let web = cell.wait_running("h2", "web", 8, &all);

    let logged = |host: &str, text: &str| {
        let log = fs::read_to_string(cell.dir(host).join("agent.log")).unwrap();
        log.lines().filter(|line| line.contains(text)).count()
    };
    cell.wait("two voters have the reports of all other nodes", || {
        let voters = all.iter().filter(|host| logged(host, "keeps standby reports of 3 nodes") > 0).count();
        if voters >= 2 { Ok(()) } else { Err(format!("{voters} voters have them")) }
    });
    cell.run("h2", &cell.web_job("late", 4));
    let late = cell.wait_running("h2", "late", 4, &all);

    let placer = cell.placer("h2");
    let rest = cell.others(&[&placer]);
    cell.crash(&placer).unwrap();
    for (job, count, before) in [("web", 8, &web), ("late", 4, &late)] {
        let after = cell.wait_running(&rest[1], job, count, &rest);
        for (index, was) in before.iter().filter(|(_, task)| task.node != placer) {
            assert_eq!(after[index], *was, "tasks on other nodes are not affected");
        }
    }
    let differences: usize = all.iter().map(|host| logged(host, "has sent the difference")).sum();
    assert!(differences > 0, "the new placer got only full reports");
}
