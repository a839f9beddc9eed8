//! Changes the voters of the ledger, if this node leads it.

use agent_core::cell::voters::{VoterChange, next_voter_change};
use ledger::{Command, Entry};
use model::ids::NodeId;
use raft::{change_voters, voter_set};

use super::world::{World, now_ms};
use crate::{cell::propose, runtime::spawn_in};

impl World {
    /// Makes the next step towards the right set of voters.
    pub(super) fn manage_voters(&mut self, id: NodeId) {
        let agent = self.agents.get_mut(&id).unwrap();
        let placer = &mut agent.placer;
        let Some(current) = voter_set(&placer.raft.metrics().borrow()).filter(|_| !placer.changing_voters)
        else {
            return;
        };
        let ledger = placer.view.ledger();
        let drained = |node| ledger.roster.get(&node).is_some_and(|member| member.draining);
        let leaving = |node| ledger.roster.get(&node).is_some_and(|member| member.leaving);
        let silent = |node| placer.responses.unresponsive(node, now_ms());
        let rack = |node: NodeId| format!("r{}", node.0 % 3);
        let mut candidates = placer.liveness.voter_candidates(rack, drained, leaving, silent);
        for (id, node) in placer.core.view().into_iter().flat_map(|(_, view)| view.nodes.iter()) {
            candidates.entry(*id).and_modify(|candidate| candidate.alive &= !node.has_failed_disk());
        }
        let levels = placer.core.view().map(|(_, view)| view.nodes.iter()).into_iter().flatten();
        let levels = levels.filter_map(|(id, node)| Some((*id, node.info.as_ref()?.ledger_level))).collect();
        let change = next_voter_change(&ledger, &current, candidates, &levels, now_ms());
        let Some(change) = change else { return };
        placer.changing_voters = true;
        let raft = placer.raft.clone();
        let epoch = agent.epoch;
        let world = self.weak();
        self.log(|_| format!("n{} {change:?}", id.0));
        spawn_in(self.agents[&id].group, async move {
            // If the step fails, the next round retries it or chooses another.
            let what = match change {
                VoterChange::Step(step) => {
                    change_voters(&raft, step).await.map_or("failed_step", |()| "step")
                }
                VoterChange::RaiseLevel(level) => {
                    let entry = Entry::new(None, 0, Command::RaiseLevel { level });
                    propose(&raft, &entry).await.map_or("failed_level", |_| "level")
                }
            };
            let Some(world) = world.upgrade() else { return };
            let mut world = world.lock().unwrap();
            world.count_event(what);
            if let Some(agent) = world.agents.get_mut(&id).filter(|agent| agent.epoch == epoch) {
                agent.placer.changing_voters = false;
            }
        });
    }
}
