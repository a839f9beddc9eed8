//! Decides when this node acts as the placer: it must lead the ledger, its own activation must be applied,
//! and a quorum must have responded recently (PROTOCOL generations, activation, placer-lease).
//!
//! This module does no I/O. The agent calls `update` and executes the returned step. It does so before
//! passing an event to the placer's core, whenever its role or the ledger may have changed, and four times a
//! second to check the quorum.

use model::ids::{Activation, NodeId};

/// The maximum age of the last heartbeats acknowledged by a quorum (E in PROTOCOL placer-lease). Voters
/// refuse to vote for 500 ms after a leader's message, so this shorter limit stops the old placer before a
/// new leader can be elected.
pub const MAX_QUORUM_AGE_MS: u64 = 400;

/// A placer without a quorum for this long steps down, and users are told that there is no placer. Until then it only sends no
/// commands: if it still leads the same term when the quorum returns, no other leader has acted since.
pub const STEP_DOWN_TIMEOUT_MS: u64 = 2_000;

/// The state of the ledger's leadership, as this node sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderObservation {
    /// The term that this node leads, and the number of the Raft core's start. A restarted core may lead the same term again,
    /// but needs a new activation.
    pub leading_term: Option<(u64, u64)>,
    /// The time since the newest heartbeats acknowledged by a quorum were sent, less any extension that the
    /// voters have granted (PROTOCOL lease-renewal).
    pub quorum_age_ms: Option<u64>,
    /// The activation in the ledger as applied on this node, and the node that it names.
    pub activation: Activation,
    pub placer: Option<NodeId>,
}

impl LeaderObservation {
    /// The term and start in which this node may act as the placer.
    fn lease(&self) -> Option<(u64, u64)> {
        self.leading_term.filter(|_| self.quorum_age_ms.is_some_and(|age| age < MAX_QUORUM_AGE_MS))
    }

    /// Returns whether the quorum has been lost for so long that the placer must step down.
    fn has_lost_quorum(&self) -> bool {
        self.quorum_age_ms.is_none_or(|age| age >= STEP_DOWN_TIMEOUT_MS)
    }
}

/// What the agent has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseStep {
    /// Propose `Command::Activate`, and pass the result to `PlacerLease::on_proposal_result`.
    Propose,
    /// Send `Activated` to the placer's core, and open sessions to the members.
    Activate(Activation),
    /// Send `Deposed` to the placer's core, and close all sessions with what is still queued in them.
    Deactivate,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Idle,
    Proposing {
        term: (u64, u64),
    },
    Acting {
        term: (u64, u64),
        activation: Activation,
    },
}

/// Tracks whether this node is the placer. Every node maintains one from startup.
#[derive(Debug, Clone)]
pub struct PlacerLease {
    me: NodeId,
    phase: Phase,
}

impl PlacerLease {
    pub fn new(me: NodeId) -> PlacerLease {
        PlacerLease { me, phase: Phase::Idle }
    }

    /// Returns the activation under which this node acts as the placer, if any.
    pub fn activation(&self) -> Option<Activation> {
        match self.phase {
            Phase::Acting { activation, .. } => Some(activation),
            Phase::Idle | Phase::Proposing { .. } => None,
        }
    }

    /// Returns whether the placer may send commands now. If not, the agent withholds events from the placer's
    /// core, so the core sends nothing.
    pub fn is_active(&self, observation: &LeaderObservation) -> bool {
        matches!(self.phase, Phase::Acting { term, .. } if observation.lease() == Some(term))
    }

    /// Applies the current leadership state, and returns the step that the agent must take, if any.
    pub fn update(&mut self, observation: &LeaderObservation) -> Option<LeaseStep> {
        match self.phase {
            Phase::Idle => {
                let term = observation.lease()?;
                self.phase = Phase::Proposing { term };
                Some(LeaseStep::Propose)
            }
            Phase::Proposing { .. } => None,
            Phase::Acting { term, activation } => {
                let on = observation.leading_term == Some(term)
                    && !observation.has_lost_quorum()
                    && observation.activation == activation;
                (!on).then(|| {
                    self.phase = Phase::Idle;
                    LeaseStep::Deactivate
                })
            }
        }
    }

    /// Handles the result of proposing an activation. `done` is true if it was applied on this node, and
    /// false if the outcome is unknown.
    ///
    /// If this returns `None`, the next `update` proposes again, so the caller should back off briefly.
    pub fn on_proposal_result(&mut self, done: bool, observation: &LeaderObservation) -> Option<LeaseStep> {
        let Phase::Proposing { term } = self.phase else { return None };
        self.phase = Phase::Idle;
        if !done || observation.lease() != Some(term) || observation.placer != Some(self.me) {
            return None;
        }
        self.phase = Phase::Acting { term, activation: observation.activation };
        Some(LeaseStep::Activate(observation.activation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);
    const LEADS: LeaderObservation = LeaderObservation {
        leading_term: Some((4, 1)),
        quorum_age_ms: Some(100),
        activation: Activation { cell: 1, index: 7 },
        placer: Some(ME),
    };

    fn acting() -> PlacerLease {
        let mut lease = PlacerLease::new(ME);
        assert_eq!(lease.update(&LEADS), Some(LeaseStep::Propose));
        assert_eq!(lease.update(&LEADS), None, "one proposal at a time");
        assert_eq!(lease.on_proposal_result(true, &LEADS), Some(LeaseStep::Activate(LEADS.activation)));
        assert_eq!(lease.activation(), Some(LEADS.activation));
        assert_eq!(lease.update(&LEADS), None);
        lease
    }

    #[test]
    fn it_acts_only_while_a_majority_answers() {
        let mut lease = acting();
        let late = LeaderObservation { quorum_age_ms: Some(MAX_QUORUM_AGE_MS), ..LEADS };
        assert_eq!(
            (lease.update(&late), lease.is_active(&late), lease.is_active(&LEADS)),
            (None, false, true)
        );
        let alone = LeaderObservation { quorum_age_ms: Some(STEP_DOWN_TIMEOUT_MS), ..LEADS };
        assert_eq!(lease.update(&alone), Some(LeaseStep::Deactivate));
        assert_eq!((lease.activation(), lease.update(&alone)), (None, None));
        // When the quorum returns, it needs a new activation: another placer may have acted meanwhile.
        assert_eq!(lease.update(&LEADS), Some(LeaseStep::Propose));
    }

    #[test]
    fn it_ends_with_its_term_its_core_or_its_activation() {
        let newer = Activation { cell: 1, index: 9 };
        let ends = [
            LeaderObservation { leading_term: None, ..LEADS },
            LeaderObservation { leading_term: Some((5, 1)), ..LEADS },
            LeaderObservation { leading_term: Some((4, 2)), ..LEADS },
            LeaderObservation { quorum_age_ms: None, ..LEADS },
            LeaderObservation { activation: newer, ..LEADS },
        ];
        for observation in ends {
            assert_eq!(acting().update(&observation), Some(LeaseStep::Deactivate), "{observation:?}");
        }
    }

    #[test]
    fn an_activation_that_is_not_its_own_or_came_too_late_is_none() {
        let nothing = [
            (false, LEADS),
            (true, LeaderObservation { placer: Some(NodeId(2)), ..LEADS }),
            (true, LeaderObservation { quorum_age_ms: Some(MAX_QUORUM_AGE_MS), ..LEADS }),
            (true, LeaderObservation { leading_term: Some((4, 2)), ..LEADS }),
        ];
        for (done, observation) in nothing {
            let mut lease = PlacerLease::new(ME);
            assert_eq!(lease.update(&LEADS), Some(LeaseStep::Propose));
            assert_eq!(lease.on_proposal_result(done, &observation), None, "{observation:?}");
            assert_eq!(lease.activation(), None);
            assert_eq!(lease.update(&LEADS), Some(LeaseStep::Propose), "it tries again");
        }
    }
}
