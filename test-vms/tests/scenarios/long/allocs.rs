//! The alloc of examples/sidecar is moved by drains. Its two tasks are never on different hosts, and share a volume that starts empty.

use std::fs;

use super::rounds;
use crate::scenarios::fixture::Cell;

const FILES: [(&str, &str); 3] = [
    ("slots.toml", include_str!("../../../../examples/sidecar/slots.toml")),
    ("web.toml", include_str!("../../../../examples/sidecar/web.toml")),
    ("shipper.toml", include_str!("../../../../examples/sidecar/shipper.toml")),
];

#[test]
#[ignore = "slow: run by make long"]
fn drains_move_both_tasks_of_an_alloc_and_give_them_a_new_volume() {
    let cell = Cell::new("long-allocs", 3);
    for (name, text) in FILES {
        cell.run("h1", &cell.file(name, text));
    }
    let (mut host, _) = running(&cell, "web", "");
    for round in 0..rounds(30) {
        cell.covey("h1", &["drain", &host]).unwrap();
        let (next, web) = running(&cell, "web", &host);
        let has_left = !cell.running_containers().values().flatten().any(|at| *at == host);
        assert!(has_left, "web runs on {next} while a task of its alloc is still on {host}");
        let (_, shipper) = running(&cell, "shipper", &host);
        let hosts: Vec<String> = cell.running_containers().into_values().flatten().collect();
        assert_eq!(hosts, [next.clone(), next.clone()]);

        // The file is written on the node's disk, because in the container only the user of the image could write it.
        for dir in volumes(&cell, &next) {
            // This fails for a volume of an earlier visit that is just being deleted.
            let _ = fs::write(dir.path().join(format!("logs/{round}")), "");
        }
        for pid in [web, shipper] {
            assert_eq!(files(pid), [round.to_string()]);
        }
        cell.covey("h1", &["undrain", &host]).unwrap();
        host = next;
    }
    cell.wait("the old volumes are deleted", || {
        match cell.others(&[]).iter().flat_map(|host| volumes(&cell, host)).count() {
            1 => Ok(()),
            left => Err(format!("there are {left}")),
        }
    });
}

/// Waits until the task of a job is ready on another host than this one. Returns its host and pid.
fn running(cell: &Cell, job: &str, not_on: &str) -> (String, u64) {
    cell.wait(&format!("{job} is ready on another host"), || {
        let tasks = cell.task_rows(job)?;
        let task = tasks.first().filter(|task| task["ready"] == true && task["node"] != not_on);
        task.and_then(|task| Some((task["node"].as_str()?.to_owned(), task["pid"].as_u64()?)))
            .ok_or(format!("{tasks:?}"))
    })
}

fn volumes(cell: &Cell, host: &str) -> Vec<fs::DirEntry> {
    // The disk of a host is mounted only in its own namespace.
    let agent = cell.agent_pid(host).ok().flatten().unwrap_or_default();
    fs::read_dir(format!("/proc/{agent}/root{}/data/anonymous", cell.dir(host).display()))
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

/// The names that a container sees in the shared volume.
fn files(pid: u64) -> Vec<String> {
    let entries = fs::read_dir(format!("/proc/{pid}/root/logs")).unwrap();
    entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}
