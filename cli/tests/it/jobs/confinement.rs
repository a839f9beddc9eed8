//! Capabilities, ulimits, groups and DNS settings in real containers. Needs root.

use crate::{cell::text, support::node::Node};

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
                dns_search = ['corp.example']\nprivileges = { new_privileges = true }";
    let wanted = [
        "CapPrm: 0000000000000000",
        "CapBnd: 0000000000000000",
        "Groups: 77",
        "open files 500 600",
        "core file size 0 0",
        "corp.example",
        "NoNewPrivs: 0",
        "Seccomp: 2",
    ];
    assert_observed(&node, "strict", keys, &wanted);

    // The test itself may run under a filter, which the container inherits.
    let own = std::fs::read_to_string("/proc/self/status").unwrap();
    let filters = own.lines().rfind(|line| line.starts_with("Seccomp")).unwrap().replace('\t', " ");
    let keys = "dns_servers = ['192.0.2.53']\nprivileges = { no_seccomp = true }";
    assert_observed(&node, "loose", keys, &["nameserver 192.0.2.53", "NoNewPrivs: 1", &filters]);
}
