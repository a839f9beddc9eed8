//! Virtual machines with a stock kernel. They lose their page cache in a power cut, and their root has
//! `CAP_SYS_RESOURCE`, which a sandbox may withhold from other lab hosts.

use std::time::Instant;

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{MirrorCell, database::Database};
use crate::scenarios::{fixture::Cell, long::rounds};

/// `PF_MEMALLOC_NOIO` and `PF_LOCAL_THROTTLE`, the process flags that `PR_SET_IO_FLUSHER` sets.
const IO_FLUSHER_FLAGS: u64 = 0x0008_0000 | 0x0010_0000;

/// Stops the emulators first, so that no machine notices the end of another.
fn cut_power(database: &Database, nodes: &[&String]) {
    let pids: Vec<i32> = nodes.iter().flat_map(|node| database.cell.processes(node).unwrap()).collect();
    for pid in pids {
        // The process may have ended.
        let _ = kill(Pid::from_raw(pid), Signal::SIGSTOP);
    }
    nodes.iter().for_each(|node| database.crash(node));
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn no_acknowledged_row_is_lost_in_power_cuts() {
    let database = Database::with_quick_recovery(MirrorCell(Cell::with_vms("mirror-power", 3)));
    let cell = &database.cell;
    for round in 0..rounds(6) {
        let roles = database.settle();
        let (off, survivor) = match round % 6 {
            0 | 2 => (vec![&roles.primary], Some(&roles.secondary)),
            4 => (vec![&roles.secondary], Some(&roles.primary)),
            // The secondary's disk alone must then have every row.
            1 => (vec![&roles.primary, &roles.secondary], Some(&roles.secondary)),
            3 => (vec![&roles.primary, &roles.secondary], None),
            _ => (vec![&roles.primary, &roles.secondary, &roles.third], None),
        };
        println!("round {}: {off:?} lose power, {roles:?}", round + 1);
        cut_power(&database, &off);
        if let Some(survivor) = survivor {
            if off.contains(&survivor) {
                cell.boot(survivor, None).unwrap();
            }
            database.wait_commit(&[survivor], Instant::now());
            database.check_rows();
        }
        cell.power_on_all().unwrap();
        off.into_iter()
            .filter(|node| Some(*node) != survivor)
            .for_each(|node| cell.start_agent(node).unwrap());
    }
    database.finish();
}

fn assert_io_flusher(cell: &MirrorCell, node: &str, pid: i32) {
    // A thread may end before it is read.
    let threads =
        cell.run_script(node, &format!("cat /proc/{pid}/stat; cat /proc/{pid}/task/*/stat || true"));
    for stat in threads.lines() {
        let flags: u64 = stat.rsplit_once(") ").unwrap().1.split(' ').nth(6).unwrap().parse().unwrap();
        assert_eq!(flags & IO_FLUSHER_FLAGS, IO_FLUSHER_FLAGS, "no I/O flusher on {node}: {stat}");
    }
}

#[testing::needs(root, tools)]
#[ignore = "slow: run by make long"]
#[test]
fn a_volume_grows_while_mounted_and_takes_200_mib_from_a_task_with_32_mib() {
    let cell = MirrorCell(Cell::with_vms("mirror-grow", 3));
    let roles = cell.start_notes();
    for node in [&roles.primary, &roles.secondary] {
        assert_io_flusher(&cell, node, cell.mirror_pid(node));
        assert_io_flusher(&cell, node, cell.mesh_worker_pid(node));
    }

    let before = cell.wait_task_on(&roles.primary);
    cell.run("h1", &cell.notes_job(", copies = 2, size = '288MiB'"));
    cell.wait("the file system has grown", || {
        let script = format!("df -m --output=avail {} | tail -n 1", cell.mount_point(&roles.primary));
        let free = cell.run_script(&roles.primary, &script);
        if (210..288).contains(&free.trim().parse::<u32>().unwrap()) { Ok(()) } else { Err(free) }
    });
    assert_eq!(cell.wait_task_on(&roles.primary), before, "the task keeps running");

    cell.wait_in_sync();
    let begun = Instant::now();
    cell.in_task(&roles.primary, "/busybox dd if=/dev/zero of=/data/large bs=1M count=200 conv=fsync")
        .unwrap();
    println!("200 MiB took {:.1?}", begun.elapsed());
    let roles = cell.wait_in_sync();
    cell.verify();
    cell.crash(&roles.primary).unwrap();
    assert_eq!(cell.notes_on(&roles.secondary), "first");
    let size = cell.in_task(&roles.secondary, "/busybox stat -c %s /data/large").unwrap();
    assert_eq!(size.trim(), (200 << 20).to_string());
}
