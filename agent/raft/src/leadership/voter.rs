//! Decides when this node may vote and when it campaigns (PROTOCOL lease-renewal, pre-vote, election-backoff).
//! This module does no I/O.

use std::collections::VecDeque;

use model::ids::NodeId;
use openraft::Vote;

/// A voter refuses to vote for this long after any message from its leader.
pub(crate) const PROMISE_MS: u64 = 500;
/// The most that a leader can ask a voter to add to [`PROMISE_MS`].
pub(super) const MAX_EXTENSION_MS: u64 = 2_500;
/// The extension that a leader asks for while its log is quiet. A voter grants this much without a note on disk.
pub(super) const REST_EXTENSION_MS: u64 = 750;
/// The longest time for which one candidate keeps the others from campaigning.
const MAX_ELECTION_MS: u64 = 8_000;
/// Elections back off if more than [`FREE_ELECTIONS`] terms have begun within this time.
const BACKOFF_WINDOW_MS: u64 = 15_000;
const FREE_ELECTIONS: usize = 2;
const MAX_DOUBLINGS: usize = 3;

/// What this node has promised, and what it knows of recent elections.
#[derive(Debug, Default)]
pub(super) struct Voter {
    /// The highest vote that the Raft core is known to have had.
    vote: Vote<NodeId>,
    /// The number of vote requests and own candidacies that the core is still deciding.
    open_ballots: usize,
    promised_until_ms: u64,
    /// This node does not campaign before this time, because an election is in progress.
    deferred_until_ms: u64,
    /// Whether this node has given way to a pre-vote since it last heard from a leader.
    has_given_way: bool,
    last_attempt_ms: u64,
    /// When the most recent terms began, newest first.
    terms_ms: VecDeque<u64>,
    /// Whether the disk says that promises may be extended beyond [`REST_EXTENSION_MS`], so that a restart will keep them.
    pub may_extend: bool,
}

/// Identifies the situation in which a pre-vote began. Its result is void once the situation has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Attempt {
    vote: Vote<NodeId>,
    promised_until_ms: u64,
}

impl Voter {
    /// A node that restarts assumes that it has just made the longest promise that it could have made.
    pub(super) fn restarted(vote: Vote<NodeId>, may_extend: bool, now_ms: u64) -> Voter {
        let voter = Voter { vote, may_extend, ..Voter::default() };
        Voter { promised_until_ms: now_ms + PROMISE_MS + voter.max_extension_ms(), ..voter }
    }

    fn max_extension_ms(&self) -> u64 {
        if self.may_extend { MAX_EXTENSION_MS } else { REST_EXTENSION_MS }
    }

    /// Records the core's vote.
    pub(super) fn observe(&mut self, vote: Vote<NodeId>, now_ms: u64) {
        if vote.leader_id.term > self.vote.leader_id.term {
            self.terms_ms.push_front(now_ms);
            self.terms_ms.truncate(FREE_ELECTIONS + MAX_DOUBLINGS);
        }
        if vote > self.vote {
            self.vote = vote;
            self.last_attempt_ms = now_ms;
        }
    }

    /// Returns whether this node has certainly not voted for a successor of `leader`.
    pub(super) fn supports(&self, leader: Vote<NodeId>) -> bool {
        self.open_ballots == 0 && leader >= self.vote
    }

    /// Records a message from a leader. Returns the extension that the leader may rely on, or `None` if it may
    /// not rely on this node at all.
    pub(super) fn promise(&mut self, leader: Vote<NodeId>, extension_ms: u64, now_ms: u64) -> Option<u64> {
        if leader < self.vote {
            return None;
        }
        let extension_ms = extension_ms.min(self.max_extension_ms());
        self.promised_until_ms = self.promised_until_ms.max(now_ms + PROMISE_MS + extension_ms);
        self.deferred_until_ms = 0;
        self.has_given_way = false;
        self.supports(leader).then_some(extension_ms)
    }

    pub(super) fn promise_left_ms(&self, now_ms: u64) -> u64 {
        self.promised_until_ms.saturating_sub(now_ms)
    }

    /// Returns the time since a leader's last message, less the extension of the promise.
    pub(super) fn silence_ms(&self, now_ms: u64) -> Option<u64> {
        (self.promised_until_ms > 0).then(|| (now_ms + PROMISE_MS).saturating_sub(self.promised_until_ms))
    }

    /// Leaves a candidate time for its election after a pre-vote. This happens only once, because a node that
    /// receives no responses would otherwise hold up everybody.
    pub(super) fn give_way(&mut self, election_ms: u64, now_ms: u64) {
        if !std::mem::replace(&mut self.has_given_way, true) {
            self.defer(election_ms, now_ms);
        }
    }

    pub(super) fn defer(&mut self, election_ms: u64, now_ms: u64) {
        self.deferred_until_ms = self.deferred_until_ms.max(now_ms + election_ms.min(MAX_ELECTION_MS));
    }

    /// Must be called before the core is asked to vote, whether for this node or for another.
    pub(super) fn open_ballot(&mut self) {
        self.open_ballots += 1;
    }

    /// Returns whether the core is still deciding on a vote, or writing it to disk.
    pub(super) fn is_deciding(&self) -> bool {
        self.open_ballots > 0
    }

    /// `vote` is the core's vote after it has decided.
    pub(super) fn close_ballot(&mut self, vote: Vote<NodeId>, now_ms: u64) {
        self.observe(vote, now_ms);
        self.open_ballots = self.open_ballots.saturating_sub(1);
    }

    /// Returns when to campaign, given a random election timeout.
    pub(super) fn election_due_ms(&self, timeout_ms: u64) -> u64 {
        let from_ms = self.promised_until_ms.max(self.deferred_until_ms).max(self.last_attempt_ms);
        let elections = self.terms_ms.iter().filter(|at_ms| **at_ms + BACKOFF_WINDOW_MS > from_ms).count();
        from_ms + (timeout_ms << elections.saturating_sub(FREE_ELECTIONS))
    }

    /// Returns whether this node has recently voted in an election whose winner it does not know yet.
    pub(super) fn awaits_result(&self, now_ms: u64) -> bool {
        !self.vote.committed && now_ms < self.last_attempt_ms + PROMISE_MS
    }

    /// Restarts the election timeout. Returns `None` if this node must not campaign now.
    pub(super) fn begin_attempt(&mut self, now_ms: u64) -> Option<Attempt> {
        self.last_attempt_ms = now_ms;
        self.situation().filter(|_| now_ms >= self.promised_until_ms.max(self.deferred_until_ms))
    }

    pub(super) fn is_current(&self, attempt: Attempt) -> bool {
        self.situation() == Some(attempt)
    }

    fn situation(&self) -> Option<Attempt> {
        (self.open_ballots == 0)
            .then_some(Attempt { vote: self.vote, promised_until_ms: self.promised_until_ms })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn leader(term: u64) -> Vote<NodeId> {
        Vote::new_committed(term, NodeId(1))
    }

    #[test]
    fn a_promise_is_extended_only_as_far_as_a_restart_would_keep_it() {
        for may_extend in [false, true] {
            let mut voter = Voter::restarted(leader(1), may_extend, 0);
            let extension_ms = voter.promise(leader(1), u64::MAX, 9_000).unwrap();
            assert_eq!(extension_ms > REST_EXTENSION_MS, may_extend);
            voter.promise(leader(1), 0, 9_000);
            assert_eq!(voter.promise_left_ms(9_000), PROMISE_MS + extension_ms);
            let restarted = Voter::restarted(leader(1), may_extend, 9_000);
            assert_eq!(restarted.promise_left_ms(9_000), PROMISE_MS + extension_ms);
        }
    }

    #[test]
    fn a_voter_that_may_have_voted_for_a_successor_promises_nothing() {
        let mut voter = Voter::restarted(leader(1), false, 0);
        voter.open_ballot();
        assert_eq!(voter.promise(leader(1), 0, 1_000), None);
        voter.close_ballot(leader(1), 1_000);
        assert_eq!(voter.promise(leader(1), 0, 1_000), Some(0), "the core rejected the candidate");
        voter.open_ballot();
        voter.close_ballot(Vote::new(2, NodeId(2)), 2_000);
        assert_eq!(voter.promise(leader(1), 0, 2_000), None);
    }

    #[test]
    fn a_message_from_the_leader_voids_a_pre_vote() {
        let mut voter = Voter::restarted(leader(1), false, 0);
        assert_eq!(voter.begin_attempt(1_249), None);
        let attempt = voter.begin_attempt(1_600).unwrap();
        assert!(voter.is_current(attempt));
        voter.promise(leader(1), 0, 1_601);
        assert!(!voter.is_current(attempt));
    }

    #[test]
    fn frequent_elections_back_off_until_a_leader_lasts() {
        let mut voter = Voter::default();
        let waits = [1, 2, 3, 4, 5, 6].map(|term| {
            voter.observe(leader(term), term * 1_000);
            voter.election_due_ms(300) - term * 1_000
        });
        assert_eq!(waits, [300, 300, 600, 1_200, 2_400, 2_400]);
        voter.promise(leader(6), 0, 30_000);
        assert_eq!(voter.election_due_ms(300), 30_800);
    }

    #[test]
    fn repeated_pre_votes_do_not_keep_a_voter_from_campaigning() {
        let mut voter = Voter::default();
        voter.give_way(1_000, 1_000);
        voter.give_way(1_000, 1_900);
        assert_eq!(voter.election_due_ms(300), 2_300);
    }
}
