//! Capabilities, security options, ulimits, groups and DNS servers.

use serde_json::json;

use super::{assert_converted, job, notes, one, stack};

#[test]
fn restrictions_and_privileges_become_those_of_a_job() {
    assert_converted(&[
        ("cap_drop: [all]", "/task/drop_capabilities", json!(["ALL"])),
        ("cap_drop: [ALL], cap_add: [CHOWN]", "/task/drop_capabilities/0", json!("DAC_OVERRIDE")),
        ("cap_add: [NET_RAW]", "/task/privileges", json!({"capabilities": ["NET_RAW"], "host_users": true})),
        ("cap_add: [all]", "/task/privileges", json!({"capabilities": ["ALL"], "host_users": true})),
        ("cap_add: [ALL], cap_drop: [ALL, BPF]", "/task/drop_capabilities", json!(["BPF"])),
        ("init: true", "/task/privileges", json!({"new_privileges": true})),
        ("security_opt: ['no-new-privileges:true']", "/task/privileges/new_privileges", json!(false)),
        ("security_opt: [seccomp=unconfined]", "/task/privileges/no_seccomp", json!(true)),
        ("cap_add: [ALL], privileged: true", "/task/privileges/privileged", json!(true)),
        ("privileged: false", "/task/privileges", json!({"new_privileges": true})),
        ("pid: host", "/task/privileges", json!({"host_namespaces": ["pid"], "host_users": true})),
        (
            "devices: ['/dev/a:/dev/b:rwm', '/dev/c:r']",
            "/task/privileges/devices",
            json!(["/dev/a:/dev/b", "/dev/c:r"]),
        ),
        ("devices: [{source: /dev/a, permissions: rw}]", "/task/privileges/devices", json!(["/dev/a:rw"])),
        ("volumes: ['/dev/a:/dev/b:ro']", "/task/privileges/devices", json!(["/dev/a:/dev/b:r"])),
        ("volumes: ['/dev/log:/dev/log']", "/task/volumes/0/host", json!("/dev/log")),
        ("ulimits: {nofile: {soft: 1, hard: 2}}", "/task/ulimits/nofile", json!("1:2")),
        ("group_add: [video, 7]", "/task/groups", json!(["video", "7"])),
        ("dns: 192.0.2.1", "/task/dns_servers", json!(["192.0.2.1"])),
        ("dns_opt: [rotate]", "/task/dns_options", json!(["rotate"])),
        ("dns_search: lan", "/task/dns_search", json!(["lan"])),
    ]);
}

#[test]
fn dns_servers_apply_beside_other_services() {
    let file = one("dns: [127.0.0.11, 192.0.2.1]") + "  b: { image: i }\n";
    let stack = stack(&[("c.yaml", &file)]);
    assert_eq!(job(&stack, "shop-a")["task"]["dns_servers"], json!(["192.0.2.1"]));
    assert_eq!(notes(&stack), "");
}
