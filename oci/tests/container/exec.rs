//! Commands in a running container: their environment, their end, and cleanup.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use oci::attach::exec::{self, CommandIo, Error, Exec, ExitStatus, Output, RunningCommand, WindowSize};
use oci::bundle::Bundle;
use oci::container;

use crate::container::world::{World, read, shim};

fn sh(script: &str) -> Exec {
    Exec { args: ["sh", "-c", script].map(String::from).to_vec(), ..Exec::default() }
}

fn run(bundle: &Bundle, exec: &Exec) -> Output {
    exec::run(&shim(), bundle, exec, Duration::from_secs(60), 1 << 20).unwrap()
}

fn said(bundle: &Bundle, exec: &Exec) -> String {
    String::from_utf8(run(bundle, exec).text).unwrap()
}

fn status(code: i32) -> Option<ExitStatus> {
    Some(ExitStatus { code: Some(code), signal: None })
}

#[testing::needs(root, tools)]
#[test]
fn a_command_has_the_tasks_namespaces_user_and_directory() {
    let world = World::new();
    let mut run_as_web = world.program("task", &["sleep", "1000"]);
    run_as_web.config.user = Some("web".into());
    let task = run_as_web.start();
    let bundle = &task.bundle;
    let look = "id; echo $GREETING $HOME $EXTRA; pwd; hostname; readlink /proc/self/ns/net; ps | head -n 2; \
                grep -E '^(NoNewPrivs|Seccomp|CapBnd|CapEff):' /proc/self/status; ulimit -n";
    let exec = Exec { env: vec!["EXTRA=more".into()], cwd: Some("/etc".into()), ..sh(look) };
    let text = said(bundle, &exec);
    let init = task.state().init.pid;
    let of_init = |key: &str| {
        let status = read(format!("/proc/{init}/status"));
        status.lines().find(|line| line.starts_with(key)).unwrap().to_string()
    };
    let net = std::fs::read_link(format!("/proc/{init}/ns/net")).unwrap();
    let limits = read(format!("/proc/{init}/limits"));
    let files = limits.lines().find(|l| l.starts_with("Max open files")).unwrap();
    let files = files.split_whitespace().nth(3).unwrap();
    for wanted in [
        "uid=101(web) gid=102(web) groups=7(log),102(web)\nhi /srv more\n/etc\nbox\n",
        net.to_str().unwrap(),
        &of_init("NoNewPrivs"),
        &of_init("Seccomp:"),
        &of_init("CapBnd"),
        "CapEff:\t0000000000000000",
        &format!("\n{files}\n"),
    ] {
        assert!(text.contains(wanted), "{wanted:?} in {text}");
    }
    // The first process it sees is the task's.
    let first = text.lines().find(|line| line.trim_start().starts_with("1 ")).unwrap();
    assert!(first.ends_with("sleep 1000"), "{text}");
    assert_eq!(said(bundle, &Exec { user: Some("0".into()), ..sh("id -u; id -G") }), "0\n0\n");
    let mount = said(bundle, &Exec { user: Some("0".into()), ..sh("mount -t tmpfs x /tmp") });
    assert!(mount.contains("not permitted") || mount.contains("denied"), "{mount}");

    // In the task's cgroups: the command's memory is charged to the task.
    let cgroup = said(bundle, &sh("cat /proc/self/cgroup"));
    assert!(cgroup.lines().any(|line| line.ends_with("/exec-0") || line.contains("exec-")), "{cgroup}");
    container::remove(bundle).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn the_exit_status_is_reported() {
    let world = World::new();
    let task = world.program("task", &["sleep", "1000"]).start();
    assert_eq!(run(&task.bundle, &sh("exit 7")).status, status(7));
    let killed = run(&task.bundle, &sh("kill -9 $$")).status.unwrap();
    assert_eq!((killed, killed.shell_code()), (ExitStatus { code: None, signal: Some(9) }, 137));
    let refused = |exec: &Exec| exec::spawn(&shim(), &task.bundle, exec).unwrap_err().to_string();
    let none = Exec { args: vec!["nope".into()], ..Exec::default() };
    assert!(refused(&none).contains("there is no nope in the image's search path"), "{}", refused(&none));
    let nobody = Exec { user: Some("nobody".into()), ..sh("true") };
    assert!(refused(&nobody).contains("no user nobody"), "{}", refused(&nobody));
    let nowhere = Exec { cwd: Some("/no/such".into()), ..sh("true") };
    assert!(refused(&nowhere).contains("enter the directory /no/such"), "{}", refused(&nowhere));
    let long = Exec { args: vec!["echo".into(), "x".repeat(200_000)], ..Exec::default() };
    assert!(matches!(exec::spawn(&shim(), &task.bundle, &long), Err(Error::TooLong)));
    let late =
        exec::run(&shim(), &task.bundle, &sh("echo begun; sleep 1000"), Duration::from_millis(300), 100)
            .unwrap();
    assert_eq!((late.status, late.text), (None, b"begun\n".to_vec()));

    let placement = world.tree.placement(oci::cgroup::Band::Batch, "task");
    assert_eq!(placement.processes().len(), 1, "the task alone is left");
    for dir in placement.dirs() {
        let below = std::fs::read_dir(dir).unwrap().flatten().filter(|e| e.path().is_dir()).count();
        assert_eq!(below, 0, "no cgroup is left of a command");
    }
    container::remove(&task.bundle).unwrap();
    assert!(matches!(exec::spawn(&shim(), &task.bundle, &sh("true")), Err(Error::NotRunning(None))));
}

#[testing::needs(root, tools)]
#[test]
fn a_check_that_hangs_leaves_no_zombies() {
    let world = World::new();
    let task = world.program("task", &["sleep", "1000"]).start();
    // The innermost shell starts nothing more, and waits for input.
    let script = r#"sh -c 'sh -c "echo begun; read line"; exit 2'; exit 1"#;
    let check = Exec { kill_children_first: true, ..sh(script) };
    let RunningCommand { io, handle, .. } = exec::spawn(&shim(), &task.bundle, &check).unwrap();
    let CommandIo::Pipes { stdin: _open, stdout, .. } = io else { panic!("no pipes") };
    File::from(stdout).read_exact(&mut [0; 6]).unwrap();
    handle.signals().unwrap().hang_up();
    handle.wait().unwrap();
    assert_eq!(said(&task.bundle, &sh("grep zombie /proc/[0-9]*/status")), "");
}

#[testing::needs(root, tools)]
#[test]
fn a_command_in_an_exited_container_is_refused() {
    let world = World::new();
    let task = world.run("task", "exit 3").start();
    task.wait();
    let gone = exec::spawn(&shim(), &task.bundle, &sh("true")).unwrap_err();
    assert_eq!(gone.to_string(), "the container does not run: it exited with code 3");
}

#[testing::needs(root, tools)]
#[test]
fn bytes_pass_unchanged_and_the_end_of_the_input_is_passed_on() {
    let world = World::new();
    let task = world.program("task", &["sleep", "1000"]).start();
    let exec = sh("cat; echo done >&2; cat /proc/self/fd/0 | wc -c >/dev/stdout");
    let RunningCommand { io: ends, handle: end, .. } = exec::spawn(&shim(), &task.bundle, &exec).unwrap();
    let CommandIo::Pipes { stdin, stdout, stderr } = ends else { panic!() };
    let sent: Vec<u8> = (0..1_000_000u32).map(|n| (n % 251) as u8).collect();
    let sending = std::thread::spawn({
        let sent = sent.clone();
        move || File::from(stdin).write_all(&sent).unwrap()
    });
    let mut got = Vec::new();
    File::from(stdout).read_to_end(&mut got).unwrap();
    sending.join().unwrap();
    assert!(got.starts_with(&sent) && got[sent.len()..] == *b"0\n");
    let mut err = String::new();
    File::from(stderr).read_to_string(&mut err).unwrap();
    assert_eq!(err, "done\n");
    assert_eq!(Some(end.wait().unwrap()), status(0));
    container::remove(&task.bundle).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn a_terminal_has_a_size_echoes_and_sends_signals() {
    let world = World::new();
    let task = world.program("task", &["sleep", "1000"]).start();
    let size = WindowSize { rows: 33, columns: 77 };
    let script = "trap 'echo caught; exit 5' INT; test -t 0 && test -t 1 && echo terminal; stat -c %t:%T /dev/pts/0 \
                  >/dev/null && stty size; echo $TERM; read line; echo got $line; while :; do sleep 0.1; done";
    std::os::unix::fs::symlink("busybox", world.layer.join("bin/stty")).unwrap();
    let exec = Exec { terminal: Some(size), ..sh(script) };
    let RunningCommand { io: ends, handle: end, .. } = exec::spawn(&shim(), &task.bundle, &exec).unwrap();
    let CommandIo::Terminal(master) = ends else { panic!() };
    let mut seen = String::new();
    let mut terminal = File::from(master.try_clone().unwrap());
    let mut wait_for = |text: &str| {
        let mut buffer = [0; 1024];
        while !seen.contains(text) {
            let read = terminal.read(&mut buffer).unwrap();
            seen.push_str(&String::from_utf8_lossy(&buffer[..read]));
        }
    };
    wait_for("terminal\r\n33 77\r\nxterm\r\n");
    exec::resize(&master, WindowSize { rows: 10, columns: 20 }).unwrap();
    File::from(master.try_clone().unwrap()).write_all(b"hello\n").unwrap();
    wait_for("hello\r\ngot hello\r\n");
    // Simulate Ctrl-C.
    File::from(master).write_all(&[3]).unwrap();
    wait_for("caught");
    assert_eq!(Some(end.wait().unwrap()), status(5));
    container::remove(&task.bundle).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn hanging_up_kills_the_command_and_its_children() {
    let world = World::new();
    let task = world.program("task", &["sleep", "1000"]).start();
    let placement = world.tree.placement(oci::cgroup::Band::Batch, "task");
    let all = || -> usize {
        let mut dirs: Vec<_> = placement.dirs().into_iter().collect();
        let below = dirs.iter().flat_map(|dir| std::fs::read_dir(dir).unwrap().flatten());
        dirs.extend(below.filter(|e| e.path().is_dir()).map(|e| e.path()).collect::<Vec<_>>());
        let pids: std::collections::BTreeSet<String> = dirs
            .iter()
            .flat_map(|dir| read(dir.join("cgroup.procs")).lines().map(String::from).collect::<Vec<_>>())
            .collect();
        pids.len()
    };
    // A command that ignores signals, with children in another session.
    let script = "trap '' HUP TERM; (setsid sleep 1000 &) ; echo up; while :; do sleep 1; done";
    std::os::unix::fs::symlink("busybox", world.layer.join("bin/setsid")).unwrap();
    let RunningCommand { io: ends, handle: end, .. } =
        exec::spawn(&shim(), &task.bundle, &sh(script)).unwrap();
    let CommandIo::Pipes { stdout, .. } = ends else { panic!() };
    let mut up = [0; 3];
    File::from(stdout).read_exact(&mut up).unwrap();
    assert!(all() > 2);
    end.signals().unwrap().hang_up();
    assert_eq!(end.wait().unwrap().signal, Some(libc::SIGKILL));
    assert_eq!(all(), 1, "the task's own");

    // Simulates the agent's death, which closes its descriptors.
    let RunningCommand { pid, io: ends, handle: end } =
        exec::spawn(&shim(), &task.bundle, &sh("sleep 1000")).unwrap();
    let command = sys::pidfd::open(pid).unwrap();
    drop((ends, end));
    let mut fds = [nix::poll::PollFd::new(std::os::fd::AsFd::as_fd(&command), nix::poll::PollFlags::POLLIN)];
    assert_eq!(nix::poll::poll(&mut fds, 10_000u16), Ok(1), "the command ends");
    container::remove(&task.bundle).unwrap();
}

/// An agent that was started with `nohup` ignores SIGHUP, and a shell cannot trap a signal that it inherits as ignored.
#[testing::needs(root, tools)]
#[test]
fn neither_a_task_nor_a_command_inherits_an_ignored_signal() {
    // SAFETY: ignoring a signal installs no handler.
    unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) };
    let world = World::new();
    let task = world.program("task", &["sleep", "1000"]).start();
    for status in ["/proc/1/status", "/proc/self/status"] {
        let exec = Exec { args: ["grep", "SigIgn", status].map(String::from).to_vec(), ..Exec::default() };
        let line = said(&task.bundle, &exec);
        let ignored = u64::from_str_radix(line.trim_start_matches("SigIgn:").trim(), 16).unwrap();
        // The C library manages the signals above 31.
        assert_eq!(ignored & 0x7fff_ffff, 0, "{status}");
    }
    container::remove(&task.bundle).unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn signals_reach_the_whole_group() {
    let world = World::new();
    let task = world.program("task", &["sleep", "1000"]).start();
    let exec = sh("trap 'echo stopped; exit 9' INT; echo up; sleep 1000 & wait");
    let RunningCommand { io: ends, handle: end, .. } = exec::spawn(&shim(), &task.bundle, &exec).unwrap();
    let CommandIo::Pipes { stdout, .. } = ends else { panic!() };
    let mut stdout = File::from(stdout);
    let mut up = [0; 3];
    stdout.read_exact(&mut up).unwrap();
    end.signals().unwrap().send(libc::SIGINT);
    let mut rest = String::new();
    stdout.read_to_string(&mut rest).unwrap();
    assert_eq!((rest.as_str(), Some(end.wait().unwrap())), ("stopped\n", status(9)));
    container::remove(&task.bundle).unwrap();
}

/// The container's first process is a fork of the same binary as its shim, and a command is a fork of its helper.
#[testing::needs(root, tools)]
#[test]
fn what_enters_a_container_runs_from_a_binary_that_cannot_be_written() {
    use nix::sys::statvfs::{FsFlags, statvfs};
    let world = World::new();
    let task = world.program("task", &["sleep", "1000"]).start();
    let command = exec::spawn(&shim(), &task.bundle, &sh("sleep 1000")).unwrap();
    for pid in [task.state().init.pid, command.pid] {
        let status = read(format!("/proc/{pid}/status"));
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:\t")).unwrap();
        let mount = statvfs(format!("/proc/{parent}/exe").as_str()).unwrap();
        assert!(mount.flags().contains(FsFlags::ST_RDONLY), "{}", read(format!("/proc/{parent}/comm")));
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_setuid_program_becomes_root_only_if_the_confinement_allows_it() {
    let world = World::new();
    // Busybox gives up the effective user id, so read the one that the kernel recorded at execve.
    let program = world.layer.join("tmp/sh");
    std::fs::copy("/bin/busybox", &program).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o4755)).unwrap();
    for (name, new_privileges, euid) in [("allowed", true, 0_u64), ("denied", false, 101)] {
        let mut run = world.program(name, &["/tmp/sh", "-c", "echo up; sleep 1000; exit"]);
        run.config.user = Some("web".into());
        run.confinement.new_privileges = new_privileges;
        let task = run.start();
        task.wait_for("up");
        let auxv = std::fs::read(format!("/proc/{}/auxv", task.state().init.pid)).unwrap();
        let wanted = [libc::AT_EUID.to_ne_bytes(), euid.to_ne_bytes()].concat();
        assert!(auxv.chunks(16).any(|entry| entry == wanted.as_slice()), "{name}");
    }
}
