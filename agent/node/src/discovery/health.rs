//! Diagnoses what can break service discovery on this node: the connection tracking table, and other
//! firewalls.

use std::{fs, path::Path, process::Command};

use serde_json::Value;
use wire::diagnosis::{BlockingFirewall, ServiceDiagnosis};

use super::blocks;
use crate::runner::Containers;

/// The iptables pattern that matches the links to containers and the mesh device.
const LINKS: &str = "cv+";

/// Diagnoses the node's network. Blocks while it runs other firewalls' commands, unless `firewalls` already has
/// their result.
pub fn diagnose(containers: &Containers, firewalls: Option<Vec<BlockingFirewall>>) -> ServiceDiagnosis {
    let setting = |name: &str| {
        let text = fs::read_to_string(Path::new("/proc/sys/net/netfilter").join(name)).ok()?;
        text.trim().parse().ok()
    };
    ServiceDiagnosis {
        problem: containers.dns.problem(),
        network_problem: blocks::examine(containers).problem,
        refused: containers.network.refusals(),
        tracked_connections: setting("nf_conntrack_count").unwrap_or(0),
        max_connections: setting("nf_conntrack_max").unwrap_or(0),
        idle_timeout_s: setting("nf_conntrack_tcp_timeout_established"),
        firewalls: firewalls
            .unwrap_or_else(|| [ufw(), firewalld(), nftables()].into_iter().flatten().collect()),
    }
}

fn ufw() -> Option<BlockingFirewall> {
    let enabled =
        fs::read_to_string("/etc/ufw/ufw.conf").ok()?.lines().any(|line| line.trim() == "ENABLED=yes");
    let rules = enabled.then(|| output("iptables", &["-w", "-S"])).flatten()?;
    ufw_lacks(&rules)
}

/// Returns the ufw commands that are still needed, given the output of `iptables -S`.
fn ufw_lacks(rules: &str) -> Option<BlockingFirewall> {
    let mut commands = Vec::new();
    if !rules.lines().any(|rule| rule.contains("ufw-") && rule.contains(LINKS) && rule.contains("ACCEPT")) {
        commands.push(format!("ufw allow in on {LINKS}"));
        commands.push(format!("ufw route allow in on {LINKS}"));
        commands.push(format!("ufw route allow out on {LINKS}"));
    }
    (!commands.is_empty()).then(|| BlockingFirewall { name: "ufw".into(), commands })
}

fn firewalld() -> Option<BlockingFirewall> {
    if output("firewall-cmd", &["--state"])?.trim() != "running" {
        return None;
    }
    let trusted = output("firewall-cmd", &["--zone=trusted", "--list-interfaces"])?;
    let commands = vec![
        format!("firewall-cmd --permanent --zone=trusted --add-interface={LINKS}"),
        "firewall-cmd --reload".to_string(),
    ];
    (!trusted.split_whitespace().any(|link| link == LINKS))
        .then(|| BlockingFirewall { name: "firewalld".into(), commands })
}

fn nftables() -> Option<BlockingFirewall> {
    let rules = |table: &str| output("nft", &["--terse", "list", "table", table]);
    nftables_lacks(&output("nft", &["--json", "list", "chains"])?, rules)
}

/// Finds chains that drop forwarded packets in tables that do not mention the tasks' links. `rules` returns
/// the rules of a table.
fn nftables_lacks(chains: &str, rules: impl Fn(&str) -> Option<String>) -> Option<BlockingFirewall> {
    let chains: Value = serde_json::from_str(chains).ok()?;
    let mut commands = Vec::new();
    for chain in chains["nftables"].as_array()?.iter().map(|item| &item["chain"]) {
        let [family, table, name] =
            ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or_default());
        let drops =
            ["ip", "inet"].contains(&family) && chain["hook"] == "forward" && chain["policy"] == "drop";
        // `FORWARD` belongs to iptables, and so to ufw or Docker.
        if drops && name != "FORWARD" && !rules(&format!("{family} {table}"))?.contains("\"cv*\"") {
            let accept = |packets| format!("nft 'insert rule {family} {table} {name} {packets} accept'");
            commands.extend(["iifname \"cv*\"", "oifname \"cv*\"", "ct status dnat"].map(accept));
        }
    }
    (!commands.is_empty()).then(|| BlockingFirewall { name: "nftables".into(), commands })
}

/// Allows covey's links in the `DOCKER-USER` chain, because Docker otherwise drops forwarded packets. Does
/// nothing without Docker.
pub(super) fn accept_in_docker() {
    for direction in ["-i", "-o"] {
        let rule = ["DOCKER-USER", direction, LINKS, "-j", "ACCEPT"];
        let run = |action| output("iptables", &[&["-w", action], &rule[..]].concat()).is_some();
        if output("iptables", &["-w", "-S", "DOCKER-USER"]).is_some() && !run("-C") {
            match run("-I") {
                true => tracing::info!("iptables -I {}: Docker would drop packets of tasks", rule.join(" ")),
                false => tracing::warn!(
                    "Docker's firewall may drop packets of tasks: cannot add a rule to DOCKER-USER"
                ),
            }
        }
    }
}

/// Returns a command's standard output, or `None` if it is not installed or fails.
fn output(program: &str, args: &[&str]) -> Option<String> {
    let output = Command::new(program).args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_that_drops_forwarded_packets_needs_the_links_of_tasks() {
        let first = |hook: &str, policy: &str, rules: &str| {
            let chain = serde_json::json!({"family": "inet", "table": "own", "name": "pass", "hook": hook, "policy": policy});
            let chains = serde_json::json!({"nftables": [{"metainfo": {}}, {"chain": chain}]});
            Some(nftables_lacks(&chains.to_string(), |_| Some(rules.into()))?.commands.remove(0))
        };
        let command = r#"nft 'insert rule inet own pass iifname "cv*" accept'"#;
        assert_eq!(first("forward", "drop", "").as_deref(), Some(command));
        assert_eq!(first("forward", "drop", r#"iifname "cv*" accept"#), None);
        assert_eq!([first("forward", "accept", ""), first("input", "drop", "")], [None, None]);
    }

    #[test]
    fn ufw_needs_the_links_of_tasks() {
        let commands = |rules: &str| ufw_lacks(rules).map(|firewall| firewall.commands.len());
        assert_eq!(commands("-P INPUT DROP\n-A ufw-user-input -p tcp -m tcp --dport 22 -j ACCEPT"), Some(3));
        assert_eq!(commands("-A DOCKER-USER -i cv+ -j ACCEPT"), Some(3));
        assert_eq!(commands("-A ufw-user-forward -i cv+ -j ACCEPT"), None);
    }
}
