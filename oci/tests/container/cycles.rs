//! Repeated starts and stops must not leak anything.

use std::collections::BTreeSet;

use oci::container;

use crate::container::world::{World, read};
use crate::mounts;

/// Everything that could leak: mounts, cgroups, processes, descriptors, files.
fn snapshot(world: &World) -> (String, Vec<String>, BTreeSet<String>, usize, Vec<String>) {
    let mounts = mounts::without_other_tests("self", world.dir.path()).join("\n");
    let runs = world.tree.list().into_iter().map(|(_, run)| run).collect();
    // Descriptors of this process and of the fork server.
    let me = std::process::id().to_string();
    let of = |parents: &BTreeSet<String>| -> BTreeSet<String> {
        let stats = std::fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| {
            let stat = read(entry.path().join("stat"));
            let rest = stat.get(stat.rfind(')')? + 2..)?;
            parents
                .contains(rest.split(' ').nth(1)?)
                .then(|| entry.file_name().to_string_lossy().into_owned())
        });
        stats.collect()
    };
    let mut children = of(&BTreeSet::from([me]));
    children.extend(of(&children));
    let fds = std::fs::read_dir("/proc/self/fd").unwrap().count();
    let files = std::fs::read_dir(world.dir.path()).unwrap().flatten();
    let files = files.map(|e| e.file_name().to_string_lossy().into_owned()).collect();
    (mounts, runs, children, fds, files)
}

/// A new fork server has a child for a moment, which compiles the seccomp filter. It is gone when a container has run.
fn world_at_rest() -> World {
    let world = World::new();
    let running = world.run("first", "true").start();
    running.wait();
    container::remove(&running.bundle).unwrap();
    world
}

#[testing::needs(root, tools)]
#[test]
fn two_hundred_cycles_leave_nothing() {
    let world = world_at_rest();
    let before = snapshot(&world);
    for i in 0..200 {
        let name = format!("cycle-{i}");
        let run = world.run(&name, "echo here; sleep 1000 & [ $$ = 1 ]");
        if i % 4 == 3 {
            let mut run = run;
            run.input.args = vec!["/nope".into()];
            run.fail();
            continue;
        }
        let running = run.start();
        if i % 4 == 2 {
            container::signal(&running.state().shim, libc::SIGKILL).unwrap();
            running.gone();
        } else {
            assert_eq!(running.wait().code, Some(0));
            assert_eq!(running.output(), "here\n");
        }
        container::remove(&running.bundle).unwrap();
    }
    assert_eq!(snapshot(&world), before);
}

#[testing::needs(root, tools)]
#[test]
fn many_at_once() {
    let world = world_at_rest();
    let before = snapshot(&world);
    std::thread::scope(|scope| {
        for thread in 0..8 {
            let world = &world;
            scope.spawn(move || {
                for i in 0..5 {
                    let running = world.run(&format!("at-once-{thread}-{i}"), "echo here").start();
                    assert_eq!(running.wait().code, Some(0));
                    assert_eq!(running.output(), "here\n");
                    container::remove(&running.bundle).unwrap();
                }
            });
        }
    });
    assert_eq!(snapshot(&world), before);
}
