//! A node restores what other programs change on its host.

use super::probe::{assert_reaches, server_job, task_of, wait_output};
use crate::scenarios::fixture::Cell;

/// Sets `$link` to the name of the link to the host's only task.
const FIND_LINK: &str = "link=$(ls /proc/sys/net/ipv4/conf | grep '^cv.*x')";

#[testing::needs(root, tools)]
#[test]
fn a_node_restores_its_forwarding_links_rules_and_timeouts() {
    let cell = Cell::with_namespaces("host-needs", 1);
    cell.run("h1", &server_job(&cell, "server", "node=h1", ""));
    let server = task_of(&cell, "server");
    let host = cell.holder_pid("h1").unwrap();
    let wait_setting = |name: &str, value: &str| {
        wait_output(
            &cell,
            &format!("{FIND_LINK}; echo is $(cat /proc/sys/net/{name}) now"),
            &[&format!("is {value} now")],
        );
    };
    let set = |name: &str, value: &str| {
        cell.run_script("h1", &format!("{FIND_LINK}; echo {value} > /proc/sys/net/{name}"));
    };

    for machine_wide in ["0", "1"] {
        set("ipv4/ip_forward", machine_wide);
        for name in ["ipv4/conf/eth0/forwarding", "ipv4/conf/$link/forwarding"] {
            set(name, "0");
            wait_setting(name, "1");
        }
    }

    for damage in ["ip link set $link down", "ip route flush dev $link"] {
        cell.run_script("h1", &format!("{FIND_LINK}; {damage}"));
        assert_reaches(&cell, host, server.http(), "server");
    }
    cell.run_script("h1", "nft flush table ip $(nft list tables | grep -o 'covey-[0-9a-f]*$')");
    wait_output(&cell, "nft list ruleset", &["dnat"]);

    let timeouts = [("established", "86400"), ("close_wait", "3600"), ("fin_wait", "3600")];
    for (state, _) in timeouts {
        set(&format!("netfilter/nf_conntrack_tcp_timeout_{state}"), "60");
    }
    for (state, seconds) in timeouts {
        wait_setting(&format!("netfilter/nf_conntrack_tcp_timeout_{state}"), seconds);
    }
}
