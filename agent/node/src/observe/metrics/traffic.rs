//! The access log and the request metrics of this node's proxy, and queries for those of all public nodes.

mod reader;

use std::{collections::BTreeSet, sync::Mutex, time::Duration};

use agent_core::monitoring::metrics::{
    load::Sample,
    traffic::{
        Traffic,
        exposition::{Exposition, lost_bytes},
    },
};
use agent_member::cell::Cell;
use host::{clock, sync::locked};
use model::ids::{JobKey, NodeId};
use wire::{
    observe::traffic::{AccessPage, AccessQuery, CellTraffic, NodeTraffic},
    peer_request::monitoring,
};

pub(crate) use self::reader::run;

/// How long to wait for a public node's counters.
const COUNTERS_TIMEOUT: Duration = Duration::from_secs(2);

/// What this node knows about the requests for domains.
#[derive(Default)]
pub struct ProxyTraffic {
    own: Mutex<Traffic>,
    public_nodes: Mutex<BTreeSet<NodeId>>,
}

impl ProxyTraffic {
    /// Returns the nodes that have a task of the proxy.
    pub fn public_nodes(&self) -> BTreeSet<NodeId> {
        locked(&self.public_nodes).clone()
    }

    /// Returns a part of a job's access log on this node.
    pub fn page(&self, job: &JobKey, query: AccessQuery) -> AccessPage {
        locked(&self.own).page(job, query)
    }

    /// Returns the number of a job's requests on this node so far, in thousandths.
    pub(super) fn requests_milli(&self, job: &JobKey) -> Sample {
        locked(&self.own).requests_milli(job)
    }

    /// Returns a job's counters on this node.
    pub fn of_node(&self, cell: &Cell, job: &JobKey) -> NodeTraffic {
        let counters = locked(&self.own).counters(job, clock::now().wall_ms);
        NodeTraffic { node: cell.me(), ..counters }
    }

    /// Collects a job's counters from all public nodes. This needs no placer, but only a full node may ask others.
    pub async fn of_cell(&self, cell: &Cell, job: &JobKey) -> CellTraffic {
        let mut all = CellTraffic::default();
        let mut missing = self.public_nodes();
        if missing.remove(&cell.me()) {
            all.nodes.push(self.of_node(cell, job));
        }
        let alive: Vec<NodeId> = missing.iter().copied().filter(|node| cell.peers.is_alive(*node)).collect();
        let request = monitoring::ask::Traffic { job: job.clone() };
        let mut asked = cell.peers.ask_each(alive, &request, COUNTERS_TIMEOUT);
        while let Some((node, response)) = asked.next().await {
            if let Ok(counters) = response {
                missing.remove(&node);
                all.nodes.push(NodeTraffic { node, ..counters });
            }
        }
        all.missing = missing.into_iter().map(|node| cell.name(node)).collect();
        all
    }

    /// Renders this node's counters for Prometheus. The text is empty unless the node is public.
    pub fn exposition(&self, cell: &Cell) -> String {
        if !self.public_nodes().contains(&cell.me()) {
            return String::new();
        }
        let node = cell.own_name();
        let mut page = Exposition::default();
        let jobs = locked(&self.own).jobs();
        for job in jobs {
            page.add(&node, &job, &self.of_node(cell, &job).series);
        }
        let lost = locked(&self.own).lost_bytes;
        [page.finish(), lost_bytes(&node, lost)].concat()
    }
}
