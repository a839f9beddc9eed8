//! Findings about service discovery: why names of jobs do not work on a node, or soon will not.

use wire::diagnosis::{NodeDiagnosis, ServiceDiagnosis};

use super::{Finding, finding, note};

/// The table of connections is nearly full above this share, as a percentage.
const MAX_TRACKED_PERCENT: u64 = 80;
/// The kernel forgets a connection without traffic after this time. TCP's own keep-alive needs 2 h 11 min to notice a dead peer.
const MIN_IDLE_TIMEOUT_S: u64 = 8_100;

pub(super) fn services(node: &NodeDiagnosis, found: &mut Vec<Finding>) {
    let Some(services) = &node.services else { return };
    let ServiceDiagnosis { problem, tracked_connections, max_connections, idle_timeout_s, firewalls } =
        services;
    let name = || vec![node.name.clone()];
    if let Some(problem) = problem {
        found.push(finding(
            "names",
            name(),
            format!("names of jobs do not work on {}: {problem}", node.name),
            "its tasks reach other jobs only by the addresses that `covey endpoints` lists",
            "remove the cause: the agent tries again every few seconds",
        ));
    }
    if *max_connections > 0 && tracked_connections.saturating_mul(100) / max_connections > MAX_TRACKED_PERCENT
    {
        found.push(finding(
            "connections",
            name(),
            format!(
                "{} tracks {tracked_connections} connections, and can track {max_connections}",
                node.name
            ),
            "when the table is full, the kernel drops all new connections, those of other programs too",
            &format!(
                "sysctl -w net.netfilter.nf_conntrack_max={}; a record takes about 300 bytes",
                max_connections * 4
            ),
        ));
    }
    if idle_timeout_s.is_some_and(|seconds| seconds < MIN_IDLE_TIMEOUT_S) {
        found.push(note(
            "idle_connections",
            name(),
            format!(
                "{} forgets connections without traffic after {} s",
                node.name,
                idle_timeout_s.unwrap_or(0)
            ),
            "a connection to a job by its name breaks if it is quiet for longer and the server speaks first",
            "sysctl -w net.netfilter.nf_conntrack_tcp_timeout_established=432000",
        ));
    }
    for firewall in firewalls {
        found.push(finding(
            "firewall",
            name(),
            format!("the firewall {} on {} drops connections to tasks", firewall.name, node.name),
            "other nodes cannot reach its tasks, by name or by address",
            &firewall.commands.join("; "),
        ));
    }
}
