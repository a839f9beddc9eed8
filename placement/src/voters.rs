//! Decides which nodes should vote on the ledger, and the next step towards that set.
//!
//! A cell of 1 or 2 nodes has 1 voter, a cell of 3 or 4 has 3, and a larger cell has 5, spread over as many
//! zones and racks as possible. Within that spread, nodes that are close to the leader and have fast disks are preferred.
//! Draining nodes vote only if there are too few others. A dead node in a cell of three
//! keeps its vote. If a second node is then lost, the cell resumes as soon as either one returns, instead of
//! needing one particular node.
//!
//! The steps are small, because bugs in Raft libraries cluster around rapid membership changes. A node first
//! becomes a learner, which receives the log but has no vote, and is promoted once it has caught up. A
//! surplus voter is demoted to a learner and then removed. Every step requires a live quorum and must
//! preserve it.
//!
//! A voter that has lost its ledger must not vote, because it could help elect a leader that lacks the latest
//! entries. It is demoted, removed, and then added again like a new node.

use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;
use model::ids::NodeId;
use serde::{Deserialize, Serialize};

/// The voters, as one node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownVoters {
    pub voters: BTreeSet<NodeId>,
    /// The index of the entry in Raft's log that has set these voters.
    pub index: u64,
}

impl KnownVoters {
    /// Returns `told` if it corrects this knowledge (PROTOCOL former-voter). A node that has never taken part in Raft has
    /// nothing to correct.
    pub fn or_newer(self, told: KnownVoters) -> KnownVoters {
        if !self.voters.is_empty() && told.index > self.index { told } else { self }
    }
}

/// A member of the roster, as the leader knows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Candidate {
    /// The node's failure domain. Nodes without the label share one domain.
    pub rack: String,
    /// The failure domain that contains the rack. Nodes without the label share one zone.
    pub zone: String,
    /// How much the node's distance and disk would delay commits, as a coarse class. Zero is best.
    pub handicap: u8,
    pub alive: bool,
    /// Whether the node is draining and may soon be switched off. It then votes only if there are too few
    /// others.
    pub drained: bool,
    /// Whether the node is about to leave the cell, and so must not vote.
    pub leaving: bool,
    /// Whether the node is alive but its ledger is empty, so that it has forgotten its vote and the entries
    /// that it acknowledged. It does not vote until it has been removed from the group and added again.
    pub lost_ledger: bool,
    /// Time of the last change of `alive`, by the leader's monotonic clock in milliseconds.
    pub since_ms: u64,
}

/// The period in which a node has not responded to the leader's calls, in milliseconds on the leader's
/// monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unresponsive {
    /// The first unanswered call.
    pub since_ms: u64,
    /// The last unanswered call.
    pub called_ms: u64,
}

impl Candidate {
    /// Treats a node that does not answer the leader as dead, whatever the membership says, unless it has come back
    /// since the last call.
    pub fn with_unresponsive(self, unanswered: Option<Unresponsive>) -> Candidate {
        match unanswered {
            Some(Unresponsive { called_ms, .. }) if self.alive && self.since_ms > called_ms => self,
            Some(Unresponsive { since_ms, .. }) if self.alive => Candidate { alive: false, since_ms, ..self },
            Some(Unresponsive { since_ms, .. }) => {
                Candidate { since_ms: since_ms.min(self.since_ms), ..self }
            }
            None => self,
        }
    }
}

/// The present roles in the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterSet {
    /// The leader. It always stays a voter, since leadership cannot be transferred.
    pub leader: NodeId,
    /// The voters. During a joint configuration, this is the new set.
    pub voters: BTreeSet<NodeId>,
    /// The old set of voters during a joint configuration.
    pub old_voters: BTreeSet<NodeId>,
    /// Nodes that receive the log without a vote, and whether they have caught up.
    pub learners: BTreeMap<NodeId, bool>,
}

/// How long a node's state must last before the voters change because of it, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceTimeouts {
    /// How long a node must be alive before it can become a voter.
    pub alive_ms: u64,
    /// How long a dead voter keeps its vote, so that restarts and short failures replace nobody.
    pub dead_ms: u64,
}

impl Default for ReplaceTimeouts {
    /// Failures are detected within 4 s. So a cell of 5 tolerates another failure some 10 s after the last one, and a
    /// new cell settles sooner.
    fn default() -> ReplaceTimeouts {
        ReplaceTimeouts { alive_ms: 1_000, dead_ms: 5_000 }
    }
}

/// A single change of roles in the Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "snake_case")]
pub enum VoterStep {
    /// Completes a joint configuration that a former leader left.
    #[display("finish the change of voters")]
    Finish,
    /// Adds a learner, which receives the log.
    #[display("node {_0} becomes a learner")]
    AddLearner(NodeId),
    /// Gives a vote to a learner that has caught up.
    #[display("node {_0} becomes a voter")]
    Promote(NodeId),
    /// Turns a voter into a learner, which then knows that it has no vote any more.
    #[display("node {_0} becomes a learner again")]
    Demote(NodeId),
    /// Removes a learner.
    #[display("node {_0} is removed from the learners")]
    RemoveLearner(NodeId),
}

/// The number of voters for a cell with this number of nodes.
pub fn target_size(nodes: usize) -> usize {
    match nodes {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// How many of the `here` live voters can fail before no majority of `all` voters is left.
pub fn tolerated_failures(here: usize, all: usize) -> usize {
    here.saturating_sub(all / 2 + 1)
}

/// The next step. None if the voters are as they should be, or if a step must wait: for a learner to catch up, for a
/// timeout of [`ReplaceTimeouts`], or for a majority. Call it again after every change, and when a timeout may have
/// passed.
pub fn next_step(
    roles: &VoterSet,
    nodes: &BTreeMap<NodeId, Candidate>,
    timeouts: ReplaceTimeouts,
    now_ms: u64,
) -> Option<VoterStep> {
    let lost = |id: &NodeId| *id != roles.leader && nodes.get(id).is_some_and(|node| node.lost_ledger);
    let alive = |id: &NodeId| {
        *id == roles.leader || nodes.get(id).is_some_and(|node| node.alive && !node.lost_ledger)
    };
    let majority = |set: &BTreeSet<NodeId>| set.iter().filter(|id| alive(id)).count() * 2 > set.len();
    if !majority(&roles.voters) || !(roles.old_voters.is_empty() || majority(&roles.old_voters)) {
        return None;
    }
    if !roles.old_voters.is_empty() {
        return Some(VoterStep::Finish);
    }
    if let Some(id) = roles.learners.keys().find(|id| lost(id)) {
        return Some(VoterStep::RemoveLearner(*id));
    }
    if let Some(id) = roles.voters.iter().find(|id| lost(id)) {
        return Some(VoterStep::Demote(*id));
    }
    let wanted = target_voters(roles, nodes, timeouts, now_ms);
    if let Some(id) = roles.learners.keys().find(|id| !wanted.contains(id)) {
        return Some(VoterStep::RemoveLearner(*id));
    }
    let missing: Vec<NodeId> = wanted.iter().filter(|id| !roles.voters.contains(id)).copied().collect();
    if let Some(id) = missing.iter().find(|id| !roles.learners.contains_key(id)) {
        return Some(VoterStep::AddLearner(*id));
    }
    let surplus: Vec<NodeId> = roles.voters.iter().filter(|id| !wanted.contains(id)).copied().collect();
    let mut ready = missing.iter().filter(|id| roles.learners.get(id) == Some(&true));
    if let Some(id) = ready.next() {
        // An even number of voters tolerates no more failures than the next lower odd number, so it is only
        // an intermediate state.
        let even = roles.voters.len().is_multiple_of(2);
        let may_grow = roles.voters.len() <= wanted.len();
        if may_grow && (even || !surplus.is_empty() || ready.next().is_some()) {
            return Some(VoterStep::Promote(*id));
        }
    }
    // Dead voters first: removing one never loses the majority.
    let leave = surplus.iter().find(|id| !alive(id)).or_else(|| surplus.first())?;
    let mut rest = roles.voters.clone();
    rest.remove(leave);
    let replaced = missing.is_empty() || roles.voters.len() > wanted.len();
    let dead_weight = !alive(leave) && roles.voters.len().is_multiple_of(2);
    // A live voter stays while another one is dead and the rest could not tolerate one more failure: that failure may
    // have happened already without being noticed.
    let living = rest.iter().filter(|id| alive(id)).count();
    let tolerates = living == rest.len() || living.saturating_sub(1) * 2 > rest.len();
    ((replaced || dead_weight) && majority(&rest) && (tolerates || !alive(leave)))
        .then_some(VoterStep::Demote(*leave))
}

/// The next step of a leader that is about to leave, so that another voter can lead. None if there is one, or if a
/// learner must catch up first.
pub fn successor(roles: &VoterSet, nodes: &BTreeMap<NodeId, Candidate>) -> Option<VoterStep> {
    if !roles.old_voters.is_empty() {
        return Some(VoterStep::Finish);
    }
    let alive =
        |id: &NodeId| *id != roles.leader && nodes.get(id).is_some_and(|node| node.alive && !node.leaving);
    if roles.voters.iter().any(alive) {
        return None;
    }
    let learner = roles.learners.iter().find(|(id, _)| alive(id));
    match learner {
        Some((id, caught_up)) => caught_up.then_some(VoterStep::Promote(*id)),
        None => {
            let able = nodes.iter().filter(|(id, _)| alive(id));
            able.min_by_key(|(_, node)| node.drained).map(|(id, _)| VoterStep::AddLearner(*id))
        }
    }
}

/// The nodes that should vote. Present voters are preferred, to avoid needless changes.
pub fn target_voters(
    roles: &VoterSet,
    nodes: &BTreeMap<NodeId, Candidate>,
    timeouts: ReplaceTimeouts,
    now_ms: u64,
) -> BTreeSet<NodeId> {
    let counts = |id: &NodeId, node: &Candidate| {
        let since = now_ms.saturating_sub(node.since_ms);
        match (node.alive, roles.voters.contains(id)) {
            (true, true) => true,
            (true, false) => since >= timeouts.alive_ms || roles.learners.contains_key(id),
            (false, true) => since < timeouts.dead_ms,
            (false, false) => false,
        }
    };
    let members = nodes.iter().filter(|(id, node)| **id == roles.leader || !node.leaving);
    let mut present: BTreeMap<NodeId, &Candidate> = members
        .clone()
        .filter(|(id, node)| **id == roles.leader || counts(id, node))
        .map(|(id, node)| (*id, node))
        .collect();
    if present.len() < 3 {
        // No other node can replace a dead voter, and it may come back.
        let voters = members.filter(|(id, _)| roles.voters.contains(id));
        present.extend(voters.map(|(id, node)| (*id, node)));
    }
    let size = target_size(present.len());
    let mut wanted = BTreeSet::from([roles.leader]);
    let mut chosen: Vec<&Candidate> = Vec::new();
    if let Some(leader) = present.remove(&roles.leader) {
        chosen.push(leader);
    }
    while wanted.len() < size {
        let rank = |id: &NodeId, node: &Candidate| {
            let neighbours = chosen.iter().filter(|other| other.zone == node.zone);
            let in_same_zone = neighbours.clone().count();
            let in_same_rack = neighbours.filter(|other| other.rack == node.rack).count();
            (
                node.drained,
                in_same_zone,
                in_same_rack,
                node.handicap,
                !roles.voters.contains(id),
                !roles.learners.contains_key(id),
                *id,
            )
        };
        let Some((id, node)) =
            present.iter().map(|(id, node)| (*id, *node)).min_by_key(|(id, node)| rank(id, node))
        else {
            break;
        };
        present.remove(&id);
        chosen.push(node);
        wanted.insert(id);
    }
    wanted
}
