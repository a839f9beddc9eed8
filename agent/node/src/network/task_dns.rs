//! Chooses the DNS server for a task. `discovery` runs the responder and reports whether it works, and
//! `runner` queries this module at each start.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use agent_member::dir::store::Store;
use model::{ids::NodeId, network::Ipv4Net};
use tokio::{sync::watch, time::timeout};

/// The DNS suffix that all cells share.
pub const SUFFIX: &str = "covey.internal";
/// How long a starting task waits for the responder before it falls back to the host's DNS servers.
const START_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DnsState {
    /// The agent has just started.
    Starting,
    /// Name resolution works. Service addresses are in the given range.
    On(Ipv4Net),
    /// Like `On`, but the responder is stopped until the node gets a task.
    Idle(Ipv4Net),
    /// This node cannot resolve job names, for the given reason.
    Off(String),
}

/// The DNS state that is needed to start a task. Clones share their state.
#[derive(Clone)]
pub struct TaskDns {
    pub state: Arc<watch::Sender<DnsState>>,
    store: Store,
    /// The range of DNS server addresses. A task on the node's network queries the address that belongs to
    /// its owner.
    pub(crate) addresses: Ipv4Net,
    pub cell_name: String,
}

impl TaskDns {
    pub fn new(store: Store, node: NodeId, cell_name: String) -> TaskDns {
        // Pick one of the 1,024 subnets of 127.64.0.0/10, so that agents that share a machine's network are
        // unlikely to collide.
        let [high, low] = (node.0 as u16).to_be_bytes();
        let addresses = Ipv4Net::new_assert(Ipv4Addr::new(127, 64 | high & 63, low << 4, 0), 20);
        TaskDns { state: Arc::new(watch::Sender::new(DnsState::Starting)), store, addresses, cell_name }
    }

    /// Whether job names resolve on this node. Waits briefly if the responder is being started.
    pub(crate) async fn is_on(&self) -> bool {
        let mut state = self.state.subscribe();
        let is_known = |state: &DnsState| matches!(state, DnsState::On(_) | DnsState::Off(_));
        // After a timeout, an idle responder counts as on, because it has worked before and is only late.
        let _ = timeout(START_TIMEOUT, state.wait_for(is_known)).await;
        self.service_range().is_some()
    }

    /// Returns the range of service addresses, or `None` if they do not work on this node.
    pub fn service_range(&self) -> Option<Ipv4Net> {
        match *self.state.borrow() {
            DnsState::On(range) | DnsState::Idle(range) => Some(range),
            DnsState::Starting | DnsState::Off(_) => None,
        }
    }

    /// Returns the reason why name resolution does not work on this node, if any.
    pub fn problem(&self) -> Option<String> {
        match &*self.state.borrow() {
            DnsState::Off(problem) => Some(problem.clone()),
            DnsState::Starting | DnsState::On(_) | DnsState::Idle(_) => None,
        }
    }

    /// Builds a task's `resolv.conf` from `host`, the contents of the host's file.
    pub(crate) fn resolv_conf(&self, host: &str, server: Ipv4Addr, owner: &str) -> String {
        names::resolv_conf(host, server, owner, &self.cell_name, SUFFIX)
    }

    /// Returns the DNS server address of an owner or stack. Each has its own.
    pub async fn address(&self, owner: &str, stack: Option<&str>) -> io::Result<Ipv4Addr> {
        let name = stack.map_or_else(|| owner.to_string(), |stack| format!("{owner}/{stack}"));
        let number = self.store.owner_id_range(name).await.map_err(io::Error::other)?;
        // 0 is the network's address.
        let offset = (number + 1) & self.addresses.hostmask().to_bits();
        Ok(Ipv4Addr::from_bits(self.addresses.network().to_bits() | offset))
    }
}

/// Returns those of a task's `dns_servers` that the responder may query for it. `cell` has the ranges of task
/// and service addresses.
///
/// The responder sends from the node, where the task's network policy does not apply. Port 53 of the node's
/// other addresses is open to every task anyway.
pub(crate) fn forwardable_servers(servers: &[String], cell: &[Ipv4Net]) -> Vec<Ipv4Addr> {
    let is_outside = |address: &Ipv4Addr| {
        // This host, loopback, link-local, and everything from multicast upwards.
        let is_special = matches!(address.octets(), [0 | 127 | 224..=255, ..] | [169, 254, ..]);
        !is_special && !cell.iter().any(|range| range.contains(address))
    };
    // A private network has no IPv6.
    servers.iter().filter_map(|text| text.parse::<Ipv4Addr>().ok()).filter(is_outside).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_responder_queries_only_servers_that_a_task_could_reach_itself() {
        let cell = [Ipv4Net::new_assert(Ipv4Addr::new(10, 64, 0, 0), 16)];
        let servers = "0.0.0.0 127.0.0.53 169.254.169.254 224.0.0.251 240.3.0.1 255.255.255.255 10.64.1.2 \
                       ::1 ::ffff:127.0.0.1 2001:db8::1 10.0.0.2";
        let servers: Vec<String> = servers.split(' ').map(String::from).collect();
        assert_eq!(forwardable_servers(&servers, &cell), [Ipv4Addr::new(10, 0, 0, 2)]);
    }
}
