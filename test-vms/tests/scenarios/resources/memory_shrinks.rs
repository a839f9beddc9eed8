use std::fs;

use crate::scenarios::fixture::{Cell, names};

const MIB: u64 = 1 << 20;
/// What the smaller host has left. It is below the 27 MiB at which the node evicts, but enough for the test's own
/// commands, so that the kernel kills nothing before the node has noticed the new limit.
const LEFT: u64 = 22 * MIB;

/// The memory limit of a host is lowered while it runs. The node reports its new capacity, and evicts the free task
/// before others run short.
#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn a_shrinking_host_evicts_the_free_band() {
    let cell = Cell::with_memory("shrinks", 1, 512 * MIB);
    for (name, band, memory) in [("web", "production", 128), ("rest", "free", 220)] {
        let keys = format!("cpu = \"50m\"\nmemory = \"{memory}MiB\"");
        cell.run("h1", &cell.band_job(name, band, &keys));
    }
    let [web, rest] =
        ["web", "rest"].map(|name| cell.wait_listening("h1", name, 1, &names(&["h1"]))[&0].clone());
    assert!(cell.http_get(&web, "/alloc?mib=110").contains("110 MiB kept"));
    assert!(cell.http_get(&rest, "/alloc?mib=200").contains("200 MiB kept"));

    let gave_way = || -> test_vms::Result<bool> {
        let events = cell.json("h1", &["events", "--job", "rest"])?;
        Ok(events["items"].as_array().unwrap().iter().any(|event| event["kind"] == "evicted"))
    };
    cell.wait("the memory usage is measured", || {
        let task = cell.json("h1", &["task", "rest/0"]).map_err(|why| why.to_string())?;
        let used = task["usage"]["memory_bytes"].as_u64().unwrap_or_default();
        if used >= 200 * MIB { Ok(()) } else { Err(used.to_string()) }
    });
    assert!(!gave_way().unwrap(), "there is enough for both");

    let of_host = format!("covey-lab/{}/h1", cell.name());
    let smaller = anonymous_bytes(&of_host).next_multiple_of(MIB) + LEFT;
    let files = [
        format!("/sys/fs/cgroup/memory/{of_host}/memory.limit_in_bytes"),
        format!("/sys/fs/cgroup/{of_host}/memory.max"),
    ];
    assert!(files.iter().any(|file| fs::write(file, smaller.to_string()).is_ok()), "{files:?}");
    cell.wait("the node reports its new capacity", || {
        let nodes = cell.nodes("h1").map_err(|why| why.to_string())?;
        let reported = &nodes[0]["capacity"]["memory_bytes"];
        if *reported == smaller { Ok(()) } else { Err(reported.to_string()) }
    });
    cell.wait("the free task is evicted", || match gave_way()? {
        true => Ok(()),
        false => Err("it has not been evicted".to_owned()),
    });
    assert_eq!(cell.wait_running("h1", "web", 1, &names(&["h1"]))[&0], web);
}

/// The anonymous memory of a cgroup and its descendants, with either version of cgroups.
fn anonymous_bytes(cgroup: &str) -> u64 {
    let read = |root: &str, key: &str| {
        let stat = fs::read_to_string(format!("{root}/{cgroup}/memory.stat")).ok()?;
        stat.lines().find_map(|line| line.strip_prefix(key))?.parse().ok()
    };
    read("/sys/fs/cgroup/memory", "total_rss ").or_else(|| read("/sys/fs/cgroup", "anon ")).unwrap()
}
