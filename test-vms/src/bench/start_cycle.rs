//! Start, exit and removal of one container, without the agent: the cost of the runtime itself.

use std::thread::sleep;
use std::time::Duration;

use test_vms::{Result, scratch};

use crate::peers::{ContainerStarter, available};
use crate::report::{Series, show_ratio};

const IDLE_TIME: Duration = Duration::from_millis(100);
/// Goals for wall time and CPU time, relative to crun.
const MAX_RATIO_BACK_TO_BACK: f64 = 0.9;
const MAX_RATIO_AFTER_IDLE: f64 = 0.6;
const MAX_CPU_RATIO: f64 = 1.0;
/// ext4 without a journal checks every inode that was deleted in the last 35 seconds when it creates a file. Earlier
/// deletions must not slow the creation of bundles down.
const SETTLE_TIME: Duration = Duration::from_secs(40);
/// Cycles that are not measured.
const WARM_UP: usize = 5;

pub(crate) fn run(count: usize) -> Result<bool> {
    let scratch = scratch()?;
    let mut starters = vec![ContainerStarter::covey(scratch.path())?];
    for program in ["crun", "runc"] {
        starters.extend(available(program, ContainerStarter::peer(program, scratch.path())));
    }
    println!(
        "  (/bin/true, limits, a network namespace, no user namespace, no seccomp filter; peers: `run`)"
    );
    sleep(SETTLE_TIME);
    let mut met = true;
    for (when, gap, goal) in [
        ("back to back", Duration::ZERO, MAX_RATIO_BACK_TO_BACK),
        ("after 100 ms idle", IDLE_TIME, MAX_RATIO_AFTER_IDLE),
    ] {
        let named = |what: &str| {
            starters.iter().map(|s| Series::new(format!("{}{what}", s.name))).collect::<Vec<_>>()
        };
        let (mut wall, mut cpu) = (named(""), named(", CPU"));
        for round in 0..WARM_UP + count {
            // Alternating order: cleanup in the kernel after one container slows the next one down.
            let order = (0..starters.len()).map(|n| if round % 2 == 0 { n } else { starters.len() - 1 - n });
            for index in order.collect::<Vec<_>>() {
                sleep(gap);
                let (took, used) = starters[index].cycle()?;
                if round >= WARM_UP {
                    wall[index].push(took);
                    cpu[index].push(used);
                }
            }
        }
        println!("  {when}:");
        met &= show_ratio(&wall, goal) & show_ratio(&cpu, MAX_CPU_RATIO);
    }
    Ok(met)
}
