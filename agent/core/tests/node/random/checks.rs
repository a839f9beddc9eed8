//! One check per property, with the rule that it verifies.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::{event::RunId, node::NodeCore};
use model::{
    ids::{Generation, TaskKey},
    node::NodeInfo,
    task::{Report, State},
};
use wire::{AgentReport, FromAgent, SessionId};

#[derive(Default)]
pub(crate) struct Checks {
    started: BTreeSet<RunId>,
    succeeded: BTreeSet<TaskKey>,
    states: BTreeMap<TaskKey, (Generation, State)>,
    /// The copies that were ready after the last event.
    ready: BTreeSet<TaskKey>,
    /// Whether the current event can end a copy.
    pub(crate) may_end: bool,
    // ---- State of the current session
    session: Option<SessionId>,
    number: u64,
    /// The tasks according to all reports so far.
    mirror: BTreeMap<TaskKey, Report>,
    unanswered: BTreeSet<(TaskKey, Generation)>,
    refused: BTreeSet<(TaskKey, Generation)>,
    kept: BTreeSet<(TaskKey, Generation)>,
}

impl Checks {
    pub(crate) fn session(&mut self, session: Option<SessionId>) {
        self.session = session;
        self.number = 0;
        self.mirror.clear();
        self.unanswered.clear();
        self.refused.clear();
        self.kept.clear();
    }

    /// The agent was restarted: states may have been lost.
    pub(crate) fn agent_restarted(&mut self) {
        self.session(None);
        self.states.clear();
        self.ready.clear();
    }

    pub(crate) fn offered(&mut self, key: TaskKey, generation: Generation) {
        self.unanswered.insert((key, generation));
        self.kept.insert((key, generation));
    }

    pub(crate) fn kept(&mut self, key: TaskKey, generation: Generation) {
        self.kept.insert((key, generation));
    }

    /// Records a success from an exit record. Such a success is final (PROTOCOL final-success).
    pub(crate) fn success(&mut self, key: TaskKey) {
        self.succeeded.insert(key);
    }

    pub(crate) fn starts(
        &mut self,
        run: RunId,
        batch: bool,
        on_disk: Option<(Generation, u32)>,
        living: &[RunId],
    ) {
        assert!(self.started.insert(run), "{run} was started twice");
        assert_eq!(
            on_disk,
            Some((run.generation, run.run)),
            "{run} starts before its record is on disk (PROTOCOL record-first)"
        );
        assert!(!self.succeeded.contains(&run.key), "{run} starts after a success (PROTOCOL final-success)");
        assert!(living.is_empty(), "{run} starts beside {living:?} (PROTOCOL one-copy)");
        assert!(
            !batch || self.kept.contains(&(run.key, run.generation)),
            "{run} starts without a keep of this session (PROTOCOL keep-before-start)"
        );
    }

    pub(crate) fn sent(&mut self, message: &FromAgent, stored: impl Fn(TaskKey, Generation) -> bool) {
        assert_eq!(Some(message.session), self.session, "sent on another session (PROTOCOL ordered-session)");
        assert_eq!(message.number, self.number, "a gap in the numbers (PROTOCOL ordered-session)");
        self.number += 1;
        let delta = match &message.report {
            AgentReport::Full { tasks, .. } => {
                assert_eq!(message.number, 0);
                return self.mirror = tasks.iter().map(|t| (t.key, t.clone())).collect();
            }
            AgentReport::AskLease(_) => return,
            AgentReport::Delta(delta)
            | AgentReport::StillReady { delta, .. }
            | AgentReport::UpdateRefused { delta, .. } => delta,
            AgentReport::Accepted { key, generation, delta } => {
                assert!(
                    stored(*key, *generation),
                    "{key} is accepted before its record is on disk (PROTOCOL record-first)"
                );
                assert!(
                    !self.refused.contains(&(*key, *generation)),
                    "{key} {generation} was refused (PROTOCOL idempotent-orders)"
                );
                self.unanswered.remove(&(*key, *generation));
                delta
            }
            AgentReport::Refused { key, generation, delta, .. } => {
                self.refused.insert((*key, *generation));
                self.unanswered.remove(&(*key, *generation));
                delta
            }
        };
        for key in &delta.gone {
            self.mirror.remove(key);
        }
        self.mirror.extend(delta.tasks.iter().map(|t| (t.key, t.clone())));
    }

    pub(crate) fn after_event(&mut self, core: &NodeCore) {
        let reports: BTreeMap<TaskKey, Report> = core.reports().into_iter().map(|r| (r.key, r)).collect();
        self.books(core, core.node_info());
        self.ports(&reports);
        self.addresses(core);
        self.edges(&reports);
        self.copies(core, &reports);
        if self.session.is_some() && self.number > 0 {
            self.reported(&reports);
        }
    }

    fn books(&self, core: &NodeCore, node: &NodeInfo) {
        let limits = core.allocations().limits();
        assert_eq!(
            node.capacity.first_shortage(&limits),
            None,
            "the books are above the capacity (PROTOCOL held-until-gone)"
        );
    }

    /// The node has at most two copies of a task, and never ends the last ready one for a successor
    /// (PROTOCOL successor-trial, successor-switch).
    fn copies(&mut self, core: &NodeCore, reports: &BTreeMap<TaskKey, Report>) {
        let mut copies: BTreeMap<TaskKey, u32> = BTreeMap::new();
        core.live_copies().into_iter().for_each(|copy| *copies.entry(copy.key).or_default() += 1);
        assert!(copies.values().all(|n| *n <= 2), "{copies:?}");
        let ready: BTreeSet<TaskKey> = reports.values().filter(|r| r.ready).map(|r| r.key).collect();
        if !self.may_end {
            let lost: Vec<&TaskKey> = self.ready.difference(&ready).collect();
            assert!(lost.is_empty(), "{lost:?}: not ready any more, by the node's own doing");
        }
        self.ready = ready;
    }

    fn ports(&self, reports: &BTreeMap<TaskKey, Report>) {
        let mut ports = BTreeSet::new();
        for report in reports.values().filter(|r| !r.reservation.0.is_empty()) {
            for port in report.ports.values() {
                assert!(ports.insert(port), "port {port} is handed twice");
            }
        }
    }

    fn addresses(&self, core: &NodeCore) {
        let mut taken = BTreeSet::new();
        for address in core.local_services().all_tasks().filter_map(|task| task.address) {
            assert!(taken.insert(address.ip), "two tasks have the address {}", address.ip);
        }
    }

    fn edges(&mut self, reports: &BTreeMap<TaskKey, Report>) {
        for (key, report) in reports {
            if let Some((generation, before)) = self.states.insert(*key, (report.generation, report.state))
                && generation == report.generation
                && before != report.state
            {
                assert!(
                    before.may_become(report.state),
                    "{key}: {before:?} may not become {:?}",
                    report.state
                );
            }
        }
        self.states.retain(|key, _| reports.contains_key(key));
    }

    /// Once the placer has all reports, its view equals the node's state.
    fn reported(&self, reports: &BTreeMap<TaskKey, Report>) {
        for (key, report) in reports {
            let unanswered = self.unanswered.contains(&(*key, report.generation));
            assert!(
                unanswered || self.mirror.get(key) == Some(report),
                "{key}: {report:?} is not what was reported"
            );
        }
        for key in self.mirror.keys() {
            assert!(reports.contains_key(key), "{key} is gone, and the placer was not told");
        }
    }
}
