//! Diagnoses what can break service discovery on this node: the connection tracking table, and other
//! firewalls.

use std::{fs, path::Path, process::Command, time::Duration};

use host::sync::locked;
use serde_json::Value;
use tokio::{task::spawn_blocking, time::sleep};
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
    let port = containers.cell.peers.transport().local_addr().ok().map(|address| address.port());
    ServiceDiagnosis {
        problem: containers.dns.problem(),
        network_problem: blocks::diagnose(containers),
        refused: containers.network.refusals(),
        failed_ports: locked(&containers.network.failed_ports).clone(),
        proxy_overload: containers.network.proxy.overload(),
        tracked_connections: setting("nf_conntrack_count").unwrap_or(0),
        max_connections: setting("nf_conntrack_max").unwrap_or(0),
        short_timeouts: containers.networks.restore_settings(),
        firewalls: firewalls.unwrap_or_else(|| {
            [iptables(port), firewalld(port), nftables(port)].into_iter().flatten().collect()
        }),
    }
}

/// Watches the packet rules of other programs.
#[derive(Debug)]
pub struct FirewallWatch {
    fingerprint: Option<u64>,
}

impl FirewallWatch {
    const INTERVAL: Duration = Duration::from_secs(10);

    /// Starts with the current rules.
    pub async fn start() -> Self {
        Self { fingerprint: Self::read().await }
    }

    /// Waits until the rules have changed since the previous call. Cancelling it loses no change.
    pub async fn changed(&mut self) {
        loop {
            sleep(Self::INTERVAL).await;
            let fingerprint = Self::read().await;
            if std::mem::replace(&mut self.fingerprint, fingerprint) != fingerprint {
                return;
            }
        }
    }

    async fn read() -> Option<u64> {
        spawn_blocking(oci_network::firewall_fingerprint).await.ok().flatten()
    }
}

/// A way that the packets of tasks take through a firewall.
struct Passage {
    /// The netfilter hook.
    hook: &'static str,
    /// How iptables, nft and ufw select the link.
    iptables: &'static str,
    nft: &'static str,
    ufw: &'static str,
}

/// Tasks need the input hook for DNS, and to reach tasks on the host network.
const PASSAGES: [Passage; 3] = [
    Passage { hook: "input", iptables: "-i", nft: "iifname", ufw: "allow in" },
    Passage { hook: "forward", iptables: "-i", nft: "iifname", ufw: "route allow in" },
    Passage { hook: "forward", iptables: "-o", nft: "oifname", ufw: "route allow out" },
];

/// Returns the node's UDP port, unless the rules name it. Rules can admit the other nodes in many ways, so this is
/// no finding of its own: it only completes the commands for a firewall that blocks tasks.
fn unnamed(port: Option<u16>, rules: &str) -> Option<u16> {
    port.filter(|port| {
        !rules.split(|c: char| !c.is_ascii_digit()).any(|number| number.parse::<u16>() == Ok(*port))
    })
}

fn iptables(port: Option<u16>) -> Option<BlockingFirewall> {
    let ufw = fs::read_to_string("/etc/ufw/ufw.conf").unwrap_or_default();
    let has_ufw = ufw.lines().any(|line| line.trim() == "ENABLED=yes");
    iptables_lacks(&output("iptables", &["-w", "-S"])?, has_ufw, port)
}

/// Returns the commands that are still needed, given the output of `iptables -S` and whether ufw manages it.
fn iptables_lacks(rules: &str, has_ufw: bool, port: Option<u16>) -> Option<BlockingFirewall> {
    let mut commands = Vec::new();
    for Passage { hook, iptables, ufw, .. } in PASSAGES {
        let chain = hook.to_uppercase();
        let catch_alls =
            [format!("-P {chain} DROP"), format!("-A {chain} -j DROP"), format!("-A {chain} -j REJECT")];
        let drops = rules.lines().any(|rule| catch_alls.iter().any(|catch_all| rule.starts_with(catch_all)));
        let accepts_in = |chain: &str| {
            let start = format!("-A {chain} {iptables} {LINKS} ");
            rules.lines().any(|rule| rule.starts_with(&start) && rule.ends_with("-j ACCEPT"))
        };
        let accepts = accepts_in(&chain)
            || accepts_in(&format!("ufw-user-{hook}"))
            || hook == "forward" && accepts_in("DOCKER-USER");
        if drops && !accepts {
            commands.push(match has_ufw {
                true => format!("ufw {ufw} on {LINKS}"),
                false => format!("iptables -I {chain} {iptables} {LINKS} -j ACCEPT"),
            });
            commands.extend(unnamed(port, rules).filter(|_| hook == "input").map(|port| match has_ufw {
                true => format!("ufw allow {port}/udp"),
                false => format!("iptables -I INPUT -p udp --dport {port} -j ACCEPT"),
            }));
        }
    }
    let name = if has_ufw { "ufw" } else { "iptables" };
    (!commands.is_empty()).then(|| BlockingFirewall { name: name.into(), commands })
}

fn firewalld(port: Option<u16>) -> Option<BlockingFirewall> {
    if output("firewall-cmd", &["--state"])?.trim() != "running" {
        return None;
    }
    let trusted = output("firewall-cmd", &["--zone=trusted", "--list-interfaces"])?;
    if trusted.split_whitespace().any(|link| link == LINKS) {
        return None;
    }
    let zones = output("firewall-cmd", &["--list-all-zones"]).unwrap_or_default();
    let mut commands = vec![format!("firewall-cmd --permanent --zone=trusted --add-interface={LINKS}")];
    commands
        .extend(unnamed(port, &zones).map(|port| format!("firewall-cmd --permanent --add-port={port}/udp")));
    commands.push("firewall-cmd --reload".to_string());
    Some(BlockingFirewall { name: "firewalld".into(), commands })
}

fn nftables(port: Option<u16>) -> Option<BlockingFirewall> {
    let rules = |chain: &str| output("nft", &["--terse", "list", "chain", chain]);
    nftables_lacks(&output("nft", &["--json", "list", "chains"])?, rules, port)
}

/// Finds chains that drop packets by default and do not mention the tasks' links. `rules` returns the rules of
/// a chain.
fn nftables_lacks(
    chains: &str,
    rules: impl Fn(&str) -> Option<String>,
    port: Option<u16>,
) -> Option<BlockingFirewall> {
    let chains: Value = serde_json::from_str(chains).ok()?;
    let mut commands = Vec::new();
    for chain in chains["nftables"].as_array()?.iter().map(|item| &item["chain"]) {
        let [family, table, name] =
            ["family", "table", "name"].map(|key| chain[key].as_str().unwrap_or_default());
        let is_of_iptables = ["INPUT", "FORWARD"].contains(&name) && family == "ip";
        if !["ip", "inet"].contains(&family) || chain["policy"] != "drop" || is_of_iptables {
            continue;
        }
        let path = format!("{family} {table} {name}");
        let Some(rules) = rules(&path) else { continue };
        for passage in PASSAGES.iter().filter(|passage| chain["hook"] == passage.hook) {
            let packets = format!("{} \"cv*\"", passage.nft);
            if !rules.contains(&packets) {
                commands.push(format!("nft 'insert rule {path} {packets} accept'"));
                let closed = unnamed(port, &rules).filter(|_| passage.hook == "input");
                commands
                    .extend(closed.map(|port| format!("nft 'insert rule {path} udp dport {port} accept'")));
            }
        }
    }
    (!commands.is_empty()).then(|| BlockingFirewall { name: "nftables".into(), commands })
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
    fn a_chain_that_drops_packets_needs_the_links_of_tasks() {
        let first = |hook: &str, policy: &str, rules: &str| {
            let chain = serde_json::json!({"family": "inet", "table": "own", "name": "pass", "hook": hook, "policy": policy});
            let chains = serde_json::json!({"nftables": [{"metainfo": {}}, {"chain": chain}]});
            Some(nftables_lacks(&chains.to_string(), |_| Some(rules.into()), Some(7411))?.commands.remove(0))
        };
        let command = r#"nft 'insert rule inet own pass iifname "cv*" accept'"#;
        assert_eq!(first("forward", "drop", "").as_deref(), Some(command));
        assert_eq!(first("input", "drop", "").as_deref(), Some(command));
        assert_eq!(first("input", "drop", r#"iifname "cv*" accept"#), None);
        assert!(first("forward", "drop", r#"iifname "cv*" accept"#).is_some_and(|it| it.contains("oifname")));
        assert_eq!([first("forward", "accept", ""), first("output", "drop", "")], [None, None]);
    }

    #[test]
    fn iptables_and_ufw_need_each_of_three_rules_and_the_port() {
        let commands = |rules: &str, has_ufw| {
            iptables_lacks(rules, has_ufw, Some(7411)).map(|it| it.commands).unwrap_or_default()
        };
        let closed = "-P INPUT DROP\n-P FORWARD DROP\n";
        assert_eq!(commands(closed, true).len(), 4);
        let routed =
            format!("{closed}-A ufw-user-forward -i cv+ -j ACCEPT\n-A DOCKER-USER -o cv+ -j ACCEPT\n");
        assert_eq!(commands(&routed, true), ["ufw allow in on cv+", "ufw allow 7411/udp"]);
        let with_port =
            format!("{routed}-A ufw-user-input -s 10.0.0.0/8 -p udp -m udp --dport 7411 -j ACCEPT");
        assert_eq!(commands(&with_port, true), ["ufw allow in on cv+"]);
        assert!(commands(&format!("{routed}-A ufw-user-input -i cv+ -j ACCEPT"), true).is_empty());
        let rejecting = "-P INPUT ACCEPT\n-A INPUT -j REJECT --reject-with icmp-host-prohibited";
        assert_eq!(
            commands(rejecting, false),
            ["iptables -I INPUT -i cv+ -j ACCEPT", "iptables -I INPUT -p udp --dport 7411 -j ACCEPT"]
        );
        assert!(commands("-P INPUT ACCEPT\n-P FORWARD ACCEPT", false).is_empty());
    }
}
