use serde_json::Value;

use crate::scenarios::fixture::{Cell, names};

const MIB: u64 = 1 << 20;

/// Antagonists only harm themselves: a fork bomb stays within its process limit, and memory in a tmpfs counts as the
/// task's.
#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn antagonists_stay_within_their_limits() {
    let cell = Cell::with_memory("unkind", 1, 1024 * MIB);
    for (name, band) in [("web", "production"), ("bomb", "batch"), ("hider", "free")] {
        let keys = r#"cpu = "200m"
memory = "128MiB"
pids = 64
volumes = [{ tmpfs = "64MiB", path = "/scratch" }]"#;
        cell.run("h1", &cell.band_job(name, band, keys));
    }
    let [web, bomb, hider] =
        ["web", "bomb", "hider"].map(|name| cell.wait_listening("h1", name, 1, &names(&["h1"]))[&0].clone());

    cell.http_get(&bomb, "/fork");
    let forks = || {
        let lines = cell.command_lines("h1").unwrap();
        lines.iter().filter(|(_, line)| line.ends_with(b"--fork-for-ever\0")).count()
    };
    cell.wait("the fork bomb has reached its process limit", || {
        if forks() > 40 { Ok(()) } else { Err(forks().to_string()) }
    });
    assert!(cell.http_get(&web, "/healthz").contains("200 OK"));
    assert!(forks() < 64);

    let used = || -> test_vms::Result<u64> {
        let task: Value = cell.json("h1", &["task", "hider/0"])?;
        Ok(task["usage"]["memory_bytes"].as_u64().unwrap_or_default())
    };
    assert!(cell.http_get(&hider, "/hide?mib=40&at=/scratch").contains("40 MiB hidden"));
    cell.wait("memory in a tmpfs counts as the task's", || match used()? {
        used if used >= 40 * MIB => Ok(()),
        used => Err(format!("{used} bytes")),
    });
    // Page cache beyond the task's limit is reclaimed; the task survives.
    assert!(cell.http_get(&hider, "/hide?mib=200&at=/").contains("200 MiB hidden"));
    for (name, was) in [("web", &web), ("bomb", &bomb), ("hider", &hider)] {
        assert_eq!(&cell.wait_running("h1", name, 1, &names(&["h1"]))[&0], was, "{name} still runs");
    }
    cell.covey("h1", &["stop", "bomb"]).unwrap();
    cell.wait("the fork bomb has ended", || if forks() == 0 { Ok(()) } else { Err(forks().to_string()) });
}
