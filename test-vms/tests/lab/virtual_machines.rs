//! A host that is a virtual machine, in one lab with a host that is not.

use std::collections::BTreeSet;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::lab::cleanup::{VM_TIMEOUT, kill_during_up, traces};
use crate::lab::fixture::TestLab;

#[test]
#[ignore = "slow: run by make long"]
fn a_virtual_machine_behaves_like_other_hosts() {
    let lab = TestLab::up("mixed", 1);
    lab.create_host("h2", true).unwrap();

    let kernel = lab.run("h2", "uname -r");
    assert!(kernel.contains("cloud") && kernel != lab.run("h1", "uname -r"), "a stock kernel: {kernel}");
    assert_eq!(
        lab.run("h2", "grep -c ' cgroup2\\? ' /proc/mounts; stat -f -c %T /sys/fs/cgroup"),
        "1\ncgroup2fs"
    );
    let controllers = lab.run("h2", "cat /sys/fs/cgroup/system.slice/covey.service/cgroup.controllers");
    for wanted in ["cpu", "io", "memory", "pids"] {
        assert!(controllers.split(' ').any(|there| there == wanted), "{wanted} in {controllers}");
    }
    assert_eq!(lab.run("h2", "hostname; getent hosts h1 | cut -d ' ' -f 1"), "h2\n10.77.0.1");
    assert_eq!(lab.run("h2", "ls /sys/class/net"), "eth0\nlo", "the control link is not visible");

    commands_are_passed_on(&lab);

    let reaches =
        |from: &str, to: &str| lab.sh(from, &format!("busybox ping -c 1 -W 3 {to}")).status.success();
    assert!(reaches("h1", "h2") && reaches("h2", "h1"));
    lab.cut(&["h1"], &["h2"], false).unwrap();
    assert!(!reaches("h1", "h2") && !reaches("h2", "h1"));
    lab.heal().unwrap();
    assert!(reaches("h1", "h2") && reaches("h2", "h1"));
    lab.set_packet_loss("h2", 100.0).unwrap();
    assert!(!reaches("h1", "h2"));
    lab.set_packet_loss("h2", 0.0).unwrap();
    lab.set_bandwidth("h2", 1).unwrap();
    assert!(reaches("h1", "h2"));

    // Power off ends all processes of the emulator; the disk remains.
    let data = lab.dir("h2").join("data").display().to_string();
    lab.run("h2", &format!("echo kept > {data}/file; sync {data}/file; : > /run/file"));
    let running = lab.processes("h2").unwrap();
    assert!(running.len() >= 3, "{running:?}");
    lab.crash("h2").unwrap();
    assert!(lab.processes("h2").unwrap().is_empty());
    assert!(lab.command_lines("h2").unwrap().is_empty());
    assert!(!reaches("h1", "h2"));
    assert!(lab.exec("h2", "true").unwrap_err().to_string().contains("powered off"));
    lab.power_on("h2", Some("10.77.3.3".parse().unwrap())).unwrap();
    assert_eq!(lab.run("h2", &format!("cat {data}/file; ls /run")), "kept");
    assert!(reaches("h1", "h2") && reaches("h2", "h1"));

    let name = lab.name().to_owned();
    drop(lab);
    assert_eq!(traces(&name), BTreeSet::new());
}

/// Exit code, stdin, stdout, stderr and environment are passed through `covey-lab exec`.
fn commands_are_passed_on(lab: &TestLab) {
    let run = |args: &[&str], stdin: &[u8]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_covey-lab"));
        command.args(["--name", lab.name(), "exec", "h2", "--"]).args(args).env("SAYS", "so");
        let pipes = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = pipes.spawn().unwrap();
        child.stdin.take().unwrap().write_all(stdin).unwrap();
        child.wait_with_output().unwrap()
    };
    let output = run(&["sh", "-c", "cat; echo $SAYS >&2; exit 7"], b"text\n");
    assert_eq!(output.status.code(), Some(7));
    assert_eq!((&output.stdout[..], &output.stderr[..]), (&b"text\n"[..], &b"so\n"[..]));
    assert_eq!(run(&["sh", "-c", "kill -TERM $$"], b"").status.code(), Some(128 + libc::SIGTERM));
    let unknown = run(&["no-such-command"], b"");
    assert_eq!(unknown.status.code(), Some(125), "{unknown:?}");
    // More data than any buffer holds, to a command that reads late.
    let much = vec![b'x'; 3 << 20];
    assert_eq!(run(&["sh", "-c", "sleep 1; cat"], &much).stdout, much);
    // A background process does not delay the end of `exec`, though it keeps stdout open.
    let began = Instant::now();
    assert!(run(&["sh", "-c", "sleep 1000 & echo begun"], b"").status.success());
    assert!(began.elapsed() < VM_TIMEOUT);
}

#[test]
#[ignore = "slow: run by make long"]
fn down_ends_the_emulators_of_a_killed_up() {
    // `up` is killed while the emulators run but the guests do not answer yet.
    kill_during_up("half-vm", &["--vm", "--hosts", "2"], "h1/console.log");
}
