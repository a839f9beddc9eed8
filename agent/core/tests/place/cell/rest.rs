//! The end of a test run: the cell settles in the desired state.

use agent_core::place::{PlacerEvent, RolloutStatus};
use model::ids::{JobKey, NodeId};

use super::Cell;

impl Cell {
    /// Without further faults and requests, everything settles as users asked for.
    pub(super) fn settle(&mut self) {
        self.say(|| "settling".to_string());
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in &ids {
            self.nodes.get_mut(id).unwrap().benign = true;
            self.nodes.get_mut(id).unwrap().cut = false;
            self.event(PlacerEvent::MemberAlive(*id));
            self.on_node(*id, |node, _| Some(node.resize(false)));
        }
        let mut quiet = 0;
        for _ in 0..4_000 {
            let mut busy = !self.proposed.is_empty();
            self.commit();
            for id in &ids {
                self.connect(*id);
                self.agent_hears(*id);
                self.on_node(*id, |node, _| node.stored());
                self.on_node(*id, |node, dice| node.moves(dice));
                self.placer_hears(*id);
                busy |= self.nodes[id].busy();
            }
            self.check();
            quiet = if busy { 0 } else { quiet + 1 };
            // Longer than any back-off.
            if !busy {
                self.pass(20_000);
            }
            if quiet > 20 {
                return self.at_rest();
            }
        }
        panic!("it does not come to rest");
    }

    fn at_rest(&self) {
        let plan = self.place.plan().unwrap();
        self.contention.iter().for_each(|c| c.checks.at_rest(&self.ledger, &self.nodes, plan));
        assert!(plan.is_empty(), "{plan:?}");
        for (name, record) in self.ledger.jobs.iter().filter(|(_, record)| record.document["kind"] != "alloc")
        {
            let runs: Vec<(NodeId, u32)> = self
                .nodes
                .iter()
                .flat_map(|(id, n)| n.living().map(|(run, job)| (*id, run, job)).collect::<Vec<_>>())
                .filter(|(_, run, job)| **job == *name && run.key.uid == record.uid)
                .map(|(id, run, _)| (id, run.key.index))
                .collect();
            let wanted: Vec<u32> = record.desired_indexes().collect();
            for index in &wanted {
                let key = model::ids::TaskKey { uid: record.uid, index: *index };
                let copies = runs.iter().filter(|(_, i)| i == index).count();
                let waits = plan.pending.get(&key).is_some_and(|p| !p.obstacles.is_empty());
                assert_eq!(copies, usize::from(!waits), "{name}/{index} runs {copies} times, waits: {waits}");
            }
            assert!(
                runs.iter().all(|(_, index)| wanted.contains(index)),
                "{name} runs {runs:?}, wanted {wanted:?}"
            );
            let complete = wanted.iter().all(|i| runs.iter().any(|(_, index)| index == i));
            // An update needs a task on which to try the new version.
            let complete = complete && !(wanted.is_empty() && record.open_update().is_some());
            if !record.stopped && complete && !record.is_batch() && plan.blocked.is_empty() {
                let status = self.place.rollout_status(name).unwrap();
                match record.stopped_indexes.is_empty() {
                    true => assert_eq!(status, RolloutStatus::Complete, "{name}"),
                    false => assert!(matches!(status, RolloutStatus::Failed(_)), "{name}: {status:?}"),
                }
            }
        }
        let known = |job: &JobKey| self.ledger.jobs.contains_key(job);
        assert!(self.nodes.values().flat_map(|n| n.living()).all(|(_, job)| known(job)));
    }
}
