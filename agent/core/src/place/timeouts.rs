//! What happens when time passes: silent members are marked as gone, refusals expire, and proposals are retried.

use ledger::Command;
use model::time::Now;
use placement::{intent::Verdict, view::NodeStatus};

use super::{Active, PlacerAction, timers::Timer};

/// A proposed completion that is not applied within this time is proposed again.
pub(super) const PROPOSAL_RETRY_INTERVAL_MS: u64 = 5_000;

impl Active {
    /// Applies all timeouts that have passed. Returns whether a new plan is needed.
    pub(super) fn expire(&mut self, now: Now) -> bool {
        let mut needs_plan = self.expire_silent_nodes(now);
        needs_plan |= self.update_gathering(now);
        needs_plan |= self.update_brake(now);
        needs_plan |= self.update_rebalancing(now);
        self.propose_again(now);
        needs_plan || self.has_expired(Timer::Plan, now) || self.is_retry_due(now)
    }

    /// Whether the planner should repeat a step or a refused offer. Both can stay overdue after a plan, so they
    /// count only while no timer is pending. Otherwise every event would cause a plan.
    fn is_retry_due(&self, now: Now) -> bool {
        self.wake.is_none()
            && (self.view.sent_steps.values().any(|sent| sent.again_ms <= now.mono_ms)
                || self.has_expired(Timer::Refusal, now))
    }

    /// Disconnects the nodes that have reached their deadline, or marks them as gone. Returns whether there were any.
    fn expire_silent_nodes(&mut self, now: Now) -> bool {
        let mut changed = false;
        self.watched.extend(self.deadlines.take_until(now.mono_ms));
        for id in &self.watched {
            let Some((node, link)) = self.view.nodes.get_mut(id).zip(self.links.get_mut(id)) else {
                continue;
            };
            if link.deadline(node, &self.config, self.takeover.turn_ms).is_none_or(|at| at > now.mono_ms) {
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
        changed
    }

    /// Notes whether the placer still waits for first reports. Returns whether that wait has just ended.
    fn update_gathering(&mut self, now: Now) -> bool {
        self.update_awaited();
        let gathering = self.gathers_until().is_some_and(|until| until > now.mono_ms);
        std::mem::replace(&mut self.view.gathering, gathering) && !gathering
    }

    fn update_awaited(&mut self) {
        for id in &self.watched {
            let is_awaited =
                self.view.nodes.get(id).is_some_and(|node| node.status == NodeStatus::NotReported)
                    && self.links.get(id).is_some_and(|link| link.dead_ms.is_none());
            if is_awaited {
                self.takeover.awaited.insert(*id);
            } else {
                self.takeover.awaited.remove(id);
            }
        }
    }

    /// Returns when the wait for first reports ends, or `None` if all live members have reported.
    pub(super) fn gathers_until(&self) -> Option<u64> {
        (!self.takeover.awaited.is_empty())
            .then(|| self.takeover.since_ms.saturating_add(self.config.gather_timeout_ms))
    }

    fn propose_again(&mut self, now: Now) {
        let mut done = Vec::new();
        for (key, completing) in &mut self.sent.completing {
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
}
