//! Combines the roster (PROTOCOL roster) with membership: which members are alive, for the placer's core, and
//! which can be voters of the ledger. No I/O.
//!
//! A member is *dead* when it was seen since this node's start and membership has lost it. A member that was never seen may
//! still be starting, and its containers may run: it counts as gone only by the timeout of
//! PROTOCOL node-gone.

use std::collections::{BTreeMap, BTreeSet};

use model::ids::NodeId;
use placement::voters::{Candidate, Unresponsive};

use super::PlacerEvent;

/// Tracks which members are alive, and since when. Every node maintains this from startup, so that it knows
/// those times when it becomes the placer.
#[derive(Debug, Clone, Default)]
pub struct NodeLiveness {
    seen: BTreeMap<NodeId, Verdict>,
}

#[derive(Debug, Clone, Copy)]
struct Verdict {
    alive: bool,
    since_ms: u64,
    /// Seen alive since this node started.
    was_here: bool,
}

impl NodeLiveness {
    /// Takes the current roster and the live members, including this node. Returns events for the placer's core, which ignores
    /// them while this node is not the placer.
    pub fn update(
        &mut self,
        roster: impl IntoIterator<Item = NodeId>,
        alive: &BTreeSet<NodeId>,
        mono_ms: u64,
    ) -> Vec<PlacerEvent> {
        let roster: BTreeSet<NodeId> = roster.into_iter().collect();
        self.seen.retain(|id, _| roster.contains(id));
        roster.into_iter().filter_map(|id| self.set(id, alive.contains(&id), mono_ms)).collect()
    }

    /// Notes whether one node of the roster is alive. Returns an event for the placer's core if that is news.
    pub fn set(&mut self, id: NodeId, alive: bool, mono_ms: u64) -> Option<PlacerEvent> {
        let known = self.seen.get(&id).copied();
        if known.is_some_and(|known| known.alive == alive) {
            return None;
        }
        let was_here = alive || known.is_some_and(|known| known.was_here);
        let new = Verdict { alive, since_ms: mono_ms, was_here };
        self.seen.insert(id, new);
        verdict(id, new)
    }

    /// Forgets a node that has left the roster.
    pub fn remove(&mut self, id: NodeId) {
        self.seen.remove(&id);
    }

    /// Returns the initial events for a newly activated placer core, which otherwise assumes that all members
    /// are alive.
    pub fn member_events(&self) -> Vec<PlacerEvent> {
        self.seen.iter().filter_map(|(id, known)| verdict(*id, *known)).collect()
    }

    /// Builds the input for `placement::voters::next_step`.
    ///
    /// `rack` returns a node's rack label, or an empty string. `drained` and `leaving` come from the ledger.
    /// `silent` returns a value if the node does not respond to the leader.
    pub fn voter_candidates(
        &self,
        rack: impl Fn(NodeId) -> String,
        drained: impl Fn(NodeId) -> bool,
        leaving: impl Fn(NodeId) -> bool,
        silent: impl Fn(NodeId) -> Option<Unresponsive>,
    ) -> BTreeMap<NodeId, Candidate> {
        let candidate = |(id, known): (&NodeId, &Verdict)| {
            let Verdict { alive, since_ms, .. } = *known;
            let rack = rack(*id);
            let drained = drained(*id);
            let leaving = leaving(*id);
            let seen = Candidate { rack, alive, drained, leaving, since_ms, ..Candidate::default() };
            (*id, seen.with_unresponsive(silent(*id)))
        };
        self.seen.iter().map(candidate).collect()
    }
}

fn verdict(id: NodeId, known: Verdict) -> Option<PlacerEvent> {
    match (known.alive, known.was_here) {
        (true, _) => Some(PlacerEvent::MemberAlive(id)),
        (_, true) => Some(PlacerEvent::MemberDead(id)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);

    #[test]
    fn an_event_is_returned_once_with_its_time_kept() {
        let mut liveness = NodeLiveness::default();
        let both = BTreeSet::from([ONE, TWO]);
        let one = BTreeSet::from([ONE]);
        let alive = [PlacerEvent::MemberAlive(ONE), PlacerEvent::MemberAlive(TWO)];
        assert_eq!(liveness.update([ONE, TWO], &both, 10), alive);
        assert_eq!(liveness.update([ONE, TWO], &both, 20), []);
        assert_eq!(liveness.update([ONE, TWO], &one, 30), [PlacerEvent::MemberDead(TWO)]);
        assert_eq!(liveness.update([ONE, TWO], &one, 40), []);
        assert_eq!(liveness.member_events(), [PlacerEvent::MemberAlive(ONE), PlacerEvent::MemberDead(TWO)]);
        let racks = |id: NodeId| format!("rack{}", id.0);
        let candidates = liveness.voter_candidates(racks, |_| false, |_| false, |_| None);
        let two = Candidate {
            rack: "rack2".into(),
            alive: false,
            drained: false,
            leaving: false,
            lost_ledger: false,
            zone: String::new(),
            handicap: 0,
            since_ms: 30,
        };
        assert_eq!((candidates[&ONE].since_ms, &candidates[&TWO]), (10, &two));
        // A node that does not respond to the leader counts as dead from when it fell silent, or from when
        // membership declared it dead.
        let silent = |since_ms: u64, called_ms: u64| {
            let silence = Some(Unresponsive { since_ms, called_ms });
            let all = liveness.voter_candidates(racks, |_| false, |_| false, |_| silence);
            [ONE, TWO].map(|id| (all[&id].alive, all[&id].since_ms))
        };
        assert_eq!(silent(25, 40), [(false, 25), (false, 25)]);
        assert_eq!(silent(35, 40), [(false, 35), (false, 30)]);
        // The last call to this node was made before it came back.
        assert_eq!(silent(2, 9), [(true, 10), (false, 2)]);
        // A node that has never been seen is not dead.
        assert_eq!(liveness.update([ONE, TWO, NodeId(3)], &one, 45), []);
        assert_eq!(liveness.member_events().len(), 2);
        // A node that is removed and rejoins counts as new.
        assert_eq!(liveness.update([ONE], &both, 50), []);
        assert_eq!(liveness.update([ONE, TWO], &both, 60), [PlacerEvent::MemberAlive(TWO)]);
    }
}
