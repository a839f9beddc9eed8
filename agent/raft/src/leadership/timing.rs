//! The state that all parts of `leadership` share, and the transport that keeps its measurements current.

use std::{sync::Arc, time::Duration};

use host::clock;
use model::ids::NodeId;
use openraft::{EmptyNode, RaftMetrics, ServerState, StoredMembership};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    link::{Link, Reported},
    quorum::Quorum,
    voter::{PROMISE_MS, Voter},
};
use crate::{SendRpc, VoterUnreachable, network::MAX_APPEND_BYTES, rpc::is_append};

/// The timeout of an ordinary append on a LAN. It is short, because the next append waits for this one.
const APPEND_TIMEOUT_MS: u64 = 500;
/// The timeout of a vote, a large entry or a chunk of a snapshot on a LAN.
const CALL_TIMEOUT_MS: u64 = 10_000;
const MAX_REPORTED_COMMIT_MS: u64 = 10_000;

pub(super) fn now_ms() -> u64 {
    clock::now().mono_ms
}

/// One lock protects both the lease and the votes, so that a node never votes while it relies on its lease.
#[derive(Debug, Default)]
pub(crate) struct Timing {
    pub(super) quorum: Quorum,
    pub(super) voter: Voter,
    members: Arc<StoredMembership<NodeId, EmptyNode>>,
    /// When the Raft core last published metrics.
    pub(super) observed_ms: u64,
    /// When a leader last asked for an extension.
    pub(super) extension_asked_ms: u64,
    /// The leader's round trip to this node.
    pub(super) leader_round_trip: Reported,
    /// The leader's estimate of the time for a commit.
    pub(super) leader_commit: Reported,
    pub(super) is_candidacy_forbidden: bool,
    pub(super) is_suspended: bool,
}

impl Timing {
    pub(crate) fn shared(me: NodeId) -> Arc<Mutex<Timing>> {
        Arc::new(Mutex::new(Timing { quorum: Quorum::new(me), ..Timing::default() }))
    }

    /// Records Raft's metrics, and returns whether the members or this node's leadership have changed.
    pub(super) fn observe(&mut self, metrics: &RaftMetrics<NodeId, EmptyNode>, now_ms: u64) -> bool {
        let leading = (metrics.state == ServerState::Leader).then_some(metrics.vote);
        let has_changed = self.members != metrics.membership_config || self.quorum.leading() != leading;
        if has_changed {
            self.members = metrics.membership_config.clone();
            let nodes = self.members.nodes().map(|(node, _)| *node).collect();
            self.quorum.set_members(self.members.membership().get_joint_config().clone(), &nodes);
        }
        self.quorum.observe(leading, metrics.millis_since_quorum_ack, now_ms);
        self.quorum.observe_log(metrics.last_log_index, now_ms);
        self.voter.observe(metrics.vote, now_ms);
        self.observed_ms = now_ms;
        has_changed
    }

    /// See `LedgerHandle::millis_since_quorum_ack`.
    pub(super) fn lease_age_ms(&self, now_ms: u64) -> Option<u64> {
        let vote = self.quorum.leading()?;
        let age_ms = self.quorum.age_ms(now_ms);
        // The leader is part of its own quorum. Once it may have voted, a late response must not revive the lease.
        Some(if self.voter.supports(vote) { age_ms } else { age_ms.max(PROMISE_MS) })
    }

    pub(super) fn may_vote(&self, now_ms: u64) -> bool {
        self.voter.promise_left_ms(now_ms) == 0
            && self.lease_age_ms(now_ms).is_none_or(|age_ms| age_ms >= PROMISE_MS)
    }

    /// Estimates the time for a commit. The leader flushes first, and its append may wait for a heartbeat.
    pub(super) fn commit_ms(&self, flush_ms: u64, now_ms: u64) -> u64 {
        if self.quorum.leading().is_none() {
            return self.leader_commit.get(now_ms).min(MAX_REPORTED_COMMIT_MS).max(2 * flush_ms);
        }
        let append_ms = |link: &Link| 2 * link.round_trip_ms() + link.flush_ms(now_ms).max(flush_ms);
        flush_ms + self.quorum.fastest_ms(now_ms, append_ms)
    }

    /// Estimates the time from a pre-vote to the winner's first message. Four writes happen in between.
    pub(super) fn election_ms(&self, flush_ms: u64, now_ms: u64) -> u64 {
        let round_trip_ms = self.quorum.fastest_ms(now_ms, Link::round_trip_ms);
        2 * round_trip_ms.max(self.leader_round_trip.get(now_ms)) + 4 * flush_ms
    }

    fn allowance_ms(&self, node: NodeId, bytes: u64, now_ms: u64) -> u64 {
        self.quorum.links.get(&node).map_or(0, |link| link.allowance_ms(bytes, now_ms))
    }
}

/// Wraps a transport so that it measures each call, and applies a timeout that fits the node's distance and disk.
/// It also drops all calls of a leader that receives nothing.
pub(crate) fn timed(send: SendRpc, timing: Arc<Mutex<Timing>>) -> SendRpc {
    Arc::new(move |node, call| Box::pin(timed_call(send.clone(), timing.clone(), node, call)))
}

async fn timed_call(
    send: SendRpc,
    timing: Arc<Mutex<Timing>>,
    node: NodeId,
    call: Vec<u8>,
) -> Result<Vec<u8>, VoterUnreachable> {
    let sent_ms = now_ms();
    if timing.lock().quorum.is_isolated(sent_ms) {
        let why = "this node cannot reach a majority, and lets the others elect another leader".into();
        return Err(VoterUnreachable { node, why });
    }
    let is_ordinary = is_append(&call) && call.len() <= MAX_APPEND_BYTES;
    let base_ms = if is_ordinary { APPEND_TIMEOUT_MS } else { CALL_TIMEOUT_MS };
    let bytes = call.len() as u64;
    let mut pending = send(node, call);
    let mut left_ms = base_ms;
    while left_ms > 0 {
        if let Ok(reply) = timeout(Duration::from_millis(left_ms), &mut pending).await {
            let reply = reply?;
            if let Some(link) = timing.lock().quorum.links.get_mut(&node) {
                link.record_response(sent_ms, now_ms());
                if is_ordinary {
                    link.record_append();
                }
            }
            return Ok(reply);
        }
        // Renewals may have shown meanwhile that the node has become slower.
        let allowance_ms = timing.lock().allowance_ms(node, bytes, now_ms());
        left_ms = (sent_ms + base_ms + allowance_ms).saturating_sub(now_ms());
    }
    if let Some(link) = timing.lock().quorum.links.get_mut(&node) {
        link.record_timeout(sent_ms);
    }
    Err(VoterUnreachable { node, why: "the call timed out".into() })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::Vote;

    use super::*;

    #[test]
    fn a_leader_never_both_votes_and_holds_its_lease() {
        let vote = Vote::new_committed(1, NodeId(1));
        let nodes = BTreeSet::from([1, 2, 3].map(NodeId));
        let mut timing = Timing { quorum: Quorum::new(NodeId(1)), ..Timing::default() };
        timing.quorum.set_members(vec![nodes.clone()], &nodes);
        timing.quorum.observe(Some(vote), Some(0), 1_000);
        assert!(!timing.may_vote(1_499));
        assert!(timing.may_vote(1_500));
        timing.voter.open_ballot();
        timing.quorum.record_renewal(NodeId(2), vote, 1_400, 0);
        assert_eq!(timing.lease_age_ms(1_510), Some(PROMISE_MS));
        timing.voter.close_ballot(Vote::new(2, NodeId(3)), 1_520);
        assert_eq!(timing.lease_age_ms(1_520), Some(PROMISE_MS));
    }
}
