//! An interrupted benchmark run removes everything that it has created. Needs root and a built covey.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Far longer than any operation here takes.
const TIMEOUT: Duration = Duration::from_secs(60);

fn wait_for<T>(what: &str, look: impl Fn() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(there) = look() {
            return there;
        }
        assert!(began.elapsed() < TIMEOUT, "{what}");
        sleep(Duration::from_millis(20));
    }
}

/// The directory of the only node in a temporary directory.
fn node(temp: &Path) -> Option<PathBuf> {
    let inside = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut dirs = inside(temp.to_owned()).flat_map(inside);
    dirs.find(|dir| dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with("covey-node-")))
}

/// The cgroups whose path contains a name, and the processes in them.
fn traces(name: &str) -> Vec<String> {
    let hierarchies = fs::read_dir("/sys/fs/cgroup").unwrap().flatten();
    let cgroups = hierarchies.map(|hierarchy| hierarchy.path().join(name)).filter(|path| path.exists());
    let mut found: Vec<String> = cgroups.map(|path| path.display().to_string()).collect();
    for process in fs::read_dir("/proc").unwrap().flatten() {
        let read = |file: &str| fs::read_to_string(process.path().join(file)).unwrap_or_default();
        // A zombie may be reaped between two reads.
        let is_alive = |status: String| !status.is_empty() && !status.contains("State:\tZ");
        if read("cgroup").contains(name) && is_alive(read("status")) {
            found.push(read("comm"));
        }
    }
    found
}

#[testing::needs(root, tools)]
#[test]
#[ignore = "slow: run by make long"]
fn an_interrupted_benchmark_leaves_nothing_behind() {
    for signal in [Signal::SIGTERM, Signal::SIGINT] {
        let temp = tempfile::tempdir().unwrap();
        let mut bench = Command::new(env!("CARGO_BIN_EXE_covey-bench"))
            .args(["idle", "--count", "5"])
            .env("TMPDIR", temp.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let node = wait_for("a node", || node(temp.path()));
        let name = node.file_name().unwrap().to_string_lossy().into_owned();
        let identity = wait_for("an identity", || fs::read_to_string(node.join("data/identity.json")).ok());
        let id = identity.split("\"node\":").nth(1).unwrap().split('"').nth(1).unwrap().to_owned();
        wait_for("containers", || {
            (traces(&name).iter().filter(|what| *what == "hello\n").count() > 5).then_some(())
        });
        kill(Pid::from_raw(bench.id().cast_signed()), signal).unwrap();
        let ended = bench.wait().unwrap();
        assert_eq!(ended.code(), Some(128 + signal as i32), "{ended}");
        assert_eq!(traces(&name), Vec::<String>::new());
        let tables = Command::new("nft").args(["list", "tables"]).output().unwrap();
        assert!(!String::from_utf8_lossy(&tables.stdout).contains(&id), "{tables:?}");
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 0, "{temp:?}");
    }
}
