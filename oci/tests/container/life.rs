//! Starting, finding, signalling and stopping containers.

use oci::bundle::Process;
use oci::container::{self, LiveRun};

use crate::container::world::{World, read};
use crate::mounts;

#[testing::needs(root, tools)]
#[test]
fn a_program_gets_what_the_bundle_says_and_its_exit_code_comes_back() {
    let world = World::new();
    let (end, said) = world.run("hello", "echo $GREETING $HOME $PATH; id; hostname; pwd; exit 7").finish();
    assert_eq!((end.code, end.signal, end.oom), (Some(7), None, false), "{said}");
    let path = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    assert_eq!(said, format!("hi /root {path}\nuid=0(root) gid=0(root) groups=0(root)\nbox\n/\n"));
}

#[testing::needs(root, tools)]
#[test]
fn a_signal_differs_from_an_exit_code() {
    let world = World::new();
    let running = world.program("sleep", &["sleep", "1000"]).start();
    let state = running.state().clone();
    assert!(state.init.exists() && state.shim.exists());
    assert_eq!(running.bundle.state().unwrap().as_ref(), Some(&state));
    assert!(container::signal(&state.init, libc::SIGKILL).unwrap());
    let end = running.wait();
    assert_eq!((end.code, end.signal, end.oom), (None, Some(libc::SIGKILL), false));
    assert!(!container::signal(&state.init, libc::SIGKILL).unwrap(), "it is gone");
    let later = Process { pid: std::process::id() as i32, start_time: 1 };
    assert!(!container::signal(&later, libc::SIGKILL).unwrap(), "a later process with that pid is not meant");
}

#[testing::needs(root, tools)]
#[test]
fn the_program_can_handle_sigterm() {
    let world = World::new();
    let running =
        world.run("term", "trap 'echo bye; exit 3' TERM; echo up; while :; do sleep 0.1; done").start();
    running.wait_for("up");
    let init = running.state().init;
    assert!(container::accepts_signal(&init, libc::SIGTERM));
    container::signal(&init, libc::SIGTERM).unwrap();
    assert_eq!(running.wait().code, Some(3));
    assert_eq!(running.output(), "up\nbye\n");
    assert!(container::accepts_signal(&init, libc::SIGTERM), "nobody waits for one that is gone");
}

#[testing::needs(root, tools)]
#[test]
fn unhandled_signals_do_not_reach_an_init() {
    let world = World::new();
    let running = world.program("deaf", &["sleep", "1000"]).start();
    let init = running.state().init;
    assert!(!container::accepts_signal(&init, libc::SIGTERM));
    assert!(container::signal(&init, libc::SIGTERM).unwrap(), "the kernel drops it");
    assert!(container::accepts_signal(&init, libc::SIGKILL));
    container::signal(&init, libc::SIGKILL).unwrap();
    assert_eq!(running.wait().signal, Some(libc::SIGKILL));
}

/// Wait until a process sleeps.
fn asleep(process: &Process) {
    let state = || read(format!("/proc/{}/stat", process.pid)).rsplit(") ").next().unwrap().chars().next();
    while state() != Some('S') {
        std::thread::yield_now();
    }
}

#[testing::needs(root, tools)]
#[test]
fn an_init_that_waits_for_a_signal_gets_it_without_a_handler() {
    let world = World::new();
    // This is how tini, covey's supervisor and systemd wait for signals.
    for how in ["sigtimedwait", "signalfd"] {
        let running = world.program(how, &["probe", how, "15"]).start();
        let init = running.state().init;
        running.wait_for("waits\n");
        asleep(&init);
        assert!(container::accepts_signal(&init, libc::SIGTERM), "{how}");
        container::signal(&init, libc::SIGTERM).unwrap();
        assert_eq!(running.wait().code, Some(0));
        assert_eq!(running.output(), "waits\ngot 15\n");
    }
    // This one waits for another signal.
    let running = world.program("child", &["probe", "sigtimedwait", "17"]).start();
    running.wait_for("waits\n");
    asleep(&running.state().init);
    assert!(!container::accepts_signal(&running.state().init, libc::SIGTERM));
    assert!(container::accepts_signal(&running.state().init, libc::SIGCHLD));
}

#[testing::needs(root, tools)]
#[test]
fn only_an_init_can_miss_a_signal() {
    let mut child = std::process::Command::new("sleep").arg("1000").spawn().unwrap();
    let process = Process::from_pid(child.id() as i32).unwrap();
    assert!(container::accepts_signal(&process, libc::SIGTERM));
    child.kill().unwrap();
    child.wait().unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn the_shim_is_found_by_its_lock_and_its_state_is_verified() {
    let world = World::new();
    let running = world.program("find", &["sleep", "1000"]).start();
    let live = running.live().expect("it lives");
    assert_eq!(live.shim, running.state().shim.pid);
    assert_eq!(live.state.as_ref(), Some(running.state()));

    // A record with other processes is ignored.
    let mut other = running.state().clone();
    other.shim.start_time += 1;
    std::fs::write(running.bundle.dir().join("state.json"), serde_json::to_vec(&other).unwrap()).unwrap();
    assert_eq!(running.live().unwrap().state, None);

    container::signal(&running.state().init, libc::SIGKILL).unwrap();
    running.wait();
    assert!(LiveRun::find(&running.bundle).unwrap().is_none());
    container::remove(&running.bundle).unwrap();
    container::remove(&running.bundle).unwrap();
    assert!(!running.bundle.dir().exists());
}

#[testing::needs(root, tools)]
#[test]
fn killing_a_shim_kills_its_container_and_leaves_no_record() {
    let world = World::new();
    let running = world.run("lost", "sleep 1000 & sleep 1000").start();
    let state = running.state().clone();
    let placement = world.tree.placement(oci::cgroup::Band::Batch, "lost");
    let init = sys::pidfd::open(state.init.pid).unwrap();
    assert!(container::signal(&state.shim, libc::SIGKILL).unwrap());
    running.gone();
    let mut fds = [nix::poll::PollFd::new(std::os::fd::AsFd::as_fd(&init), nix::poll::PollFlags::POLLIN)];
    assert_eq!(nix::poll::poll(&mut fds, 10_000u16), Ok(1), "the container ends");
    assert_eq!(running.bundle.exit_record().unwrap(), None);
    container::remove(&running.bundle).unwrap();
    assert!(placement.dirs().iter().all(|dir| !dir.exists()));
}

#[testing::needs(root, tools)]
#[test]
fn remove_kills_running_containers() {
    let world = World::new();
    let running = world.run("busy", "sleep 1000 & sleep 1000").start();
    let init = sys::pidfd::open(running.state().init.pid).unwrap();
    container::remove(&running.bundle).unwrap();
    running.gone();
    let mut fds = [nix::poll::PollFd::new(std::os::fd::AsFd::as_fd(&init), nix::poll::PollFlags::POLLIN)];
    assert_eq!(nix::poll::poll(&mut fds, 10_000u16), Ok(1), "the container ends");
    assert!(!running.bundle.dir().exists());
    assert_eq!(world.tree.list(), []);
}

#[testing::needs(root, tools)]
#[test]
fn the_shim_has_left_its_parents_session_cgroup_and_mounts() {
    let world = World::new();
    let running = world.program("apart", &["sleep", "1000"]).start();
    let shim = running.state().shim.pid;
    let stat = read(format!("/proc/{shim}/stat"));
    let session: i32 = stat[stat.rfind(')').unwrap() + 2..].split(' ').nth(3).unwrap().parse().unwrap();
    assert_eq!(session, shim);
    assert!(read(format!("/proc/{shim}/cgroup")).contains("/shims"));
    let mounts_of = |process: &str| mounts::without_other_tests(process, world.dir.path());
    assert_eq!(mounts_of(&shim.to_string()), mounts_of("self"));
    assert_eq!(read(format!("/proc/{shim}/environ")), "");
    container::remove(&running.bundle).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn nothing_of_the_agent_leaks_into_the_container() {
    let world = World::new();
    // A descriptor that the agent has forgotten to close.
    let leak = std::fs::File::open("/etc/passwd").unwrap();
    nix::fcntl::fcntl(&leak, nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::empty())).unwrap();
    let (_, said) = world.program("fds", &["probe", "fds"]).finish();
    assert_eq!(said, "fd 0\nfd 1\nfd 2\n");
    let (_, said) = world.program("env", &["env"]).finish();
    let mut names: Vec<_> = said.lines().map(|line| line.split('=').next().unwrap()).collect();
    names.sort_unstable();
    assert_eq!(names, ["GREETING", "HOME", "PATH"]);
}

#[testing::needs(root, tools)]
#[test]
fn a_user_by_name_has_its_group_its_groups_and_its_home() {
    let world = World::new();
    let mut run = world
        .run("web", "id; pwd; echo $HOME; echo to stdout >/dev/stdout; touch /srv/x && stat -c %u /srv/x");
    run.config.user = Some("web".into());
    run.input.cwd = "/srv".into();
    std::fs::create_dir(world.layer.join("srv")).unwrap();
    std::os::unix::fs::chown(world.layer.join("srv"), Some(101), Some(102)).unwrap();
    let (_, said) = run.finish();
    assert_eq!(said, "uid=101(web) gid=102(web) groups=7(log),102(web)\n/srv\n/srv\nto stdout\n101\n");

    let mut run = world.run("number", "id -u; id -g");
    run.config.user = Some("1234:5".into());
    assert_eq!(run.finish().1, "1234\n5\n");
}

#[testing::needs(root, tools)]
#[test]
fn a_missing_working_directory_is_made_inside_the_image_only() {
    let world = World::new();
    std::os::unix::fs::symlink("../../../../../../tmp", world.layer.join("link")).unwrap();
    let mut run = world.run("cwd", "pwd; stat -c %u .");
    run.input.cwd = "/link/covey-cwd-test/deep".into();
    assert_eq!(run.finish().1, "/tmp/covey-cwd-test/deep\n0\n");
    assert!(!std::path::Path::new("/tmp/covey-cwd-test").exists());
}

#[testing::needs(root, tools)]
#[test]
fn without_a_user_namespace_it_works_as_well() {
    let world = World::new();
    let mut run = world
        .run("host-ids", "id -u; cat /proc/self/uid_map; grep Cap /proc/self/status; mknod /tmp/d b 254 0");
    run.config.idmap = None;
    let (end, said) = run.finish();
    assert_eq!(end.code, Some(1), "{said}");
    assert!(said.starts_with("0\n         0          0 4294967295\n"), "{said}");
    // Docker's default without CAP_MKNOD (bit 27).
    assert!(said.contains("CapBnd:\t00000000a00425fb"), "{said}");
    assert!(said.contains("Operation not permitted"), "{said}");
}

#[testing::needs(root, tools)]
#[test]
fn the_shim_kills_the_container_at_the_end_of_its_renewed_lease() {
    let boot_ms = || {
        let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).unwrap();
        std::time::Duration::from(now).as_millis() as u64
    };
    let world = World::new();
    // A start that takes longer than the first lease is repeated with a longer one.
    for first_ms in [500, 5_000, 25_000] {
        let mut run = world.run(&format!("leased-{first_ms}"), "sleep 1000 & sleep 1000");
        let bundle = run.bundle();
        let first_end = boot_ms() + first_ms;
        bundle.create_lease(first_end).unwrap();
        let running = run.spawn_in(bundle.clone());
        if bundle.renew_lease(first_end + 300).is_err() || boot_ms() >= first_end {
            continue;
        }
        assert_eq!(running.wait().signal, Some(libc::SIGKILL));
        assert!(boot_ms() >= first_end + 300, "the renewal counts");
        assert!(bundle.has_lost_lease() && bundle.renew_lease(u64::MAX).is_err());
        return;
    }
    panic!("no start was in time");
}

#[testing::needs(root, tools)]
#[test]
fn nothing_starts_with_a_lease_that_has_ended() {
    let world = World::new();
    let mut run = world.run("late", "echo started");
    let bundle = run.bundle();
    bundle.create_lease(1).unwrap();
    let running = run.spawn_in(bundle);
    running.gone();
    assert!(matches!(running.said, oci::bundle::Announcement::Failed(_)), "{:?}", running.said);
    assert_eq!(running.output(), "");
}
