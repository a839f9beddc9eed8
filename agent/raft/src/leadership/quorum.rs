//! Tracks the leader's lease, and decides when to renew it (PROTOCOL placer-lease, lease-renewal,
//! resting-leader). This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use model::ids::NodeId;
use openraft::Vote;

use super::{
    link::Link,
    voter::{MAX_EXTENSION_MS, REST_EXTENSION_MS},
};

/// Renewals begin when Raft's own acknowledgements are this old. On a LAN, they arrive every 150 ms.
const RENEW_AFTER_MS: u64 = 200;
/// Renewals do not wait for each other, so that a lost packet delays only one of them.
pub(super) const RENEWAL_INTERVAL_MS: u64 = 100;
/// The log is quiet if it has had no new entry for this long.
const QUIET_AFTER_MS: u64 = 3_000;
/// The interval of the renewals while the log is quiet. [`REST_EXTENSION_MS`] makes the lease last 250 ms
/// beyond the next renewal, which is the margin that heartbeats have too.
const REST_INTERVAL_MS: u64 = 750;
/// Up to this round trip, the lease is not extended.
const NEAR_MS: u64 = 50;
/// Up to this number of members, the cell's size does not extend the lease.
const MAX_MEMBERS_WITHOUT_MARGIN: usize = 2_000;
/// Further members extend the lease, because their reports can arrive all at once and delay Raft's messages.
const MEMBERS_PER_MARGIN_MS: usize = 8;
const MAX_MARGIN_MS: u64 = 1_000;
/// A node that has not responded for this long does not count when the distance to a quorum is estimated.
const ABSENT_MS: u64 = 1_500;
/// A leader whose messages arrive, but which receives none, would stay leader forever: Raft does not detect
/// one-way loss. After this time it stops sending, so that the others elect a new leader.
const ISOLATED_TIMEOUT_MS: u64 = 1_000;
/// An isolated leader resumes sending at this interval, because the others may be unable to elect a new one.
/// A learner that missed its promotion never campaigns.
const ISOLATED_RETRY_INTERVAL_MS: u64 = 6_000;

/// The voters and learners, and when they last confirmed this node as their leader.
#[derive(Debug, Default)]
pub(super) struct Quorum {
    me: NodeId,
    /// Each set needs a majority. There are two during a change of voters.
    voters: Vec<BTreeSet<NodeId>>,
    /// All other voters and learners.
    pub links: BTreeMap<NodeId, Link>,
    /// The vote with which this node leads.
    leading: Option<Vote<NodeId>>,
    /// When the newest appends that a quorum acknowledged were sent.
    acked_ms: u64,
    /// For each node, when its newest granted renewal was sent, plus the usable part of the extension.
    renewed_ms: BTreeMap<NodeId, u64>,
    /// When another voter last called this node, which proves that incoming traffic works.
    pub called_ms: u64,
    /// The part of the extension that is due to the cell's size.
    margin_ms: u64,
    /// The index of the log's last entry.
    last_index: Option<u64>,
    /// When the log last grew, or this node's leadership changed.
    changed_ms: u64,
}

impl Quorum {
    pub(super) fn new(me: NodeId) -> Quorum {
        Quorum { me, ..Quorum::default() }
    }

    /// `nodes` includes both voters and learners.
    pub(super) fn set_members(&mut self, voters: Vec<BTreeSet<NodeId>>, nodes: &BTreeSet<NodeId>) {
        self.voters = voters;
        self.links.retain(|node, _| nodes.contains(node));
        self.renewed_ms.retain(|node, _| nodes.contains(node));
        for node in nodes {
            if *node != self.me {
                self.links.entry(*node).or_default();
            }
        }
    }

    pub(super) fn set_cell_size(&mut self, members: usize) {
        let margin_ms = members.saturating_sub(MAX_MEMBERS_WITHOUT_MARGIN) / MEMBERS_PER_MARGIN_MS;
        self.margin_ms = MAX_MARGIN_MS.min(margin_ms as u64);
    }

    /// Records Raft's metrics. `ack_age_ms` is `None` until a quorum has responded, in which case the age counts
    /// from when this node became the leader.
    pub(super) fn observe(&mut self, leading: Option<Vote<NodeId>>, ack_age_ms: Option<u64>, now_ms: u64) {
        let is_new = std::mem::replace(&mut self.leading, leading) != leading;
        if is_new {
            self.renewed_ms.clear();
            self.links.values_mut().for_each(|link| link.applied = None);
            self.changed_ms = now_ms;
        }
        if let Some(age_ms) = ack_age_ms.or((is_new || self.is_sole_voter()).then_some(0)) {
            self.acked_ms = now_ms.saturating_sub(age_ms);
        }
    }

    /// Records the index of the log's last entry.
    pub(super) fn observe_log(&mut self, last_index: Option<u64>, now_ms: u64) {
        if std::mem::replace(&mut self.last_index, last_index) != last_index {
            self.changed_ms = now_ms;
        }
    }

    /// Returns whether this node leads, has nothing to replicate, and needs no other extension.
    pub(super) fn is_quiet(&self, now_ms: u64) -> bool {
        self.leading.is_some()
            && now_ms >= self.changed_ms + QUIET_AFTER_MS
            && self.needed_extension_ms(now_ms) == 0
    }

    /// Returns whether renewals can replace the heartbeats, because all nodes have applied the whole log.
    pub(super) fn is_resting(&self, now_ms: u64) -> bool {
        let is_current = |link: &Link| link.applied.is_some() && link.applied == self.last_index;
        !self.links.is_empty() && self.links.values().all(is_current) && self.is_quiet(now_ms)
    }

    pub(super) fn leading(&self) -> Option<Vote<NodeId>> {
        self.leading
    }

    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.voters.iter().any(|set| set.contains(&node))
    }

    fn is_sole_voter(&self) -> bool {
        self.voters.iter().flatten().all(|node| *node == self.me)
    }

    /// Returns whether this node is one of several voters, and does not lead.
    pub(super) fn could_campaign(&self) -> bool {
        self.leading.is_none() && self.is_voter(self.me) && !self.is_sole_voter()
    }

    /// Returns the lowest value that a majority of each voter set stays within. This node's own value is zero.
    /// Returns `None` if too few nodes have a value.
    fn of_majority(&self, value: impl Fn(NodeId) -> Option<u64>) -> Option<u64> {
        let mut highest = None;
        for set in &self.voters {
            let mut values: Vec<u64> =
                set.iter().filter_map(|node| if *node == self.me { Some(0) } else { value(*node) }).collect();
            values.sort_unstable();
            highest = highest.max(Some(*values.get(set.len() / 2)?));
        }
        highest
    }

    /// Returns whether these nodes and this node together are a quorum.
    pub(super) fn is_reached_with(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.of_majority(|node| nodes.contains(&node).then_some(0)).is_some()
    }

    /// Returns the time that the fastest quorum of responding nodes needs, or zero if there is none.
    pub(super) fn fastest_ms(&self, now_ms: u64, time_ms: impl Fn(&Link) -> u64) -> u64 {
        let time_of = |node: NodeId| {
            let link = self.links.get(&node)?;
            (now_ms < link.answered_ms + link.round_trip_ms() + ABSENT_MS).then(|| time_ms(link))
        };
        self.of_majority(time_of).unwrap_or(0)
    }

    /// Returns the extension to ask for.
    pub(super) fn extension_ms(&self, now_ms: u64) -> u64 {
        if self.is_quiet(now_ms) { REST_EXTENSION_MS } else { self.needed_extension_ms(now_ms) }
    }

    /// Returns the extension that covers the round trip, a few retransmissions and the cell's size.
    fn needed_extension_ms(&self, now_ms: u64) -> u64 {
        let distance_ms = 6 * self.fastest_ms(now_ms, Link::round_trip_ms).saturating_sub(NEAR_MS);
        (distance_ms + self.margin_ms).min(MAX_EXTENSION_MS)
    }

    /// Records that `node` has granted the renewal that this node sent at `sent_ms` as the leader of `vote`.
    pub(super) fn record_renewal(
        &mut self,
        node: NodeId,
        vote: Vote<NodeId>,
        sent_ms: u64,
        extension_ms: u64,
    ) {
        if self.leading == Some(vote) {
            // As with the basic promise, a fifth is left as a margin.
            let usable_ms = extension_ms.min(MAX_EXTENSION_MS) * 4 / 5;
            let renewed_ms = self.renewed_ms.entry(node).or_default();
            *renewed_ms = (*renewed_ms).max(sent_ms + usable_ms);
        }
    }

    /// Like `age_ms`, but counts only renewals.
    pub(super) fn renewal_age_ms(&self, now_ms: u64) -> Option<u64> {
        self.of_majority(|node| self.renewed_ms.get(&node).map(|at_ms| now_ms.saturating_sub(*at_ms)))
    }

    /// Returns the age of the newest messages that a quorum has acknowledged, less their extension.
    pub(super) fn age_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.acked_ms).min(self.renewal_age_ms(now_ms).unwrap_or(u64::MAX))
    }

    /// Returns whether this leader should stop sending, because it has received neither an RPC nor a quorum's
    /// acknowledgement for too long. Returns false during the periodic retries.
    pub(super) fn is_isolated(&self, now_ms: u64) -> bool {
        let silent_ms = self.age_ms(now_ms).min(now_ms.saturating_sub(self.called_ms));
        self.leading.is_some() && silent_ms % ISOLATED_RETRY_INTERVAL_MS >= ISOLATED_TIMEOUT_MS
    }

    /// Returns the nodes that need a renewal now, and assumes that it is sent.
    pub(super) fn take_due_renewals(&mut self, now_ms: u64) -> Vec<NodeId> {
        let pace = self.pace(now_ms);
        let mut due = Vec::new();
        for (node, link) in &mut self.links {
            if pace.renewal_due_ms(link) <= now_ms {
                link.renewal_ms = now_ms;
                due.push(*node);
            }
        }
        due
    }

    pub(super) fn next_renewal_ms(&self, now_ms: u64) -> Option<u64> {
        let pace = self.pace(now_ms);
        self.links.values().map(|link| pace.renewal_due_ms(link)).min()
    }

    fn pace(&self, now_ms: u64) -> Pace {
        let acked_ms = self.acked_ms;
        if self.margin_ms > 0 {
            Pace::Constant
        } else if self.is_resting(now_ms) {
            Pace::Resting
        } else if self.is_quiet(now_ms) {
            Pace::Quiet { acked_ms }
        } else {
            Pace::WhenLate { acked_ms }
        }
    }
}

/// When the leader sends renewals. `acked_ms` is that of the [`Quorum`].
#[derive(Clone, Copy)]
enum Pace {
    /// A margin is renewed all the time, because it must have been granted before a burst begins.
    Constant,
    /// A renewal is due if the node is slow to respond, or if the Raft core is too busy to count the responses.
    WhenLate { acked_ms: u64 },
    /// As `WhenLate`, plus regular renewals. Their responses show whether all nodes have applied the log.
    Quiet { acked_ms: u64 },
    /// There are no heartbeats.
    Resting,
}

impl Pace {
    fn renewal_due_ms(self, link: &Link) -> u64 {
        let late_ms = |acked_ms: u64| link.answered_ms.min(acked_ms) + RENEW_AFTER_MS;
        // All nodes get their renewals at the same moments, so that the leader wakes once for them.
        let next_round_ms = (link.renewal_ms + 1).next_multiple_of(REST_INTERVAL_MS);
        let due_ms = match self {
            Pace::Constant => 0,
            Pace::WhenLate { acked_ms } => late_ms(acked_ms),
            Pace::Quiet { acked_ms } => late_ms(acked_ms).min(next_round_ms),
            Pace::Resting if link.answered_ms >= link.renewal_ms => next_round_ms,
            Pace::Resting => 0,
        };
        due_ms.max(link.renewal_ms + RENEWAL_INTERVAL_MS)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn vote(term: u64) -> Vote<NodeId> {
        Vote::new_committed(term, NodeId(1))
    }

    /// Node 1, which has led these voter sets since time 0, and has appended entry 7 at time 5,000.
    fn leader_of(sets: &[&[u64]]) -> Quorum {
        let voters: Vec<BTreeSet<NodeId>> =
            sets.iter().map(|set| set.iter().copied().map(NodeId).collect()).collect();
        let nodes: BTreeSet<NodeId> = voters.iter().flatten().copied().collect();
        let mut quorum = Quorum::new(NodeId(1));
        quorum.set_members(voters, &nodes);
        quorum.observe(Some(vote(1)), None, 0);
        quorum.observe_log(Some(7), 5_000);
        quorum
    }

    fn respond(quorum: &mut Quorum, node: u64, sent_ms: u64, took_ms: u64) {
        quorum.links.get_mut(&NodeId(node)).unwrap().record_response(sent_ms, sent_ms + took_ms);
    }

    #[test]
    fn a_leader_without_any_answer_does_not_start_its_clock_again() {
        let mut quorum = leader_of(&[&[1, 2, 3]]);
        quorum.observe(Some(vote(1)), None, ISOLATED_TIMEOUT_MS);
        assert!(quorum.is_isolated(ISOLATED_TIMEOUT_MS));
    }

    #[test]
    fn a_renewal_counts_from_when_it_was_sent_and_only_in_its_term() {
        let mut quorum = leader_of(&[&[1, 2, 3]]);
        quorum.record_renewal(NodeId(2), vote(1), 5_000, 1_000);
        assert_eq!(quorum.age_ms(6_200), 400);
        quorum.observe(Some(vote(2)), None, 6_200);
        quorum.record_renewal(NodeId(2), vote(1), 6_100, 1_000);
        assert_eq!(quorum.renewal_age_ms(6_300), None);
    }

    #[test]
    fn during_a_change_of_voters_both_sets_must_renew() {
        let mut quorum = leader_of(&[&[1, 2, 3], &[1, 2, 3, 4]]);
        quorum.record_renewal(NodeId(2), vote(1), 5_000, 0);
        assert_eq!(quorum.renewal_age_ms(5_100), None);
        quorum.record_renewal(NodeId(4), vote(1), 4_900, 0);
        assert_eq!(quorum.renewal_age_ms(5_100), Some(200));
    }

    #[test]
    fn far_voters_extend_the_lease_only_when_the_quorum_needs_them() {
        let mut quorum = leader_of(&[&[1, 2, 3, 4, 5]]);
        respond(&mut quorum, 2, 5_000, 1);
        respond(&mut quorum, 3, 6_000, 1);
        respond(&mut quorum, 4, 6_000, 200);
        respond(&mut quorum, 5, 6_000, 200);
        assert_eq!(quorum.extension_ms(6_200), 0);
        assert_eq!(quorum.extension_ms(7_000), 900, "node 2 no longer responds");
    }

    #[test]
    fn only_a_very_large_cell_extends_the_lease_in_advance() {
        for (members, extension_ms) in [(2_000, 0), (6_000, 500), (50_000, 1_000)] {
            let mut quorum = leader_of(&[&[1, 2]]);
            quorum.set_cell_size(members);
            respond(&mut quorum, 2, 5_000, 1);
            quorum.observe(Some(vote(1)), Some(1), 5_001);
            assert_eq!(quorum.extension_ms(5_001), extension_ms);
            assert_eq!(quorum.take_due_renewals(5_001).is_empty(), extension_ms == 0);
        }
    }

    #[test]
    fn renewals_are_sent_only_when_heartbeats_are_late() {
        let mut quorum = leader_of(&[&[1, 2]]);
        respond(&mut quorum, 2, 5_000, 1);
        quorum.observe(Some(vote(1)), Some(1), 5_001);
        assert!(quorum.take_due_renewals(5_150).is_empty());
        // The core now waits for its disk, and does not count this response.
        respond(&mut quorum, 2, 5_150, 1);
        assert_eq!(quorum.take_due_renewals(5_200), [NodeId(2)]);
        assert_eq!(quorum.next_renewal_ms(5_200), Some(5_300));
    }

    /// Sends the due renewals, which all nodes grant at once. Returns how many there were.
    fn renew(quorum: &mut Quorum, now_ms: u64) -> usize {
        let extension_ms = quorum.extension_ms(now_ms);
        let due = quorum.take_due_renewals(now_ms);
        for node in &due {
            respond(quorum, node.0, now_ms, 0);
            quorum.record_renewal(*node, vote(1), now_ms, extension_ms);
            quorum.links.get_mut(node).unwrap().applied = Some(7);
        }
        due.len()
    }

    #[test]
    fn a_resting_leader_keeps_its_lease_with_few_renewals() {
        let mut quorum = leader_of(&[&[1, 2, 3]]);
        renew(&mut quorum, 7_999);
        assert!(!quorum.is_resting(7_999));
        renew(&mut quorum, 8_250);
        let mut renewals = 0;
        for now_ms in 8_251..=15_750 {
            assert!(quorum.is_resting(now_ms) && quorum.age_ms(now_ms) <= 150, "at {now_ms}");
            renewals += renew(&mut quorum, now_ms);
        }
        assert_eq!(renewals, 20);
    }

    #[test]
    fn a_resting_leader_repeats_an_unanswered_renewal_soon() {
        let mut quorum = leader_of(&[&[1, 2, 3]]);
        renew(&mut quorum, 8_250);
        assert_eq!(quorum.take_due_renewals(9_000).len(), 2);
        respond(&mut quorum, 2, 9_000, 1);
        assert_eq!(quorum.take_due_renewals(9_100), [NodeId(3)]);
    }

    #[test]
    fn a_new_entry_or_a_node_that_lacks_one_ends_the_rest() {
        let mut quorum = leader_of(&[&[1, 2, 3]]);
        renew(&mut quorum, 8_250);
        for applied in [None, Some(6), Some(7)] {
            quorum.links.get_mut(&NodeId(3)).unwrap().applied = applied;
            assert_eq!(quorum.is_resting(8_300), applied == Some(7));
        }
        quorum.observe_log(Some(8), 8_400);
        assert!(!quorum.is_resting(8_400));
        assert_eq!(quorum.extension_ms(8_400), 0);
    }
}
