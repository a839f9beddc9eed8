//! The handle of the placer's loop (`daemon::placer`). Every agent has one, but only that of the active
//! placer has a view of the cell.

use std::collections::BTreeMap;

use agent_core::place::PlacerCore;
use model::ids::{NodeId, Uid};
use placement::view::{NodeView, ProxyVerdict};
use tokio::sync::{mpsc::UnboundedSender, oneshot, watch};
use wire::load::NodeLoad;

use crate::cell::session::PlacerEnd;

/// A message to the placer's loop.
pub enum PlacerMsg {
    Session(PlacerEnd),
    /// An attempt to reach a node is over: the session could not be opened, or has ended.
    Over {
        node: NodeId,
        attempt: u64,
    },
    /// The machine of a dead member does not respond.
    MachineSilent(NodeId),
    /// The verdicts of all gates on the proxy's metrics.
    ProxyGates(BTreeMap<Uid, ProxyVerdict>),
    /// The responses to one round of load queries.
    Loads(BTreeMap<NodeId, NodeLoad>),
    /// The result of this node's activation.
    Proposed {
        done: bool,
    },
    Read(Box<dyn FnOnce(&PlacerCore) + Send>),
}

/// Properties that a node's agent has reported.
#[derive(Debug, Clone)]
pub struct AboutNode {
    pub rack: Option<String>,
    pub zone: Option<String>,
    /// The highest ledger level that the agent supports.
    pub ledger_level: u32,
    pub disk_failed: bool,
}

/// Reads the state of the placer's loop.
#[derive(Clone)]
pub struct PlacerHandle {
    pub inbox: UnboundedSender<PlacerMsg>,
    pub changed: watch::Receiver<u64>,
}

impl PlacerHandle {
    /// Runs `look` on the placer's core and returns its result, or `None` if the loop has ended.
    pub async fn read<T: Send + 'static>(
        &self,
        look: impl FnOnce(&PlacerCore) -> T + Send + 'static,
    ) -> Option<T> {
        let (tell, told) = oneshot::channel();
        let look = move |core: &PlacerCore| {
            if !tell.is_closed() {
                // The caller may have stopped waiting.
                let _ = tell.send(look(core));
            }
        };
        self.inbox.send(PlacerMsg::Read(Box::new(look))).ok()?;
        told.await.ok()
    }

    /// The properties of all nodes that have reported. Empty while another node is the placer.
    pub async fn nodes(&self) -> BTreeMap<NodeId, AboutNode> {
        let nodes = self.read(|core| {
            let nodes = core.view().map(|(_, view)| view.nodes.iter());
            let about = |(id, node): (&NodeId, &NodeView)| {
                let info = node.info.as_ref()?;
                let rack = info.labels.get("rack").cloned();
                let zone = info.labels.get("zone").cloned();
                Some((
                    *id,
                    AboutNode { rack, zone, ledger_level: info.ledger_level, disk_failed: info.disk_failed },
                ))
            };
            nodes.into_iter().flatten().filter_map(about).collect()
        });
        nodes.await.unwrap_or_default()
    }

    /// Changes whenever the result of a read may have changed.
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }
}
