//! The alloc of examples/sidecar is moved by drains. Its two tasks are never on different hosts, and share a volume that starts empty.

use std::fs;
use std::time::Instant;

use test_vms::{Error, Result};

use super::{Cell, wait};
use crate::report::{Series, millis, show_check};

const FILES: [(&str, &str); 3] = [
    ("slots.toml", include_str!("../../../../examples/sidecar/slots.toml")),
    ("web.toml", include_str!("../../../../examples/sidecar/web.toml")),
    ("shipper.toml", include_str!("../../../../examples/sidecar/shipper.toml")),
];

pub(crate) fn run(count: usize) -> Result<bool> {
    let cell = Cell::up_with_hosts(3)?;
    for (name, text) in FILES {
        cell.submit("h1", name, text, &["--wait"])?;
    }
    let (mut host, _) = running(&cell, "web", "")?;
    let (mut together, mut shared, mut times) = (0, 0, Series::default());
    for round in 0..count {
        let begun = Instant::now();
        cell.covey("h1", &["drain", &host])?;
        let (next, web) = running(&cell, "web", &host)?;
        let has_left = !cell.running_containers()?.values().flatten().any(|at| *at == host);
        let (_, shipper) = running(&cell, "shipper", &host)?;
        times.push(begun.elapsed());
        together += usize::from(has_left && cell.running_containers()?.values().flatten().eq([&next, &next]));

        // Written on the node's disk: in the container only the user of the image could write.
        for dir in volumes(&cell, &next) {
            // One from an earlier visit may just be being deleted.
            let _ = fs::write(dir.path().join(format!("logs/{round}")), "");
        }
        shared += usize::from([files(web)?, files(shipper)?] == [[round.to_string()], [round.to_string()]]);
        cell.covey("h1", &["undrain", &host])?;
        host = next;
    }
    wait("the old volumes are deleted", || {
        match cell.hosts.iter().flat_map(|host| volumes(&cell, host)).count() {
            1 => Ok(()),
            left => Err(format!("there are {left}")),
        }
    })?;
    println!("  drain to both ready: median {}, worst {}", millis(times.median()), millis(times.worst()));
    let all = |what, times: usize| show_check(what, times == count, &format!("{times} of {count}"));
    Ok(all("both tasks moved together", together) & all("the volume was empty, then shared", shared))
}

/// Waits until the task of a job is ready on another host than this one. Returns its host and pid.
fn running(cell: &Cell, job: &str, not_on: &str) -> Result<(String, u64)> {
    wait(&format!("{job} is ready on another host"), || {
        let tasks = cell.tasks("h1", job)?;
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
fn files(pid: u64) -> Result<Vec<String>> {
    let path = std::path::PathBuf::from(format!("/proc/{pid}/root/logs"));
    let entries = fs::read_dir(&path).map_err(Error::file("list", &path))?;
    Ok(entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}
