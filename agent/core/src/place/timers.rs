//! The table of the placer's timers. The agent runs only one timer for the placer, which is set to the earliest
//! deadline in this table.

use model::{ids::TaskKey, obstacle::Infeasible, time::Now};

use super::{Active, PlacerAction};

/// A reason for the placer to wake up without an event.
#[derive(Debug, Clone, Copy)]
pub(super) enum Timer {
    /// A silent node counts as disconnected or gone.
    SilentNode,
    /// A new placer stops waiting for first reports.
    Gathering,
    /// The brake's budget is refilled.
    Brake,
    /// A node has been back for long enough, or rebalancing has more work.
    Rebalancing,
    /// A completion is proposed again.
    CompletionRetry,
    /// The last plan has asked for another one, for example at the deadline of an update.
    Plan,
    /// A job's step is proposed again.
    StepRetry,
    /// A refusal that blocks a task expires.
    Refusal,
    /// A strict singleton's lease ends, or a change of leases is proposed again.
    Leases,
    /// The workers' tasks are reviewed, or an entrustment is proposed again.
    Workers,
    /// The mirrors are reviewed.
    Mirrors,
    /// A scheduled run, a job's deadline or the end of a freeze is due.
    Schedules,
    /// The open releases are reviewed.
    Releases,
    /// The open operations are reviewed.
    Operations,
    /// The proposals about one-off commands are repeated.
    OneOffs,
    /// The sizes of jobs are reviewed.
    Sizes,
    /// Changes of the service list are sent.
    Services,
    /// The records of volumes are reviewed, or proposed again.
    Volumes,
}

impl Timer {
    const ALL: [Timer; 18] = [
        Timer::SilentNode,
        Timer::Gathering,
        Timer::Brake,
        Timer::Rebalancing,
        Timer::CompletionRetry,
        Timer::Plan,
        Timer::StepRetry,
        Timer::Refusal,
        Timer::Leases,
        Timer::Workers,
        Timer::Mirrors,
        Timer::Schedules,
        Timer::Releases,
        Timer::Operations,
        Timer::OneOffs,
        Timer::Sizes,
        Timer::Services,
        Timer::Volumes,
    ];
}

impl Active {
    /// Returns the monotonic time at which a timer expires, or `None` if it is not running.
    fn deadline(&self, timer: Timer, now: Now) -> Option<u64> {
        match timer {
            Timer::SilentNode => self.deadlines.earliest(),
            Timer::Gathering => self.gathers_until().filter(|_| self.view.gathering),
            Timer::Brake => self.brake_due(),
            Timer::Rebalancing => self.rebalancing_due(),
            Timer::CompletionRetry => {
                self.sent.completing.values().map(|completing| completing.again_ms).min()
            }
            // The deadlines of updates are wall time, since they are in the ledger.
            Timer::Plan => self.plan.wake_ms.map(|wall_ms| now.mono_ms + wall_ms.saturating_sub(now.wall_ms)),
            // A step that the planner no longer wants stays overdue, and must not keep the placer awake.
            Timer::StepRetry => {
                self.view.sent_steps.values().map(|sent| sent.again_ms).filter(|at| *at > now.mono_ms).min()
            }
            Timer::Refusal => self.refusals().min(),
            Timer::Leases => self.singletons.due(),
            Timer::Workers => self.workers.due(),
            Timer::Mirrors => self.mirrors.due_ms,
            Timer::Schedules => self.schedules.wake_ms,
            Timer::Releases => self.releases.due_ms,
            Timer::Operations => self.operations.due_ms,
            Timer::OneOffs => self.one_offs.due_ms,
            Timer::Sizes => self.sizes.due(),
            Timer::Services => self.services_due(),
            Timer::Volumes => self.volumes.due(),
        }
    }

    pub(super) fn has_expired(&self, timer: Timer, now: Now) -> bool {
        self.deadline(timer, now).is_some_and(|at| at <= now.mono_ms)
    }

    /// Sets the agent's timer to the earliest deadline, unless it already has that time.
    pub(super) fn schedule_timer(&mut self, now: Now) {
        self.update_node_deadlines();
        let next = Timer::ALL.into_iter().filter_map(|timer| self.deadline(timer, now)).min();
        let next = next.map(|at| at.max(now.mono_ms + 1));
        if let Some(mono_ms) = next
            && self.wake != next
        {
            self.out.push(PlacerAction::SetTimer { mono_ms });
        }
        self.wake = next;
    }

    /// Computes the deadlines of the watched nodes, and stops watching those that have no refusal.
    fn update_node_deadlines(&mut self) {
        self.watched.retain(|id| {
            let known = self.view.nodes.get(id).zip(self.links.get(id));
            let deadline =
                known.and_then(|(node, link)| link.deadline(node, &self.config, self.takeover.turn_ms));
            self.deadlines.set(*id, deadline);
            known.is_some_and(|(node, _)| !node.refusals.is_empty())
        });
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
}
