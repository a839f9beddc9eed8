//! A simulated network between ledgers, with delays, loss and partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Cursor,
    sync::{Arc, Mutex},
    time::Duration,
};

use ledger::Answer;
use model::ids::NodeId;
use openraft::{EmptyNode, Raft, impls::OneshotResponder};
use raft::{Batch, LedgerTypeConfig, RaftCallError, SendRpc, VoterUnreachable, handle_rpc};

use super::{
    raft_runtime::SimRuntime,
    runtime::{chance, random_in, sleep},
};

openraft::declare_raft_types!(
    /// openraft's type parameters for the simulation.
    pub(crate) SimTypeConfig:
        D = Batch,
        R = Vec<Answer>,
        NodeId = NodeId,
        Node = EmptyNode,
        Entry = openraft::Entry<SimTypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        Responder = OneshotResponder<SimTypeConfig>,
        AsyncRuntime = SimRuntime,
);

impl LedgerTypeConfig for SimTypeConfig {}

#[derive(Default)]
struct State {
    live: BTreeMap<NodeId, Raft<SimTypeConfig>>,
    /// One-way cuts: messages from the first node to the second are lost.
    cuts: BTreeSet<(NodeId, NodeId)>,
    /// Machines that neither send nor receive, because they are frozen.
    paused: BTreeSet<NodeId>,
    /// Nodes that have lost their ledger, and are not admitted again.
    lost_ledgers: BTreeSet<NodeId>,
    /// The message loss rate, in thousandths.
    loss: u64,
    /// Chunks of snapshots that were delivered.
    chunks: u64,
}

impl State {
    /// Whether messages from one node to the other are lost.
    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts.contains(&(from, to)) || self.paused.contains(&from) || self.paused.contains(&to)
    }
}

#[derive(Clone, Default)]
pub(crate) struct Net(Arc<Mutex<State>>);

impl Net {
    pub(crate) fn join(&self, node: NodeId, raft: Raft<SimTypeConfig>) {
        self.0.lock().unwrap().live.insert(node, raft);
    }

    pub(crate) fn leave(&self, node: NodeId) {
        self.0.lock().unwrap().live.remove(&node);
    }

    /// Marks a node as having lost its ledger.
    pub(crate) fn lose_ledger(&self, node: NodeId) {
        self.0.lock().unwrap().lost_ledgers.insert(node);
    }

    pub(crate) fn has_lost_ledger(&self, node: NodeId) -> bool {
        self.0.lock().unwrap().lost_ledgers.contains(&node)
    }

    /// Readmits a node, as a leader does before making it a learner.
    pub(crate) fn admit(&self, node: NodeId) {
        self.0.lock().unwrap().lost_ledgers.remove(&node);
    }

    pub(crate) fn set_loss(&self, per_mille: u64) {
        self.0.lock().unwrap().loss = per_mille;
    }

    pub(crate) fn cut(&self, from: NodeId, to: NodeId) {
        self.0.lock().unwrap().cuts.insert((from, to));
    }

    pub(crate) fn set_paused(&self, node: NodeId, is_paused: bool) {
        let paused = &mut self.0.lock().unwrap().paused;
        if is_paused {
            paused.insert(node);
        } else {
            paused.remove(&node);
        }
    }

    pub(crate) fn is_paused(&self, node: NodeId) -> bool {
        self.0.lock().unwrap().paused.contains(&node)
    }

    pub(crate) fn chunks(&self) -> u64 {
        self.0.lock().unwrap().chunks
    }

    pub(crate) fn heal(&self) {
        self.0.lock().unwrap().cuts.clear();
    }

    /// The delay of the next message.
    pub(crate) fn delay() -> Duration {
        let slow = chance(10);
        Duration::from_micros(random_in(if slow { 20_000..400_000 } else { 50..3_000 }))
    }

    /// Whether a message that arrives now is delivered.
    pub(crate) fn delivers(&self, from: NodeId, to: NodeId) -> bool {
        let state = self.0.lock().unwrap();
        !state.is_cut(from, to) && !chance(state.loss)
    }

    /// Whether the link is cut in at least one direction.
    pub(crate) fn is_cut(&self, one: NodeId, other: NodeId) -> bool {
        let state = self.0.lock().unwrap();
        state.is_cut(one, other) || state.is_cut(other, one)
    }

    /// Whether the link is cut in exactly one direction.
    pub(crate) fn is_cut_one_way(&self, one: NodeId, other: NodeId) -> bool {
        let state = self.0.lock().unwrap();
        state.is_cut(one, other) != state.is_cut(other, one)
    }

    /// Waits for the delay of a message. Returns whether it is delivered.
    pub(crate) async fn transmit(&self, from: NodeId, to: NodeId) -> bool {
        sleep(Net::delay()).await;
        self.delivers(from, to)
    }

    fn live(&self, node: NodeId) -> Option<Raft<SimTypeConfig>> {
        self.0.lock().unwrap().live.get(&node).cloned()
    }
}

#[derive(Debug)]
enum CallFailure {
    /// The connection was refused.
    Refused,
    /// The call or its response was lost.
    NoAnswer,
}

impl Net {
    /// The node's transport to the other voters. Lost calls never return: openraft has its own timeouts.
    pub(crate) fn send_rpc(&self, from: NodeId) -> SendRpc {
        let net = self.clone();
        Arc::new(move |to, call| {
            let net = net.clone();
            Box::pin(async move {
                match net.call(from, to, &call).await {
                    Ok(reply) => Ok(reply),
                    Err(CallFailure::Refused) => {
                        Err(VoterUnreachable { node: to, why: "it does not listen".into() })
                    }
                    Err(CallFailure::NoAnswer) => std::future::pending().await,
                }
            })
        })
    }

    async fn call(&self, from: NodeId, to: NodeId, call: &[u8]) -> Result<Vec<u8>, CallFailure> {
        if !self.transmit(from, to).await {
            return Err(CallFailure::NoAnswer);
        }
        let Some(raft) = self.live(to) else {
            // A running machine without an agent refuses connections, one that is off does not answer.
            return Err(if chance(500) { CallFailure::Refused } else { CallFailure::NoAnswer });
        };
        let admitted = !self.has_lost_ledger(to);
        let reply = match handle_rpc(&raft, admitted, call).await {
            Err(RaftCallError::Core { .. }) => return Err(CallFailure::NoAnswer),
            reply => reply.expect("what one voter says the other understands"),
        };
        if call.starts_with(b"{\"install") {
            self.0.lock().unwrap().chunks += 1;
        }
        if self.transmit(to, from).await { Ok(reply) } else { Err(CallFailure::NoAnswer) }
    }

    /// Whether the two could exchange messages now.
    pub(crate) fn reaches(&self, one: NodeId, other: NodeId) -> bool {
        !self.is_cut(one, other) && self.0.lock().unwrap().live.contains_key(&other)
    }
}
