//! An interrupted demo removes its lab. (`make demo` itself checks each of its steps.)

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_vms::{binary, lab};

fn demo() -> Child {
    Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/demo/three-nodes"))
        .env("COVEY", binary::covey().unwrap())
        .env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::inherit())
        .spawn()
        .unwrap()
}

/// The files, processes and mounts of a demo's lab.
fn leftovers(demo: &Child) -> Vec<String> {
    let name = format!("demo-{}", demo.id());
    let mut found = Vec::new();
    found.extend(lab::directory(&name).exists().then(|| name.clone()));
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let of = |file| fs::read_to_string(entry.path().join(file)).unwrap_or_default();
        let dead = of("status").contains("State:\tZ");
        let there = !dead && of("cgroup").contains(&format!("/{name}/"));
        found.extend(there.then(|| format!("process {}", of("cmdline"))));
    }
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    found.extend(mounts.lines().filter(|line| line.contains(&format!("/{name}/"))).map(str::to_owned));
    found
}

#[testing::needs(root, tools)]
#[test]
fn an_interrupted_demo_cleans_up() {
    let mut demo = demo();
    let mut stdout_lines = BufReader::new(demo.stdout.take().unwrap()).lines();
    // The hosts and their agents exist, and the cell is forming.
    stdout_lines.by_ref().map(Result::unwrap).find(|line| line.starts_with("3 hosts in")).unwrap();
    assert_ne!(leftovers(&demo), [""; 0]);
    kill(Pid::from_raw(demo.id().try_into().unwrap()), Signal::SIGINT).unwrap();
    // Reads the remaining output, so that the demo does not block on a full pipe.
    stdout_lines.map(Result::unwrap).for_each(drop);
    assert_eq!(demo.wait().unwrap().code(), Some(130));
    assert_eq!(leftovers(&demo), [""; 0]);
}
