//! Findings about service discovery: why job names do not work on a node, or soon will not.

use wire::diagnosis::{NodeDiagnosis, ProxyOverload, ServiceDiagnosis};

use super::{Problem, ProblemKind, broken, note};

/// The conntrack table counts as nearly full above this percentage.
const MAX_TRACKED_PERCENT: u64 = 80;
/// The lowest acceptable conntrack timeout for idle connections. TCP keep-alive needs 2 h 11 min to detect a
/// dead peer.
const MIN_IDLE_TIMEOUT_S: u64 = 8_100;

/// Reports problems with service discovery on a node.
pub fn name_findings(node: &NodeDiagnosis) -> Vec<Problem> {
    let Some(services) = &node.services else { return Vec::new() };
    let ServiceDiagnosis { problem, tracked_connections, max_connections, idle_timeout_s, firewalls, .. } =
        services;
    let name = &node.name;
    let mut found = Vec::new();
    if let Some(network) = &services.network_problem {
        let means =
            &format!("private tasks cannot start on {name}, or cannot reach all other tasks from there");
        let text = network.text.clone();
        found.push(broken(ProblemKind::TaskNetwork, vec![name.clone()], text, means, &network.hint));
    } else if let Some(problem) = problem {
        let text = format!("job names do not work on {name}: {problem}");
        let means = "its tasks reach other jobs only by the addresses that `covey job endpoints` lists";
        let hint = "fix the cause; the agent retries every few seconds";
        found.push(broken(ProblemKind::Names, vec![name.clone()], text, means, hint));
    }
    if *max_connections > 0 && tracked_connections.saturating_mul(100) / max_connections > MAX_TRACKED_PERCENT
    {
        let text = format!("{name} tracks {tracked_connections} connections (limit {max_connections})");
        let means =
            "when the table is full, the kernel drops all new connections, those of other programs too";
        let hint = format!(
            "sysctl -w net.netfilter.nf_conntrack_max={}; a record takes about 300 bytes",
            max_connections * 4
        );
        found.push(broken(ProblemKind::Connections, vec![name.clone()], text, means, &hint));
    }
    if let Some(seconds) = idle_timeout_s.filter(|seconds| *seconds < MIN_IDLE_TIMEOUT_S) {
        let text = format!("{name} stops tracking idle connections after {seconds} s");
        let means = "a connection to a job by its name breaks if it is idle for longer and the server then sends first";
        let hint = "sysctl -w net.netfilter.nf_conntrack_tcp_timeout_established=432000";
        found.push(note(ProblemKind::IdleConnections, vec![name.clone()], text, means, hint));
    }
    found.extend(services.proxy_overload.map(|overload| overload_finding(name, overload)));
    for firewall in firewalls {
        let text = format!("the firewall {} on {name} drops connections to tasks", firewall.name);
        let means = "tasks on that node cannot resolve names, or cannot reach other tasks";
        let hint = firewall.commands.join("; ");
        found.push(broken(ProblemKind::Firewall, vec![name.clone()], text, means, &hint));
    }
    found
}

fn overload_finding(node: &str, overload: ProxyOverload) -> Problem {
    let limit = overload.limit;
    let nodes = vec![node.to_owned()];
    let raise = "covey set root/covey-proxy task.memory=SIZE raises the limit";
    if overload.has_shed {
        let text = format!("the proxy on {node} is overloaded: it has almost run out of memory");
        let means = "the node has closed connections, starting with the clients that had the most";
        return broken(ProblemKind::ProxyOverload, nodes, text, means, raise);
    }
    if overload.is_full {
        let text =
            format!("the proxy on {node} is overloaded: it has reached its limit of {limit} connections");
        let means = "the node has refused new connections to all domains; open connections keep working";
        return broken(ProblemKind::ProxyOverload, nodes, text, means, raise);
    }
    let text = format!("a client has used up its share of the {limit} connections of the proxy on {node}");
    let hint =
        format!("{raise}; if the client is your load balancer: covey cell set trusted-proxies=NETWORK");
    let means = "the node has refused further connections of that client";
    note(ProblemKind::ProxyClient, nodes, text, means, &hint)
}
