//! The placer's timers: they mark silent members as gone, expire refusals, and retry proposals.

use ledger::Command;
use model::{ids::TaskKey, obstacle::Infeasible, time::Now};
use placement::{intent::Verdict, view::NodeStatus};

use super::{Active, PlacerAction};

/// A proposed completion that is not applied within this time is proposed again.
pub(super) const PROPOSAL_RETRY_INTERVAL_MS: u64 = 5_000;

impl Active {
    /// Applies all timeouts that have passed. Returns whether a new plan is needed.
    pub(super) fn expire(&mut self, now: Now) -> bool {
        let mut changed = false;
        self.watched.extend(self.deadlines.take_until(now.mono_ms));
        for id in &self.watched {
            let Some((node, link)) = self.view.nodes.get_mut(id).zip(self.links.get_mut(id)) else {
                continue;
            };
            if link.deadline(node, &self.config, self.turn_ms).is_none_or(|at| at > now.mono_ms) {
                continue;
            }
            changed = true;
            self.planner.node_changed(*id);
            self.services.node_changed(*id);
            if let Some(session) = link.session.take() {
                // The node is not reporting or not responding to offers. A new session will show its state.
                self.out.push(PlacerAction::CloseSession { node: *id, session });
                if node.status == NodeStatus::Live {
                    node.status = NodeStatus::Disconnected;
                    link.heard_ms = now.mono_ms;
                    link.offered_ms = None;
                    continue;
                }
            }
            if std::mem::replace(&mut node.status, NodeStatus::Gone) != NodeStatus::Gone {
                self.losses.add(*id, now, self.ledger.applied);
            }
            // The node may have accepted its unanswered offers. If it returns, its full report resolves them
            // (PROTOCOL open-offers).
            node.offers.clear();
            link.offered_ms = None;
        }
        self.update_awaited();
        let gathering = self.gathers_until().is_some_and(|until| until > now.mono_ms);
        changed |= std::mem::replace(&mut self.view.gathering, gathering) && !gathering;
        changed |= self.update_brake(now);
        changed |= self.update_rebalancing(now);
        self.propose_again(now);
        let due = |until: &u64| *until <= now.mono_ms;
        let updates = self.plan.wake_ms.is_some_and(|wall_ms| wall_ms <= now.wall_ms)
            || self.wake.is_none() && self.view.sent_steps.values().any(|sent| due(&sent.again_ms));
        changed || updates || self.refusals().any(|until| self.wake.is_none() && due(&until))
    }

    fn update_awaited(&mut self) {
        for id in &self.watched {
            let is_awaited =
                self.view.nodes.get(id).is_some_and(|node| node.status == NodeStatus::NotReported)
                    && self.links.get(id).is_some_and(|link| link.dead_ms.is_none());
            if is_awaited {
                self.awaited.insert(*id);
            } else {
                self.awaited.remove(id);
            }
        }
    }

    /// Returns when the wait for first reports ends, or `None` if all live members have reported.
    fn gathers_until(&self) -> Option<u64> {
        (!self.awaited.is_empty()).then(|| self.since_ms.saturating_add(self.config.gather_timeout_ms))
    }

    fn propose_again(&mut self, now: Now) {
        let mut done = Vec::new();
        for (key, completing) in &mut self.completing {
            if completing.again_ms <= now.mono_ms {
                completing.again_ms = now.mono_ms + PROPOSAL_RETRY_INTERVAL_MS;
                // The ledger ignores the completion of an index that is not wanted.
                if self.intent.verdict(*key) == Verdict::Wanted {
                    done.push(completing.done.clone());
                }
            }
        }
        if !done.is_empty() {
            self.out.push(PlacerAction::Propose(Command::Complete { done }));
        }
    }

    /// Returns the expiry times of the refusals that are blocking tasks.
    fn refusals(&self) -> impl Iterator<Item = u64> {
        let waits = |key: &TaskKey| {
            let refused = |no: &Infeasible| matches!(no, Infeasible::Refused(_));
            let pending = self.plan.pending.get(key).map(|p| &p.obstacles);
            let all = pending.into_iter().chain(self.plan.blocked.get(key));
            all.flat_map(|o| o.iter()).any(|o| refused(&o.reason))
        };
        let refusals =
            self.watched.iter().filter_map(|id| self.view.nodes.get(id)).flat_map(|node| &node.refusals);
        refusals.filter(move |(key, _)| waits(key)).map(|(_, r)| r.until_ms)
    }

    pub(super) fn schedule_timer(&mut self, now: Now) {
        self.watched.retain(|id| {
            let known = self.view.nodes.get(id).zip(self.links.get(id));
            self.deadlines
                .set(*id, known.and_then(|(node, link)| link.deadline(node, &self.config, self.turn_ms)));
            known.is_some_and(|(node, _)| !node.refusals.is_empty())
        });
        let nodes = self.deadlines.earliest().into_iter();
        let gathered = self.gathers_until().filter(|_| self.view.gathering);
        // The deadlines of updates are wall time, since they are in the ledger.
        let updates = self.plan.wake_ms.map(|wall_ms| now.mono_ms + wall_ms.saturating_sub(now.wall_ms));
        let steps = self.view.sent_steps.values().map(|sent| sent.again_ms).filter(|at| *at > now.mono_ms);
        let completions = self.completing.values().map(|completing| completing.again_ms);
        let parts = [
            self.services_due(),
            self.singletons.due(),
            self.workers.due(),
            self.rebalancing_due(),
            self.volumes.due(),
            self.mirrors.due_ms,
            self.sizes.due(),
        ];
        let single = [gathered, updates, self.timers.wake_ms, self.brake_due()].into_iter().chain(parts);
        let next = nodes.chain(self.refusals()).chain(steps).chain(completions).chain(single.flatten()).min();
        let next = next.map(|at| at.max(now.mono_ms + 1));
        if let Some(mono_ms) = next
            && self.wake != next
        {
            self.out.push(PlacerAction::SetTimer { mono_ms });
        }
        self.wake = next;
    }
}
