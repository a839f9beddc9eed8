//! Which DNS server a task gets. `discovery` runs the responder and says whether it works; `runner` asks at each start.

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use oci::network::Subnet;
use placement::ids::NodeId;
use tokio::{sync::watch, time::timeout};

use crate::store::Store;

/// The domain of all cells.
pub(crate) const SUFFIX: &str = "covey.internal";
/// A task that starts waits this long at most for the responder. Then it gets the host's DNS servers.
const START_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum DnsState {
    /// The agent has just started.
    Starting,
    /// Names work. Service addresses are in this range.
    On(Subnet),
    /// This node cannot resolve names of jobs, and why.
    Off(String),
}

/// What the start of a task needs. Clones share their state.
#[derive(Clone)]
pub(crate) struct TaskDns {
    pub(crate) state: Arc<watch::Sender<DnsState>>,
    store: Store,
    /// Tasks on the node's network ask an address in this range, which belongs to their owner.
    pub(crate) addresses: Subnet,
    pub(crate) cell_name: String,
}

impl TaskDns {
    pub(crate) fn new(store: Store, node: NodeId, cell_name: String) -> TaskDns {
        // Agents that share a machine's network use different ones of 1,024 parts of 127.64.0.0/10, most likely.
        let [high, low] = (node.0 as u16).to_be_bytes();
        let addresses = Subnet::of(Ipv4Addr::new(127, 64 | high & 63, low << 4, 0), 20);
        TaskDns { state: Arc::new(watch::Sender::new(DnsState::Starting)), store, addresses, cell_name }
    }

    /// The DNS server of the owner's tasks on the node's network. None: names do not work on this node.
    pub(crate) async fn server(&self, owner: &str, stack: Option<&str>) -> Option<Ipv4Addr> {
        let mut state = self.state.subscribe();
        let known = timeout(START_TIMEOUT, state.wait_for(|state| *state != DnsState::Starting)).await;
        let on = known.is_ok_and(|state| state.is_ok_and(|state| matches!(*state, DnsState::On(_))));
        if on { self.address(owner, stack).await.ok() } else { None }
    }

    /// The range of service addresses. None: they do not work on this node.
    pub(crate) fn service_range(&self) -> Option<Subnet> {
        match *self.state.borrow() {
            DnsState::On(range) => Some(range),
            DnsState::Starting | DnsState::Off(_) => None,
        }
    }

    /// Why names do not work on this node.
    pub(crate) fn problem(&self) -> Option<String> {
        match &*self.state.borrow() {
            DnsState::Off(problem) => Some(problem.clone()),
            DnsState::Starting | DnsState::On(_) => None,
        }
    }

    /// The content of `resolv.conf`. `host`: that of the host.
    pub(crate) fn resolv_conf(&self, host: &str, server: Ipv4Addr, owner: &str) -> String {
        names::resolv_conf(host, server, owner, &self.cell_name, SUFFIX)
    }

    /// Each owner has one, and so has each stack.
    pub(crate) async fn address(&self, owner: &str, stack: Option<&str>) -> Result<Ipv4Addr, String> {
        let name = stack.map_or_else(|| owner.to_string(), |stack| format!("{owner}/{stack}"));
        let number = self.store.owner_id_range(name).await?;
        // 0 is the network's address.
        Ok(self.addresses.address(u16::try_from(number + 1).unwrap_or(u16::MAX)))
    }
}
