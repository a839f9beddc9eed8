//! What is isolated on a host, and how its resources are limited.

use crate::lab::fixture::TestLab;

#[testing::needs(root, tools)]
#[test]
fn a_host_has_its_own_name_address_run_and_disk() {
    let lab = TestLab::up("own", 2);
    let here = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    for (host, addr) in [("h1", "10.77.0.1"), ("h2", "10.77.0.2")] {
        assert_eq!(lab.run(host, "hostname"), host);
        assert!(lab.run(host, "ip -4 addr show dev eth0").contains(&format!("inet {addr}/16")));
        assert_eq!(lab.run(host, "ls /run | grep -v '^mount$' || true"), "");
        let data = lab.dir(host).join("data");
        let mounted = lab.run(host, &format!("findmnt -n -o FSTYPE {}", data.display()));
        assert_eq!(mounted, "ext4");
        lab.run(host, &format!("touch /run/here {}/{host}", data.display()));
        assert!(!data.join(host).exists(), "a host's disk is not seen on the machine");
    }
    assert_eq!(lab.run("h1", "getent hosts h2 | cut -d ' ' -f 1"), "10.77.0.2");
    assert_eq!(std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap(), here);
    assert!(!std::path::Path::new("/run/here").exists());
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(lab.name()), "nothing of a lab is mounted on the machine");
}

#[testing::needs(root, tools)]
#[test]
fn a_bare_host_has_its_own_files_again_after_a_crash() {
    let lab = TestLab::up("bare", 1);
    lab.give_own_files("h1").unwrap();
    lab.run("h1", "echo kept >/var/lib/covey/file");
    lab.crash("h1").unwrap();
    lab.power_on("h1", None).unwrap();
    assert_eq!(lab.run("h1", "findmnt -n -o FSTYPE /etc"), "overlay");
    assert_eq!(lab.run("h1", "cat /var/lib/covey/file"), "kept");
}

#[testing::needs(root, tools)]
#[test]
fn exec_returns_the_exit_code_of_the_command() {
    let lab = TestLab::up("exec", 1);
    let run = |args: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_covey-lab"));
        command.args(["--name", lab.name(), "exec"]).args(args).output().unwrap()
    };
    let output = run(&["h1", "--", "sh", "-c", "hostname; exit 7"]);
    assert_eq!((output.status.code(), output.stdout), (Some(7), b"h1\n".to_vec()));
    let unknown = run(&["h2", "--", "true"]);
    assert_eq!(unknown.status.code(), Some(125));
    let text = String::from_utf8(unknown.stderr).unwrap();
    assert!(text.contains("has no host `h2`; it has h1"), "{text}");
    assert_eq!(run(&["h1", "--", "no-such-command"]).status.code(), Some(125));
}

#[testing::needs(root, tools)]
#[test]
fn start_fails_if_the_agent_ends_after_it_accepted_connections() {
    let mut config = TestLab::config("start", 1);
    config.binary = test_vms::binary::covey().unwrap();
    let lab = TestLab::with_config(&config);
    // The agent opens this port last.
    let take =
        "$s = IO::Socket::INET->new(LocalPort => 7411, Proto => \"udp\") or die; fork and exit; sleep 600";
    lab.run("h1", &format!("perl -MIO::Socket::INET -e '{take}' > /dev/null 2>&1"));
    let mut start = std::process::Command::new(env!("CARGO_BIN_EXE_covey-lab"));
    let output = start.args(["--name", lab.name(), "start", "h1"]).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && text.contains("Address already in use"), "{text}");
}

#[testing::needs(root, tools)]
#[test]
fn a_host_has_a_memory_limit() {
    let mut config = TestLab::config("memory", 2);
    config.limits.memory_bytes = 64 << 20;
    let lab = TestLab::with_config(&config);
    // `tail` buffers a line until its end, and this input has no end of line.
    let hog = lab.sh("h1", "head -c 256M /dev/zero | tail");
    assert!(!hog.status.success(), "{hog:?}");
    lab.run("h1", "head -c 16M /dev/zero | tail > /dev/null");
    lab.run("h2", "head -c 16M /dev/zero | tail > /dev/null");
}

#[testing::needs(root, tools)]
#[test]
fn a_host_has_a_cpu_limit() {
    let mut config = TestLab::config("cpu", 1);
    config.limits.cpu_milli = 200;
    let lab = TestLab::with_config(&config);
    // The kernel counts throttling, so a busy machine cannot falsify the result.
    let throttled = || -> u64 {
        let script = r"
            for root in /sys/fs/cgroup/cpu /sys/fs/cgroup/cpu,cpuacct /sys/fs/cgroup; do
              file=$root/covey-lab/$0/h1/cpu.stat
              if [ -e $file ] && grep -q nr_throttled $file; then sed -n 's/^nr_throttled //p' $file; exit; fi
            done; exit 1";
        let output = lab.exec("h1", "/bin/sh").unwrap().args(["-c", script, lab.name()]).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().parse().unwrap()
    };
    let before = throttled();
    lab.run("h1", "i=0; while [ $i -lt 200000 ]; do i=$((i + 1)); done");
    assert!(throttled() > before, "a loop is throttled");
}

#[testing::needs(root, tools)]
#[test]
fn a_host_has_a_disk_limit() {
    let mut config = TestLab::config("disk", 2);
    config.limits.disk_bytes = 32 << 20;
    let lab = TestLab::with_config(&config);
    let fill = |host: &str, mib: u32| {
        let data = lab.dir(host).join("data");
        lab.sh(host, &format!("head -c {mib}M /dev/zero > {}/file", data.display()))
    };
    let full = fill("h1", 64);
    assert!(String::from_utf8(full.stderr).unwrap().contains("No space left"));
    assert!(fill("h2", 16).status.success());
}

#[testing::needs(root, tools)]
#[test]
fn labs_are_isolated_from_each_other() {
    let one = TestLab::up("one", 2);
    let two = TestLab::up("two", 2);
    assert_eq!(one.run("h1", "hostname -I"), two.run("h1", "hostname -I"));
    one.assert_reaches("h1", "h2");
    one.crash("h2").unwrap();
    one.cut(&["h1"], &["h2"], false).unwrap();
    two.assert_reaches("h1", "h2");
}
