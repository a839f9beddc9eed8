//! Capabilities, ulimits, users, groups and DNS settings in real containers. Needs root.

use std::{net::UdpSocket, process::Command};

use crate::{
    access::until,
    cell::text,
    support::{node::Node, own_network},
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
        "Groups: 77",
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
