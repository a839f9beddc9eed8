//! Strict singletons on their node (PROTOCOL singleton-lease, one-run-per-token, unheard-nodes): a copy runs
//! once, and only under a lease. The shim enforces the lease too, so that it holds without the agent.

use model::{
    ids::{TaskKey, Version},
    task::{Exit, State},
};
use wire::{AgentReport, LeaseRequest};

use super::{
    NodeCore,
    task::{Stage, Stored, Task, WaitsFor},
};
use crate::{
    event::{Action, of_cell},
    record::CopyId,
};

/// The number of renewals within one lease period.
const RENEWALS_PER_LEASE: u64 = 10;
/// How long the failures of a copy that has left are kept for the next one.
const FAILURES_EXPIRY_MS: u64 = 600_000;
pub(super) const LEASE_ENDED_REASON: &str = "its lease has ended: no placer has renewed it";

/// Returns the safety margin between SIGKILL and the end of the lease (PROTOCOL singleton-lease).
fn kill_margin_ms(lease_ms: u64) -> u64 {
    (lease_ms / 10).clamp(200, 1_000)
}

/// The lease of a strict singleton's copy. It is not persisted: the shim of a running copy knows the
/// deadline, and other copies leave when the agent restarts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LeaseState {
    /// The fencing token, and the monotonic time of SIGKILL.
    pub(crate) granted: Option<(u64, u64)>,
    /// Monotonic time of the next request.
    pub(crate) ask_at: u64,
    /// The lease ended while the copy had a run, and can never be renewed.
    pub(crate) has_ended: bool,
}

/// The failure history that a copy passes to the next one on this node, so that backoffs keep growing and
/// updates detect a failing version.
#[derive(Debug, Clone)]
pub(crate) struct EarlierCopy {
    version: Version,
    restart_at: u64,
    own_failures: u32,
    failures: u32,
    failed_run_ms: u64,
    evictions: u32,
    exit: Option<Exit>,
    left_ms: u64,
}

impl Task {
    pub(crate) fn is_strict(&self) -> bool {
        self.record.spec.lease_ms.is_some()
    }

    pub(crate) fn has_processes(&self) -> bool {
        self.run.as_ref().is_some_and(|run| !matches!(run.stage, Stage::Ended { .. }))
    }

    /// Returns whether the copy needs a lease. A stopping copy does, because its grace period may outlast the
    /// lease.
    fn needs_lease(&self) -> bool {
        let waits = self.waits_for == Some(WaitsFor::Lease) && self.state_now() == State::Starting;
        self.is_strict() && !self.lease.has_ended && (waits || self.has_processes())
    }

    /// Returns whether the copy asks for its lease. It also does so in the backoff after its run, because the
    /// placer takes a copy that stops asking for lost (PROTOCOL lease-end).
    fn asks_for_lease(&self) -> bool {
        let is_in_backoff = self.has_used_its_start() && self.state_now() == State::Starting;
        self.needs_lease() || (is_in_backoff && self.lease.granted.is_some() && !self.lease.has_ended)
    }

    fn kill_at(&self) -> Option<u64> {
        self.lease.granted.filter(|_| !self.lease.has_ended && self.has_processes()).map(|(_, at)| at)
    }

    /// Whether it is a strict singleton or a one-off command that may have been started before.
    pub(crate) fn has_used_its_start(&self) -> bool {
        let has_one_start = self.is_strict() || self.record.spec.at_most_once && !self.has_failed_to_start;
        has_one_start && (self.record.run > 0 || self.stored != Stored::NextRun)
    }

    pub(crate) fn lacks_lease(&self, now_ms: u64) -> bool {
        self.is_strict() && self.lease.granted.is_none_or(|(_, kill_at)| kill_at <= now_ms)
    }
}

impl NodeCore {
    /// Handles a granted lease. It is measured from the time of the request, because the response may have
    /// been delayed arbitrarily.
    pub(crate) fn on_lease(&mut self, copy: CopyId, token: u64, asked_ms: u64) {
        let now = self.now.mono_ms;
        let Some(task) = self.tasks.get_mut(&copy).filter(|task| task.needs_lease()) else { return };
        let Some(lease_ms) = task.record.spec.lease_ms else { return };
        let kill_at_ms = asked_ms.min(now) + lease_ms.saturating_sub(kill_margin_ms(lease_ms));
        if kill_at_ms <= now || task.kill_at().is_some_and(|at| at <= now) {
            return;
        }
        task.lease.granted = Some((token, kill_at_ms));
        if let Some(run) = &task.run {
            return self.out.push(Action::SetLease { run: copy.run(run.number), kill_at_ms });
        }
        let text = format!("got its lease, with fencing token {token}");
        let detail = vec![("token", token.into())];
        self.record(copy, of_cell("leased", text).with_detail(detail));
        self.reconcile(copy);
    }

    /// Sends the lease requests that are due. They must come after the reports of their copies.
    pub(crate) fn ask_for_leases(&mut self) {
        let asked_ms = self.now.mono_ms;
        let mut requests = Vec::new();
        for (copy, task) in self.tasks.iter_mut().filter(|_| self.session.is_some()) {
            if let Some(lease_ms) = task.record.spec.lease_ms
                && task.asks_for_lease()
                && task.lease.ask_at <= asked_ms
            {
                task.lease.ask_at = asked_ms + lease_ms / RENEWALS_PER_LEASE;
                let CopyId { key, generation } = *copy;
                let is_renewal = task.run.is_some() || task.has_used_its_start();
                requests.push(LeaseRequest { key, generation, lease_ms, asked_ms, is_renewal });
            }
        }
        requests.into_iter().for_each(|request| self.send(AgentReport::AskLease(request)));
    }

    /// Monotonic time of the next request, or of SIGKILL.
    pub(crate) fn lease_due(&self, task: &Task) -> Option<u64> {
        let ask_at = (task.asks_for_lease() && self.session.is_some()).then_some(task.lease.ask_at);
        ask_at.into_iter().chain(task.kill_at()).min()
    }

    pub(crate) fn enforce_leases(&mut self) {
        let now = self.now.mono_ms;
        self.end_leases(|task| task.kill_at().is_some_and(|at| at <= now), LEASE_ENDED_REASON);
    }

    /// Ends the leases from earlier cell generations. The ledger of a recovered cell may have lost them, so
    /// no placer would wait for them to expire.
    pub(crate) fn end_leases_before(&mut self, cell: u64) {
        let is_older =
            |task: &Task| task.is_strict() && !task.lease.has_ended && task.record.generation.cell < cell;
        self.end_leases(is_older, "its lease has ended: the cell was recovered");
    }

    fn end_leases(&mut self, ends: impl Fn(&Task) -> bool, reason: &str) {
        for copy in self.copies_where(ends) {
            let Some(task) = self.tasks.get_mut(&copy) else { continue };
            task.lease.has_ended = true;
            if let Some(run) = task.run.as_mut() {
                run.kill_now = true;
                self.out.push(Action::SetLease { run: copy.run(run.number), kill_at_ms: 0 });
            }
            self.give_up(copy, reason.to_string());
            self.reconcile(copy);
        }
    }

    /// Instead of a restart in place the copy leaves the node, and the placer offers a new one.
    pub(crate) fn leave_for_new_copy(&mut self, copy: CopyId) {
        let left_ms = self.now.mono_ms;
        let Some(Task { record, failures, failed_run_ms, evictions, .. }) = self.tasks.get(&copy) else {
            return;
        };
        let earlier = EarlierCopy {
            version: record.version,
            restart_at: record.restart_at,
            own_failures: record.failures,
            failures: *failures,
            failed_run_ms: *failed_run_ms,
            evictions: *evictions,
            exit: record.exit.clone(),
            left_ms,
        };
        self.earlier_copies.retain(|_, other| left_ms < other.left_ms + FAILURES_EXPIRY_MS);
        self.earlier_copies.insert(copy.key, earlier);
        self.end_for_good(copy, "a strict singleton restarts as a new copy, with a new token".to_string());
    }

    /// Passes the previous copy's failure history to a new copy with the same version and restart request.
    pub(crate) fn inherit_failures(&mut self, key: TaskKey, task: &mut Task) {
        let Some(earlier) = self.earlier_copies.remove(&key) else { return };
        let record = &mut task.record;
        if (earlier.version, earlier.restart_at) == (record.version, record.restart_at)
            && self.now.mono_ms < earlier.left_ms + FAILURES_EXPIRY_MS
        {
            record.failures = earlier.own_failures;
            record.exit = earlier.exit;
            task.failures = earlier.failures;
            task.failed_run_ms = earlier.failed_run_ms;
            task.evictions = earlier.evictions;
        }
    }
}
