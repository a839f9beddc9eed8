//! Decides which node is the placer, when a node's sources disagree (PROTOCOL newest-placer).

use model::ids::{Activation, NodeId};

/// A node that acts or has acted as the placer, and its activation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acting {
    pub node: NodeId,
    pub activation: Activation,
}

/// What a node knows about the placer.
#[derive(Debug, Clone, Copy)]
pub struct PlacerSources {
    /// The leader that the node's Raft core names, if that leader is alive. It may be the node itself.
    pub leader: Option<NodeId>,
    /// The node itself leads, and a quorum has just confirmed that.
    pub has_quorum: bool,
    /// The newest activation that Raft has delivered to the node. The leader is at least that new.
    pub delivered: Activation,
    /// The newest placer that has opened a session with the node.
    pub session: Option<Acting>,
    /// The placer in the node's ledger, which may be a copy from another node.
    pub ledger: Option<Acting>,
}

impl PlacerSources {
    /// The node to which `me` sends requests for the placer.
    pub fn choose(&self, me: NodeId) -> Option<NodeId> {
        if self.has_quorum {
            return Some(me);
        }
        let session = self.session.filter(|session| session.node != me);
        // The ledger may have been read from the disk, so it is no sign that any placer is running.
        let heard = self.leader.or(session.map(|session| session.node))?;
        let others = session.into_iter().chain(self.ledger.filter(|ledger| ledger.node != me));
        match others.max_by_key(|acting| acting.activation) {
            // A former voter hears of no further election, so its Raft core names the same leader forever.
            Some(newest) if self.leader.is_none() || newest.activation > self.delivered => Some(newest.node),
            _ => Some(heard),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);
    const LEADER: NodeId = NodeId(2);
    const OTHER: NodeId = NodeId(3);
    const THIRD: NodeId = NodeId(4);

    const RAFT_ONLY: PlacerSources = PlacerSources {
        leader: Some(LEADER),
        has_quorum: false,
        delivered: Activation { cell: 1, index: 10 },
        session: None,
        ledger: None,
    };

    fn acting(node: NodeId, index: u64) -> Option<Acting> {
        Some(Acting { node, activation: Activation { cell: 1, index } })
    }

    #[test]
    fn a_voter_follows_a_new_leader_before_that_has_become_the_placer() {
        let sources = PlacerSources { session: acting(OTHER, 10), ledger: acting(OTHER, 10), ..RAFT_ONLY };
        assert_eq!(sources.choose(ME), Some(LEADER));
    }

    #[test]
    fn a_former_voter_follows_a_placer_that_raft_has_never_told_it_about() {
        assert_eq!(PlacerSources { session: acting(OTHER, 11), ..RAFT_ONLY }.choose(ME), Some(OTHER));
        assert_eq!(PlacerSources { ledger: acting(OTHER, 11), ..RAFT_ONLY }.choose(ME), Some(OTHER));
    }

    #[test]
    fn a_deposed_leader_follows_its_successor() {
        let sources = PlacerSources { leader: Some(ME), session: acting(ME, 10), ..RAFT_ONLY };
        assert_eq!(sources.choose(ME), Some(ME));
        assert_eq!(PlacerSources { session: acting(OTHER, 11), ..sources }.choose(ME), Some(OTHER));
    }

    #[test]
    fn a_new_leader_need_not_have_applied_the_activation_of_its_predecessor() {
        let sources =
            PlacerSources { leader: Some(ME), has_quorum: true, session: acting(OTHER, 11), ..RAFT_ONLY };
        assert_eq!(sources.choose(ME), Some(ME));
    }

    #[test]
    fn the_newer_of_the_session_and_the_ledger_wins() {
        let sources = PlacerSources { leader: None, session: acting(OTHER, 12), ..RAFT_ONLY };
        assert_eq!(PlacerSources { ledger: acting(THIRD, 11), ..sources }.choose(ME), Some(OTHER));
        assert_eq!(PlacerSources { ledger: acting(THIRD, 13), ..sources }.choose(ME), Some(THIRD));
    }

    #[test]
    fn a_node_that_has_heard_from_nobody_knows_no_placer() {
        let sources = PlacerSources { leader: None, ledger: acting(OTHER, 11), ..RAFT_ONLY };
        assert_eq!(sources.choose(ME), None);
    }
}
