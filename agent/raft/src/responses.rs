//! Tracks which voters and learners respond to the leader. The leader calls each of them ten times a second,
//! so it detects a failure long before SWIM does. This module does no I/O.

use std::{collections::BTreeMap, sync::Arc};

use model::ids::NodeId;
use parking_lot::Mutex;
use placement::voters::Unresponsive;

use crate::{network::SendRpc, rpc::is_not_admitted};

/// A longer gap between two calls restarts the response timeout.
const MAX_CALL_GAP_MS: u64 = 2_000;
/// How long the state of a node is kept after the last call. So a node that was just found unresponsive is not
/// tried again immediately.
const EXPIRY_MS: u64 = 5_000;
/// A node is unresponsive after this long without a response. Shorter gaps are normal when a message is lost
/// or a disk is slow.
const UNRESPONSIVE_TIMEOUT_MS: u64 = 1_500;
/// How long a node's response that its ledger is empty stays valid. The node repeats it on every call. An
/// older response may date from an election, after which another leader may have restored the node's ledger
/// and vote.
const LOST_LEDGER_EXPIRY_MS: u64 = 700;

/// Tracks the responses of each node. It is shared by the transport and the code that chooses voters.
#[derive(Debug, Clone, Default)]
pub struct ResponseTracker(Arc<Mutex<BTreeMap<NodeId, Calls>>>);

#[derive(Debug, Clone, Copy, Default)]
struct Calls {
    last_ms: u64,
    /// The time of the first call since the last response.
    unanswered_since_ms: Option<u64>,
    /// The time of the last response, if it said that the node's ledger is empty.
    lost_ledger_ms: Option<u64>,
}

impl ResponseTracker {
    fn record_call(&self, node: NodeId, now_ms: u64) {
        let mut all = self.0.lock();
        let calls = all.entry(node).or_default();
        if calls.unanswered_since_ms.is_none() || now_ms > calls.last_ms.saturating_add(MAX_CALL_GAP_MS) {
            calls.unanswered_since_ms = Some(now_ms);
        }
        calls.last_ms = now_ms;
    }

    fn record_answer(&self, node: NodeId, lost_ledger: bool, now_ms: u64) {
        if let Some(calls) = self.0.lock().get_mut(&node) {
            calls.unanswered_since_ms = None;
            calls.lost_ledger_ms = lost_ledger.then_some(now_ms);
        }
    }

    /// Returns whether the node has recently reported an empty ledger.
    pub fn has_lost_ledger(&self, node: NodeId) -> bool {
        let recent = |calls: &Calls| {
            calls.lost_ledger_ms.is_some_and(|at| calls.last_ms <= at.saturating_add(LOST_LEDGER_EXPIRY_MS))
        };
        self.0.lock().get(&node).is_some_and(recent)
    }

    /// Clears the state of a node that is being readmitted.
    pub fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// Returns details if the node has not responded for too long.
    pub fn unresponsive(&self, node: NodeId, now_ms: u64) -> Option<Unresponsive> {
        let calls = self.0.lock().get(&node).copied()?;
        let silence = Unresponsive { since_ms: calls.unanswered_since_ms?, called_ms: calls.last_ms };
        let counts = now_ms >= silence.since_ms.saturating_add(UNRESPONSIVE_TIMEOUT_MS);
        (counts && now_ms <= calls.last_ms.saturating_add(EXPIRY_MS)).then_some(silence)
    }
}

/// Wraps a transport to record its calls and responses. `now_ms` is a monotonic clock.
pub fn track_responses(ask: SendRpc, responses: ResponseTracker, now_ms: fn() -> u64) -> SendRpc {
    Arc::new(move |node, call| {
        responses.record_call(node, now_ms());
        let asked = ask(node, call);
        let responses = responses.clone();
        Box::pin(async move {
            let answer = asked.await;
            if let Ok(reply) = &answer {
                responses.record_answer(node, is_not_admitted(reply), now_ms());
            }
            answer
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(7);

    fn since(responses: &ResponseTracker, now_ms: u64) -> Option<u64> {
        responses.unresponsive(NODE, now_ms).map(|silence| silence.since_ms)
    }

    #[test]
    fn silence_counts_from_the_first_call_without_an_answer() {
        let responses = ResponseTracker::default();
        assert_eq!(since(&responses, 99_999), None, "it was never called");
        responses.record_call(NODE, 1_000);
        responses.record_answer(NODE, false, 1_001);
        assert_eq!(since(&responses, 2_900), None);
        for at in [9_000, 9_100, 10_000, 10_400] {
            responses.record_call(NODE, at);
        }
        assert_eq!((since(&responses, 10_499), since(&responses, 10_500)), (None, Some(9_000)));
        responses.record_answer(NODE, false, 10_500);
        assert_eq!(since(&responses, 12_000), None, "one answer is enough");
    }

    #[test]
    fn a_node_that_said_long_ago_that_its_ledger_is_empty_keeps_its_vote() {
        let responses = ResponseTracker::default();
        responses.record_call(NODE, 1_000);
        responses.record_answer(NODE, true, 1_001);
        responses.record_call(NODE, 1_100);
        assert!(responses.has_lost_ledger(NODE));
        // Another leader has admitted it. This node leads now, and cannot reach it.
        responses.record_call(NODE, 2_000);
        assert!(!responses.has_lost_ledger(NODE));
    }

    #[test]
    fn who_is_not_called_is_neither_silent_nor_well() {
        let responses = ResponseTracker::default();
        responses.record_call(NODE, 1_000);
        responses.record_call(NODE, 2_600);
        let silence = Unresponsive { since_ms: 1_000, called_ms: 2_600 };
        assert_eq!(responses.unresponsive(NODE, 7_600), Some(silence), "it is not tried again at once");
        assert_eq!(since(&responses, 7_601), None);
        // Called again, by a later leader: the time in between does not count.
        responses.record_call(NODE, 20_000);
        assert_eq!((since(&responses, 21_499), since(&responses, 21_500)), (None, Some(20_000)));
    }
}
