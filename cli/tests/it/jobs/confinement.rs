//! Capabilities, ulimits, users, groups and DNS settings in real containers. Needs root.

use std::{net::UdpSocket, process::Command};

use crate::{
    access::{User, done, until},
    cell::text,
    support::{command, node::Node, own_network},
};

/// Runs a task with these keys. Checks that both its main process and `covey exec` see each of `wanted`.
fn assert_observed(node: &Node, name: &str, keys: &str, wanted: &[&str]) {
    let job = format!(
        "name = '{name}'\n[task]\nimage = 'file:///bin/busybox'\nsettle = '0s'\ngrace = '0s'\n\
         command = ['/busybox', 'sleep', '9999']\n{keys}"
    );
    let file = node.dir.path().join("job.toml");
    std::fs::write(&file, job).unwrap();
    let said = text(&node.covey(&["run", file.to_str().unwrap(), "--wait", "--timeout", "60s"]));
    assert!(said.starts_with("Some(0)"), "{said}");
    let task = format!("{name}/0");
    for process in ["1", "self"] {
        let script = format!("/busybox cat /proc/{process}/status /proc/{process}/limits /etc/resolv.conf");
        let said = text(&node.covey(&["exec", &task, "--", "/busybox", "sh", "-c", &script]));
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        for part in wanted {
            assert!(said.contains(*part), "no `{part}` for process {process}: {said}");
        }
    }
}

#[testing::needs(root, tools)]
#[test]
fn the_keys_apply_to_the_task_and_to_commands_in_it() {
    let node = Node::start("cpu=2,memory=2GiB");
    let keys = "drop_capabilities = ['ALL']\ngroups = ['77']\nulimits = { nofile = '500:600', core = 0 }\n\
                dns_search = ['corp.example']\ndns_options = ['ndots:2']\nprivileges = { new_privileges = true }";
    let wanted = [
        "CapPrm: 0000000000000000",
        "CapBnd: 0000000000000000",
        "Groups: 0 77",
        "open files 500 600",
        "core file size 0 0",
        "corp.example",
        "options ndots:2",
        "NoNewPrivs: 0",
        "Seccomp: 2",
    ];
    assert_observed(&node, "strict", keys, &wanted);

    // The test itself may run under a filter, which the container inherits.
    let own = std::fs::read_to_string("/proc/self/status").unwrap();
    let filters = own.lines().rfind(|line| line.starts_with("Seccomp")).unwrap().replace('\t', " ");
    // The responder does not query a loopback address, so the task has to do that itself.
    let keys = "dns_servers = ['127.0.0.53']\nprivileges = { no_seccomp = true }";
    assert_observed(&node, "loose", keys, &["nameserver 127.0.0.53", "NoNewPrivs: 1", &filters]);
}

/// Waits until a task has logged `wanted`, and returns its log with single spaces between the words.
fn log_with(node: &Node, task: &str, wanted: &str) -> String {
    let mut log = String::new();
    until(wanted, || {
        log = text(&node.covey(&["logs", task])).split_whitespace().collect::<Vec<_>>().join(" ");
        log.contains(wanted)
    });
    log
}

/// The task keeps only CHOWN of the capabilities that the supervisor needs.
const HOOKS_JOB: &str = r#"
name = 'hooks'
[task]
image = 'file:///bin/busybox'
settle = '0s'
grace = '60s'
user = '1000:1001'
drop_capabilities = ['ALL']
privileges = { capabilities = ['CHOWN'] }
command = ['/busybox', 'sh', '-c', """
trap 'echo signalled; exit' TERM
/busybox cat /proc/self/status
echo started
while :; do /busybox sleep 0.1; done"""]
[[task.process]]
name = 'own'
kind = 'post_start'
user = '0'
command = ['/busybox', 'sh', '-c', '/busybox mkdir /data && /busybox chown 1000 /data']
[[task.process]]
name = 'use'
kind = 'post_start'
command = ['/busybox', 'sh', '-c', '/busybox touch /data/file && /busybox stat -c owner=%u /data/file']
[[task.process]]
name = 'drain'
kind = 'pre_stop'
user = '7'
command = ['/busybox', 'sh', '-c', 'echo drained by `/busybox id -u`']
"#;

#[testing::needs(root, tools)]
#[test]
fn hooks_run_as_their_own_users_and_the_program_gains_nothing() {
    let node = Node::start("cpu=2,memory=2GiB");
    node.run_job(HOOKS_JOB);
    log_with(&node, "hooks/0", "owner=1000");
    let log = log_with(&node, "hooks/0", "started");
    let wanted = [
        "Uid: 1000 1000 1000",
        "Gid: 1001 1001 1001",
        "CapPrm: 0000000000000001",
        "CapBnd: 0000000000000001",
    ];
    for part in wanted {
        assert!(log.contains(part), "no `{part}`: {log}");
    }
    let said = text(&node.covey(&["exec", "hooks/0", "--", "/busybox", "id"]));
    assert!(said.contains("uid=1000"), "{said}");
    node.stop_job("hooks");
    log_with(&node, "hooks/0", "drained by 7 signalled");
}

#[testing::needs(root, tools)]
#[test]
fn a_hook_that_fails_after_the_settle_time_fails_the_rollout() {
    let node = Node::start("cpu=2,memory=2GiB");
    let file = node.dir.path().join("hooks.toml");
    let broken = "[[task.process]]\nname = 'broken'\nkind = 'post_start'\n\
        command = ['/busybox', 'sh', '-c', '/busybox sleep 1; exit 3']\n";
    std::fs::write(&file, format!("{HOOKS_JOB}{broken}")).unwrap();
    let output = node.covey(&["run", file.to_str().unwrap(), "--wait"]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("post_start hook broken exited with code 3"), "{said}");
    until("`why` names the failed hook", || {
        text(&node.covey(&["why", "hooks"])).contains("post_start hook broken exited with code 3")
    });
}

/// Responds to each query with the address 192.0.2.99.
fn serve_dns(socket: &UdpSocket) {
    const RECORD: [u8; 16] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 192, 0, 2, 99];
    let mut buffer = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut buffer) {
        let mut response = buffer[..length].to_vec();
        // The flags of a response, one question and one answer.
        response[2..8].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 1]);
        response.extend(RECORD);
        socket.send_to(&response, client).unwrap();
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_task_with_its_own_dns_servers_still_resolves_job_names() {
    own_network();
    let node = Node::start("cpu=2,memory=2GiB");
    let added = Command::new("ip").args(["address", "add", "192.0.2.53/32", "dev", "lo"]).status();
    assert!(added.unwrap().success());
    let server = UdpSocket::bind("192.0.2.53:53").unwrap();
    std::thread::spawn(move || serve_dns(&server));
    let forbidden = UdpSocket::bind("127.0.0.9:53").unwrap();
    node.run_job(
        "name = 'web'\n[task]\nimage = 'file:///bin/busybox'\nsettle = '0s'\ngrace = '0s'\n\
         command = ['/busybox', 'sleep', '9999']\ndns_servers = ['127.0.0.9', '192.0.2.53']",
    );
    let look_up =
        |name: &str| text(&node.covey(&["exec", "web/0", "--", "/busybox", "nslookup", "-type=a", name]));
    until("the job's name resolves", || look_up("web.").contains("Address: 240."));
    until("the task's server responds", || look_up("www.example.com.").contains("192.0.2.99"));
    forbidden.set_nonblocking(true).unwrap();
    assert!(forbidden.recv(&mut [0; 512]).is_err(), "a query has reached the node's loopback");
}

/// Writes a Compose file for the job `NAME-app` with additional keys, and returns its path.
fn compose_file(node: &Node, name: &str, keys: &[&str]) -> String {
    let mut content = format!("name: {name}\nservices:\n  app:\n");
    let usual = [
        "image: file:///bin/busybox",
        "entrypoint: /busybox sleep 9999",
        "x-covey: { task: { grace: 0s, settle: 0s } }",
    ];
    for key in usual.iter().chain(keys) {
        content.push_str(&format!("    {key}\n"));
    }
    let file = node.dir.path().join(format!("{name}.yaml"));
    std::fs::write(&file, content).unwrap();
    file.to_str().unwrap().to_owned()
}

/// Starts a Compose service with these keys, and returns the output of a script that must succeed in it.
fn in_service(node: &Node, name: &str, keys: &[&str], script: &str) -> String {
    let run = node.covey(&["run", &compose_file(node, name, keys), "--wait", "--timeout", "90s"]);
    assert!(run.status.success(), "{run:?}");
    let seen = node.covey(&["exec", &format!("{name}-app/0"), "--", "/busybox", "sh", "-c", script]);
    assert!(seen.status.success(), "{seen:?}");
    String::from_utf8(seen.stdout).unwrap()
}

#[testing::needs(root, tools)]
#[test]
fn compose_services_get_the_privileges_namespaces_and_devices_of_their_node() {
    let node = Node::start("cpu=2,memory=2GiB");
    let script = "true </dev/net/tun && /busybox cat /proc/1/status /proc/self/status /proc/mounts";
    let said = in_service(&node, "all", &["privileged: true"], script);
    let own = std::fs::read_to_string("/proc/self/status").unwrap();
    for field in ["CapEff:", "Seccomp:", "NoNewPrivs:"] {
        let line = own.lines().find(|line| line.starts_with(field)).unwrap();
        assert_eq!(said.matches(line).count(), 2, "{line}: {said}");
    }
    assert!(said.contains(" /sys sysfs rw,"), "{said}");

    let keys = ["pid: host", "ipc: host", "uts: host", "cgroup: host", "userns_mode: host"];
    let said = in_service(&node, "host", &keys, "/busybox ls -l /proc/self/ns/ && /busybox cat /proc/mounts");
    for name in ["pid", "ipc", "uts", "cgroup", "user"] {
        let own = std::fs::read_link(format!("/proc/self/ns/{name}")).unwrap();
        assert!(said.contains(own.to_str().unwrap()), "{own:?}: {said}");
    }
    assert!(said.contains(" /sys sysfs ro,") && said.contains(" /sys/fs/cgroup "), "{said}");

    let keys = ["devices: ['/dev/net:/dev/other:r']", "volumes: ['/dev/zero:/dev/bound']"];
    let script = "true </dev/other/tun && ! (true >/dev/other/tun) && true </dev/bound";
    in_service(&node, "mapped", &keys, script);
}

#[testing::needs(root, tools)]
#[test]
fn privileged_is_refused_with_its_line_until_the_user_has_the_right() {
    let node = Node::start("cpu=2,memory=2GiB");
    let dir = node.dir.path();
    let address = node.json(&["nodes", "--json"])["items"][0]["addr"].as_str().unwrap().to_owned();
    let token = done(command(dir, &["token", "--role", "user", "--name", "ann"]));
    let ann = User::login(dir.join("ann"), &address, &token);
    let run = |name: &str, content: &str| {
        let file = dir.join(name);
        std::fs::write(&file, content).unwrap();
        text(&ann.command(&["run", file.to_str().unwrap()]).output().unwrap())
    };
    let compose = "name: shop\nservices:\n  app:\n    image: hello:1\n    privileged: true\n";
    let job = "name = 'app'\ncount = 0\nband = 'batch'\n[task]\nimage = 'hello:1'\n\
               privileges = { privileged = true, no_seccomp = true }\n";
    for (name, content, line) in [("shop.yaml", compose, 5), ("app.toml", job, 6)] {
        let said = run(name, content);
        assert!(said.contains(&format!("{name}:{line}: `ann` lacks rights")), "{said}");
    }
    done(command(dir, &["grant", "ann", "privileged"]));
    let said = run("app.toml", job);
    assert!(said.starts_with("Some(0)"), "{said}");
}
