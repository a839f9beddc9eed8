//! Limits that the kernel enforces, and usage that it reports.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use oci::bundle::ExitRecord;
use oci::bundle::terminals::{EndedTerminals, RunTerminals};
use oci::cgroup::{Band, Limits, OutOfMemory, Placement, UNIFIED};
use oci::container;

use crate::container::world::{Running, World, read};

/// The kernel gives an idle cgroup this weight, on the scale of cgroup v1.
const IDLE_SHARES: u64 = 3;

/// The directory that contains the placement's band, in the hierarchy that has this controller.
fn tree_of<'a>(placement: &'a Placement, controller: &str) -> &'a Path {
    placement.trees.get(controller).unwrap_or_else(|| &placement.trees[UNIFIED])
}

/// Chooses the file name or value that applies to this machine's version of cgroups.
fn by_version<T>(v1: T, v2: T) -> T {
    if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() { v2 } else { v1 }
}

/// On cgroup v1 the kernel kills the shell's child, and the shell reports that. On cgroup v2 it kills the whole container.
#[track_caller]
fn assert_shell_ran_out_of_memory(end: &ExitRecord) {
    assert_eq!((end.code, end.signal), by_version((Some(137), None), (None, Some(libc::SIGKILL))));
    assert!(end.oom, "{end:?}");
}

#[testing::needs(root, tools)]
#[test]
fn a_memory_hog_is_killed_for_its_limit_and_the_record_says_so() {
    let world = World::new();
    let running = world.program("hog", &["probe", "memory", "1000"]).start();
    let end = running.wait();
    assert_eq!((end.signal, end.oom), (Some(libc::SIGKILL), true));
    // Exceed the memory limit again, this time in the child of a shell.
    let (end, _) = world.run("shell", "probe memory 1000; exit $?").finish();
    assert_shell_ran_out_of_memory(&end);
}

#[testing::needs(root, tools)]
#[test]
fn a_process_can_run_out_of_memory_alone_and_a_later_exit_is_not_blamed_on_that() {
    let world = World::new();
    let mut run = world.run("survivor", "probe memory 1000; probe memory 8; exit 0");
    run.config.limits.oom_kills_one = true;
    let (end, said) = run.finish();
    assert_eq!((end.code, end.oom), (Some(0), false));
    assert!(said.contains("held 8\n"), "{said}");
}

/// With the OOM killer disabled, this `read` would fail with EFAULT or come back short, and nothing would record why.
#[testing::needs(root, tools, cgroup_v1)]
#[test]
fn on_cgroup_v1_a_system_call_does_not_fail_at_the_common_limit() {
    let world = World::new();
    world.tree.preemptible_limit().unwrap().unwrap().set(32 << 20, 32 << 20).unwrap();
    let run = world.program("reader", &["dd", "if=/dev/zero", "of=/dev/null", "bs=48M", "count=1"]);
    let control = read(tree_of(&run.config.cgroup, "memory").join("memory.oom_control"));
    assert!(control.contains("oom_kill_disable 0"), "the reader could hang: {control}");
    let running = run.start();
    let end = running.wait();
    assert_eq!((end.signal, end.oom), (Some(libc::SIGKILL), true));
}

#[testing::needs(root, tools, cgroup_v1)]
#[test]
fn on_cgroup_v1_a_common_limit_below_the_usage_is_set_once_it_fits() {
    let world = World::new();
    let mut limit = world.tree.preemptible_limit().unwrap().unwrap();
    let run =
        world.run("holder", "dd if=/dev/zero bs=20M count=1 | (head -c 1 >/dev/null; echo held; sleep 1000)");
    let file = tree_of(&run.config.cgroup, "memory").join("memory.limit_in_bytes");
    let running = run.start();
    running.wait_for("held");
    limit.set(16 << 20, 16 << 20).unwrap();
    assert_ne!(read(&file), format!("{}\n", 16 << 20));
    container::remove(&running.bundle).unwrap();
    limit.set(16 << 20, 16 << 20).unwrap();
    assert_eq!(read(&file), format!("{}\n", 16 << 20));
}

#[testing::needs(root, tools)]
#[test]
fn cpu_has_a_ceiling_and_a_weight() {
    let world = World::new();
    let mut run = world.program("spin", &["probe", "spin"]);
    run.config.limits.cpu_milli = Some(100);
    let placement = run.config.cgroup.clone();
    let running = run.start();
    let cpu = tree_of(&placement, "cpu").join("batch/spin");
    let quota = cpu.join(by_version("cpu.cfs_quota_us", "cpu.max"));
    assert_eq!(read(&quota), by_version("10000\n", "10000 100000\n"));
    assert_eq!(read(cpu.join(by_version("cpu.shares", "cpu.weight"))), by_version("102\n", "10\n"));
    let start = std::time::Instant::now();
    while placement.counters().throttled_us < Some(200_000) {
        assert!(start.elapsed().as_secs() < 60, "never held back");
        std::thread::yield_now();
    }
    let used_us = placement.cpu_us().unwrap();
    let most = start.elapsed().as_micros() as u64 / 10 + 300_000;
    assert!(used_us > 0 && used_us < most, "{used_us}");

    // The limit of a running container is changed.
    placement
        .apply(&Limits { cpu_milli: Some(500), memory_bytes: Some(128 << 20), ..Limits::default() })
        .unwrap();
    assert_eq!(read(&quota), by_version("50000\n", "50000 100000\n"));
    let memory = tree_of(&placement, "memory").join("batch/spin");
    let memory_limit = memory.join(by_version("memory.limit_in_bytes", "memory.max"));
    assert_eq!(read(memory_limit.clone()), format!("{}\n", 128 << 20));
    placement.apply(&Limits { memory_bytes: Some(32 << 20), pids: Some(7), ..Limits::default() }).unwrap();
    assert_eq!(read(&quota), by_version("-1\n", "max 100000\n"));
    assert_eq!(read(memory_limit), format!("{}\n", 32 << 20));
    assert_eq!(read(tree_of(&placement, "pids").join("batch/spin/pids.max")), "7\n");
    container::remove(&running.bundle).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn a_fork_bomb_stops_at_the_limit() {
    let world = World::new();
    let mut run = world.program("bomb", &["probe", "threads", "1000"]);
    run.config.limits.pids = Some(20);
    assert_eq!(run.finish().1, "made 19\n");
}

#[testing::needs(root, tools)]
#[test]
fn a_container_has_a_limit_of_pseudoterminals() {
    let world = World::new();
    let (_, said) = world.run("terminals", "grep devpts /proc/mounts").finish();
    assert!(said.contains("max=256"), "{said}");

    let mut run = world.run("tenant", "grep devpts /proc/mounts");
    run.confinement.is_tenant = true;
    let (_, said) = run.finish();
    assert!(said.contains("max=32"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn the_terminals_of_an_ended_run_count_until_they_are_closed() {
    let world = World::new();
    let mut run = world.run("kept", "sleep 1000");
    let bundle = run.bundle();
    let terminals = RunTerminals::request(&bundle).unwrap();
    let running = run.start_in(bundle);
    let init = running.state().init.pid;
    let kept = File::open(format!("/proc/{init}/root/dev/pts/ptmx")).unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(init), nix::sys::signal::Signal::SIGKILL).unwrap();
    running.wait();

    let mut ended = EndedTerminals::new().unwrap();
    ended.add("ann", terminals).unwrap();
    assert_eq!(ended.count("ann"), 1);
    assert_eq!(ended.count("bob"), 0);

    drop(kept);
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while ended.count("ann") > 0 {
        assert!(std::time::Instant::now() < deadline, "the closed terminal still counts");
        std::thread::yield_now();
    }
}

#[testing::needs(root, tools)]
#[test]
fn an_unavailable_rlimit_does_not_fail_the_start() {
    let world = World::new();
    let mut run = world.run("nofile", "ulimit -n; ulimit -Hn");
    run.host.sys_resource = true;
    let (end, said) = run.finish();
    assert_eq!(end.code, Some(0));
    let (soft, hard) = said.trim().split_once('\n').unwrap();
    assert_eq!(soft, hard);
    assert!((1024..=1_048_576).contains(&soft.parse::<u64>().unwrap()), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn stats_report_the_usage() {
    let world = World::new();
    let run = world.run("use", "probe memory 20; probe memory 4; sleep 1000 & sleep 1000");
    let placement = run.config.cgroup.clone();
    let running = run.start();
    running.wait_for("held 4");
    let counters = placement.counters();
    let working_set = placement.memory_working_set().unwrap();
    assert!((20 << 20..64 << 20).contains(&counters.memory_peak.unwrap()), "{counters:?}");
    assert!(working_set < 16 << 20, "{working_set}");
    assert!(placement.cpu_us() > Some(0) && placement.oom_kills() == 0);
    container::remove(&running.bundle).unwrap();
    assert_eq!((placement.cpu_us(), placement.memory_working_set()), (None, None));
    assert_eq!(placement.counters(), Default::default());
}

#[testing::needs(root, tools)]
#[test]
fn the_tree_has_bands_with_weights_and_is_listed_killed_and_cleared() {
    let mut world = World::new();
    let running = world.run("one", "sleep 1000 & sleep 1000").start();
    let trees: BTreeSet<PathBuf> = world.tree.placement(Band::Batch, "one").trees.into_values().collect();
    let production = world.tree.placement(Band::Production, "one");
    let shares = |band: &str| -> u64 {
        let dir = tree_of(&production, "cpu").join(band);
        if read(dir.join("cpu.idle")) == "1\n" {
            return IDLE_SHARES;
        }
        let weight: u64 = read(dir.join(by_version("cpu.shares", "cpu.weight"))).trim().parse().unwrap();
        by_version(weight, weight * 1024 / 100)
    };
    assert!(shares("monitoring") > shares("production"));
    assert!(shares("spare/batch") > shares("spare/free"));
    let all = shares("production") + shares("spare");
    assert!(shares("spare") * 100 >= all, "production would leave less than a percent");
    assert!(shares("spare") * 20 < all);
    assert_eq!(world.tree.list(), [(Band::Batch, "one".to_string())]);
    // A run without a record is killed by name. A process leaves its cgroup shortly before it has ended.
    let init = sys::pidfd::open(running.state().init.pid).unwrap();
    world.tree.kill("one").unwrap();
    let mut fds = [PollFd::new(init.as_fd(), PollFlags::POLLIN)];
    assert_eq!(poll(&mut fds, PollTimeout::from(30_000u16)), Ok(1), "it lives on");
    world.tree.kill("unheard-of").unwrap();
    drop(running);
    // The process is in the tree.
    world.server = None;
    world.tree.clear().unwrap();
    assert!(trees.iter().all(|tree| !tree.exists()));
}

/// Move the calling process to the run's cgroups.
fn join(cgroups: &Placement) -> std::io::Result<()> {
    cgroups.dirs().iter().try_for_each(|dir| fs::write(dir.join("cgroup.procs"), "0"))
}

#[testing::needs(root, tools)]
#[test]
fn capacity_is_the_least_of_machine_and_cgroups() {
    let world = World::new();
    let whole = world.tree.capacity();
    assert!(whole.cpu_milli >= 1000 && whole.memory_bytes > 64 << 20);
    // A tree in a limited cgroup, as on a node that is itself a container.
    let parent = world.tree.placement(Band::Batch, "node");
    parent.create().unwrap();
    parent
        .apply(&Limits { cpu_milli: Some(700), memory_bytes: Some(48 << 20), ..Limits::default() })
        .unwrap();
    let inside = parent.clone();
    let mut child = Command::new(crate::container::world::shim());
    // SAFETY: joining only writes to some files.
    unsafe { child.arg("capacity").pre_exec(move || join(&inside)) };
    let output = child.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(said, format!("700 {} 0\n", 48 << 20), "{:?}", output.stderr);
    parent.remove().unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn devices_are_denied_by_a_list_or_by_a_program() {
    let world = World::new();
    let disk = world.dir.path().join("disk");
    let kind = nix::sys::stat::SFlag::S_IFCHR;
    // /dev/port, and a device that is always allowed.
    for (name, minor) in [("port", 4), ("null", 3)] {
        let mode = nix::sys::stat::Mode::from_bits_truncate(0o666);
        nix::sys::stat::mknod(&disk.with_file_name(name), kind, mode, nix::sys::stat::makedev(1, minor))
            .unwrap();
    }
    // Hybrid hosts use the v1 controller, pure v2 hosts only the BPF program.
    let native = world.tree.placement(Band::Batch, "devices");
    assert!(native.trees.contains_key(by_version("devices", UNIFIED)));
    let mut only_v2 = native.clone();
    only_v2.trees.retain(|key, _| key == UNIFIED);
    for placement in [native, only_v2] {
        placement.create().unwrap();
        let open = |name: &str| {
            let inside = placement.clone();
            let mut cat = Command::new("/bin/busybox");
            cat.args(["head", "-c", "1"]).arg(disk.with_file_name(name));
            // SAFETY: joining only writes to some files.
            unsafe { cat.pre_exec(move || join(&inside)) };
            String::from_utf8_lossy(&cat.output().unwrap().stderr).into_owned()
        };
        assert_eq!(open("null"), "", "{placement:?}");
        assert!(open("port").contains("Operation not permitted"), "{placement:?}");
        placement.remove().unwrap();
    }
}

/// Two runs below their own limits, which together exceed the limit above them.
#[testing::needs(root, tools)]
#[test]
fn an_oom_kill_for_a_cgroup_above_is_not_blamed_on_the_run() {
    let world = World::new();
    let band = tree_of(&world.tree.placement(Band::Batch, "all"), "memory").join("batch");
    fs::write(band.join(by_version("memory.limit_in_bytes", "memory.max")), (96 << 20).to_string()).unwrap();
    let big = |name: &str, script: &str| {
        let mut run = world.run(name, script);
        run.config.limits.memory_bytes = Some(80 << 20);
        run.start()
    };
    let whose = |running: &Running| running.bundle.config().unwrap().cgroup.out_of_memory();
    // Its page cache reaches the limit, which is harmless, since it can be reclaimed. (The file is sparse, to avoid
    // disk access.)
    File::create(world.layer.join("hole")).unwrap().set_len(100 << 20).unwrap();
    let cached = big(
        "cached",
        "cat /hole > /dev/null; echo cached
         until [ -e /tmp/go ]; do sleep 0.05; done; probe memory 60; exit $?",
    );
    cached.wait_for("cached\n");
    let peak = cached.bundle.config().unwrap().cgroup.counters().memory_peak.unwrap();
    assert!(peak > 72 << 20, "{peak}");
    let holder = big("holder", "dd if=/dev/zero of=/dev/shm/file bs=1M count=50; echo held; sleep 1000");
    holder.wait_for("held\n");
    for running in [big("clean", "probe memory 60; exit $?"), cached] {
        if running.bundle.dir().ends_with("cached") {
            fs::write(format!("/proc/{}/root/tmp/go", running.state().init.pid), "").unwrap();
        }
        assert_shell_ran_out_of_memory(&running.wait());
        assert_eq!(whose(&running), Some(OutOfMemory::Host), "{:?}", running.bundle.dir());
    }
    assert_eq!(whose(&holder), None);
    container::remove(&holder.bundle).unwrap();
    let alone = big("alone", "probe memory 90; exit $?");
    assert_shell_ran_out_of_memory(&alone.wait());
    assert_eq!(whose(&alone), Some(OutOfMemory::Limit));
}

/// A swap file on a loop device, disabled when dropped.
struct Swap(String);

impl Swap {
    /// Enables a swap file in `dir`. Returns `None` if swap is not permitted here.
    fn on(dir: &Path) -> Option<Swap> {
        let file = dir.join("swap");
        File::create(&file).unwrap().set_len(64 << 20).unwrap();
        let file = file.to_str().unwrap();
        said("mkswap", &[file])?;
        let swap = Swap(said("losetup", &["--find", "--show", file])?);
        said("swapon", &[&swap.0]).map(|_| swap)
    }
}

impl Drop for Swap {
    fn drop(&mut self) {
        said("swapoff", &[&self.0]);
        said("losetup", &["--detach", &self.0]);
    }
}

fn said(program: &str, args: &[&str]) -> Option<String> {
    let output = Command::new(program).args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// A task's memory is not swapped out when memory above it is short: it stays visible, and another task must free
/// some.
#[testing::needs(root, tools, swap)]
#[test]
fn memory_is_not_swapped_out() {
    let world = World::new();
    let _swap = Swap::on(world.dir.path()).expect("swap can be enabled on a loop device");
    let mut run = world.program("keeper", &["probe", "hold", "40"]);
    run.config.limits.memory_bytes = Some(64 << 20);
    let placement = run.config.cgroup.clone();
    let keeper = run.start();
    keeper.wait_for("held 40");
    match placement.trees.get("memory") {
        // cgroup v1 refuses a limit that it cannot reach by reclaiming.
        Some(tree) => {
            let limit = tree.join("batch/memory.limit_in_bytes");
            let lowered = fs::write(&limit, (20 << 20).to_string());
            fs::write(&limit, "-1").unwrap();
            assert_eq!(lowered.unwrap_err().raw_os_error(), Some(libc::EBUSY));
        }
        // cgroup v2 reports that it has reclaimed less than was asked for.
        None => {
            let run = placement.dirs().into_iter().next().unwrap();
            let reclaimed = fs::write(run.with_file_name("memory.reclaim"), (20 << 20).to_string());
            assert_eq!(reclaimed.unwrap_err().raw_os_error(), Some(libc::EAGAIN));
        }
    }
    let held = placement.memory_working_set().unwrap();
    assert!(held >= 40 << 20, "{held} bytes");
    container::remove(&keeper.bundle).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn batch_and_free_tasks_cannot_take_all_processes_of_the_node() {
    let world = World::new();
    let number = |path: &Path| read(path).trim().parse::<u64>().unwrap();
    let of_kernel = |name| number(&Path::new("/proc/sys/kernel").join(name));
    let all = of_kernel("pid_max").min(of_kernel("threads-max"));
    let placement = world.tree.placement(Band::Free, "any");
    let both = tree_of(&placement, "pids");
    assert_eq!(["pids.max", "free/pids.max"].map(|file| number(&both.join(file))), [all / 2, all / 4]);
}
