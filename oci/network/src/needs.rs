//! Everything that a node's network needs from its host, and how it comes back after another program has changed
//! it. `docs/host.md` has the same list.
//!
//! | Need | Restored by |
//! |---|---|
//! | The table of packet rules, with its rules and elements | [`Networks::restore`] |
//! | Forwarding on each link, and no IPv6 on covey's own | [`Networks::restore`] |
//! | The node's addresses, its routes, and links that are up | [`Networks::restore`] |
//! | The size and the timeouts of the table of connections | [`Networks::restore_settings`] |
//! | The IPsec policies that stop containers while the rules are missing | [`Networks::restore_interlock`] |
//! | Two rules in Docker's chain `DOCKER-USER` | [`restore_docker_rules`] |
//! | A link to each container | Nothing, see [`Networks::unlinked`] |
//!
//! The mesh device and the tables of limits are recreated by the loops that use them. Other firewalls are never
//! changed.

use std::{fs, io, process::Command};

use crate::{Networks, error::Error, interlock, links::ALL_LINKS};

/// A sysctl that covey raises to a minimum, and never lowers.
struct Minimum {
    name: &'static str,
    value: u64,
}

/// The kernel's default for machines with more than 4 GB of memory. A full table takes 80 MB.
///
/// NAT rules make the kernel track every connection on the machine until two minutes after it ends, and it
/// drops packets when the table is full.
const TABLE_SIZE: Minimum = Minimum { name: "net.netfilter.nf_conntrack_max", value: 1 << 18 };

/// How many seconds a connection may be silent. Without its entry, a response is not translated back and gets
/// lost. The namespaces of containers do not track connections.
const TIMEOUTS: [Minimum; 3] = [
    Minimum { name: "net.netfilter.nf_conntrack_tcp_timeout_established", value: 86_400 },
    // A half-closed connection is in the first state until its FIN is acknowledged, and then in the second.
    Minimum { name: "net.netfilter.nf_conntrack_tcp_timeout_fin_wait", value: 3_600 },
    Minimum { name: "net.netfilter.nf_conntrack_tcp_timeout_close_wait", value: 3_600 },
];

const DOCKER_CHAIN: &str = "DOCKER-USER";

impl Minimum {
    /// Raises the setting if it is too low. A setting that the kernel lacks is ignored.
    fn raise(&self) -> io::Result<()> {
        let path = format!("/proc/sys/{}", self.name.replace('.', "/"));
        let now: Option<u64> = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
        if now.is_some_and(|now| now < self.value) {
            fs::write(&path, self.value.to_string())?;
            tracing::info!("raised {} to {}", self.name, self.value);
        }
        Ok(())
    }
}

impl Networks {
    /// Restores the packet rules, forwarding, links and routes, and adapts forwarding to new links and to
    /// `ip_forward`. Returns whether rules were missing. [`crate::Monitor`] signals when to call this.
    pub fn restore(&self) -> Result<bool, Error> {
        let rules = &mut *self.rules.lock();
        let Some(topology) = rules.topology.clone() else { return Ok(false) };
        let was_missing = self.table(rules)?.restore()?;
        self.install(rules, topology)?;
        self.park_trapped(self.table(rules)?)?;
        Ok(was_missing)
    }

    /// Makes containers lose their connections whenever the packet rules are missing. Does nothing until the network
    /// is enabled.
    ///
    /// The effect outlasts the agent, and the rules of covey 2.0 would let no packet pass. Call this only if the node
    /// cannot return to that version.
    pub fn restore_interlock(&self) -> Result<(), Error> {
        let rules = self.rules.lock();
        let Some(topology) = &rules.topology else { return Ok(()) };
        interlock::cover(self.node, &topology.blocks)
            .map_err(Error::step("add IPsec policies with the kernel module xfrm_user"))
    }

    /// Raises the settings of the table of connections while the network is enabled. Returns the timeouts that stay
    /// too short, as arguments for `sysctl -w`.
    pub fn restore_settings(&self) -> Vec<String> {
        if self.rules.lock().topology.is_none() {
            return Vec::new();
        }
        // Only the initial network namespace may change the size. A table that fills up is reported separately.
        let _ = TABLE_SIZE.raise();
        let short = TIMEOUTS.iter().filter(|timeout| timeout.raise().is_err());
        short.map(|timeout| format!("{}={}", timeout.name, timeout.value)).collect()
    }
}

/// Allows covey's links in Docker's chain, because Docker otherwise drops forwarded packets. Returns whether a rule
/// was missing. Does nothing without Docker.
///
/// This runs `iptables`, so it does so only if the [`crate::Monitor`] `has_seen_change`, or if the machine uses the
/// legacy iptables, which sends no notifications.
pub fn restore_docker_rules(has_seen_change: bool) -> Result<bool, Error> {
    let is_legacy = || fs::read_to_string("/proc/net/ip_tables_names").is_ok_and(|it| it.contains("filter"));
    if !has_seen_change && !is_legacy() {
        return Ok(false);
    }
    let Ok(present) = iptables(&format!("-S {DOCKER_CHAIN}")) else { return Ok(false) };
    let mut was_missing = false;
    for direction in ["-i", "-o"] {
        let rule = format!("{DOCKER_CHAIN} {direction} {ALL_LINKS}+ -j ACCEPT");
        if !present.contains(&rule) {
            iptables(&format!("-I {rule}")).map_err(Error::step(format!("run `iptables -I {rule}`")))?;
            was_missing = true;
        }
    }
    Ok(was_missing)
}

/// Runs `iptables`, and returns its output.
fn iptables(arguments: &str) -> io::Result<String> {
    let output = Command::new("iptables").arg("-w").args(arguments.split(' ')).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
