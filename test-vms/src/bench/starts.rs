//! Starts of many long-running containers, two at a time, and the memory of their shims.

use test_vms::{Result, scratch};

use crate::peers::ContainerStarter;
use crate::report::{show_at_least, show_at_most};

const MIN_PER_SECOND: f64 = 180.0;
/// Maximum memory (PSS) of a waiting shim.
const MAX_SHIM_MIB: f64 = 0.05;

pub(crate) fn run(count: usize) -> Result<bool> {
    let scratch = scratch()?;
    let mut covey = ContainerStarter::covey(scratch.path())?;
    let mut crun = ContainerStarter::peer("crun", scratch.path());
    let (mut ours, mut theirs) = (0f64, 0f64);
    for _ in 0..3 {
        let a_second = |took: std::time::Duration| count as f64 / took.as_secs_f64();
        ours = ours.max(a_second(covey.starts(count)?.0));
        if let Ok(crun) = &mut crun {
            theirs = theirs.max(a_second(crun.starts(count)?.0));
        }
    }
    println!("  (best of three alternating runs)");
    match &crun {
        Ok(crun) => println!("  {:28} {theirs:>7.1} a second", crun.name),
        Err(why) => println!("  crun: not measured here ({why})"),
    }
    Ok(show_at_least("covey", ours, MIN_PER_SECOND, "a second"))
}

pub(crate) fn memory(count: usize) -> Result<bool> {
    let scratch = scratch()?;
    let (_, pss, tables) = ContainerStarter::covey(scratch.path())?.starts(count)?;
    let each = |kib: u64| kib as f64 / 1024.0 / count as f64;
    println!("  {:28} {:>7.3} MiB", "page tables of each", each(tables));
    Ok(show_at_most("PSS of each", each(pss), MAX_SHIM_MIB, "MiB"))
}
