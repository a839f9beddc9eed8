use std::{fs, path::PathBuf};

use crate::scenarios::fixture::{Cell, Task};

/// The jobs of examples/sidecar share a node, a CPU quota and a volume, and move together.
#[testing::needs(root, tools)]
#[test]
fn tasks_of_an_alloc_stay_together() {
    let cell = Cell::new("allocs", 2);
    let all = cell.hosts().unwrap();
    let slots = cell.file("slots.toml", include_str!("../../../../examples/sidecar/slots.toml"));
    let web = cell.file("web.toml", include_str!("../../../../examples/sidecar/web.toml"));
    let shipper = cell.file("shipper.toml", include_str!("../../../../examples/sidecar/shipper.toml"));
    cell.covey("h1", &["run", &shipper, &slots, &web, "--wait"]).unwrap();
    let both = |on: &[String]| ["web", "shipper"].map(|job| cell.wait_running("h1", job, 1, on)[&0].clone());
    let [web, shipper] = both(&all);
    let home = &web.node;
    let group = cpu_cgroup(&web).parent().unwrap().to_path_buf();
    assert_eq!(cpu_cgroup(&shipper).parent().unwrap(), group);
    assert_eq!([quota(group.clone()), quota(cpu_cgroup(&web))], [Some(30_000), None]);
    let volumes = cell.dir(home).join("data/anonymous");
    cell.run_script(home, &format!("cd {}/*/logs; echo one > line", volumes.display()));
    assert!(has_line(&web) && has_line(&shipper));

    // The alloc and its volume survive a crash of the agent, the end of a task, and a new size.
    cell.kill_agent(home).unwrap();
    cell.start_agent(home).unwrap();
    cell.wait_settled("h1", &all);
    cell.covey("h1", &["restart", "web"]).unwrap();
    cell.wait_tasks("h1", "web", "another run", |tasks| tasks[0].pid != web.pid && has_line(&tasks[0]));
    cell.covey("h1", &["set", "slots", "task.cpu=400m"]).unwrap();
    cell.wait("the new quota", || quota(group.clone()).filter(|us| *us == 40_000).ok_or_else(String::new));
    assert_eq!(both(&all)[1].pid, shipper.pid);

    cell.covey("h1", &["drain", home]).unwrap();
    assert!(!both(&cell.others(&[home])).iter().any(has_line));
    assert!(!group.exists());
}

fn has_line(task: &Task) -> bool {
    fs::exists(format!("/proc/{}/root/logs/line", task.pid)).unwrap_or(false)
}

fn cpu_cgroup(task: &Task) -> PathBuf {
    let text = fs::read_to_string(format!("/proc/{}/cgroup", task.pid)).unwrap();
    let of = |controller: &str| {
        let mut lines = text.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        lines.find(|(names, _)| names.split(',').any(|name| name == controller))
    };
    let (names, path) = of("cpu").or_else(|| of("")).unwrap();
    format!("/sys/fs/cgroup/{names}{path}").into()
}

/// Returns the cgroup's CPU quota in microseconds per 100 ms, or `None` if it has no quota.
fn quota(cgroup: PathBuf) -> Option<u64> {
    let text = fs::read_to_string(cgroup.join("cpu.max"))
        .or_else(|_| fs::read_to_string(cgroup.join("cpu.cfs_quota_us")));
    text.unwrap().split_whitespace().next()?.parse().ok()
}
