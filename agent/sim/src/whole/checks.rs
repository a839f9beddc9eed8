//! Invariants that are checked after each event, one per file. The first failure of a run is kept, with the
//! check's name.

pub(super) mod acked;
mod addresses;
mod capacity;
mod copies;
pub(super) mod disruption_limit;
mod evictions;
mod failed_machines;
mod finished;
mod first_task;
mod generations;
pub(super) mod going_back;
mod job_settings;
mod killed_by_limit;
mod label_stage;
mod lost_nodes;
pub(super) mod no_downgrade;
mod offers;
pub(super) mod operations;
mod placers;
mod promises;
mod rows;
mod taken_back;
mod together;
pub(super) mod updates_end;
mod volume_affinity;
pub(super) mod whole_release;

use std::collections::{BTreeMap, BTreeSet};

use agent_core::event::{RunId, StoreChange};
use ledger::{Entry, Ledger, Mirror};
use model::{
    ids::{Activation, Generation, JobKey, NodeId, TaskKey, Uid},
    mirror::{MirrorId, Position},
    task::Report,
    volume::VolumeKey,
};
use placement::{
    intent::{Intent, Verdict},
    view::View,
};
use wire::PlacerCommand;

use super::{
    machine::Machine,
    storage::disk::{DataDisk, Row},
};
use crate::seeds::Violation;

#[derive(Default)]
pub(super) struct Checks {
    failed: Option<String>,
    pub(super) acked: acked::Acked,
    pub(super) copies: copies::Copies,
    pub(super) finished: finished::Finished,
    pub(super) generations: generations::Generations,
    pub(super) evictions: evictions::Evictions,
    pub(super) failed_machines: failed_machines::FailedMachines,
    pub(super) first_task: first_task::FirstTask,
    disruption_limit: disruption_limit::DisruptionLimit,
    killed_by_limit: killed_by_limit::KilledByLimit,
    label_stage: label_stage::LabelStage,
    lost_nodes: lost_nodes::LostNodes,
    no_downgrade: no_downgrade::NoDowngrade,
    taken_back: taken_back::TakenBack,
    pub(super) operations: operations::Operations,
    placers: placers::Placers,
    pub(super) rows: rows::Rows,
    pub(super) promises: promises::Promises,
    /// The highest ledger index checked so far. All ledgers are equal at a given index, so each index is
    /// checked once.
    applied: u64,
    /// The desired state as of index `applied`.
    intent: Intent,
}

/// The result of a check.
type CheckResult = Result<(), Violation>;

impl Checks {
    pub(super) fn failed(&self) -> Option<&String> {
        self.failed.as_ref()
    }

    pub(super) fn fail(&mut self, check: &'static str, text: String) {
        self.failed.get_or_insert_with(|| format!("{check}: {text}"));
    }

    fn record(&mut self, check: &'static str, verdict: CheckResult) {
        if let Err(Violation(text)) = verdict {
            self.fail(check, text);
        }
    }

    /// Updates the desired state after a node has applied entries.
    pub(super) fn ledger(&mut self, ledger: &Ledger) {
        if ledger.applied > self.applied {
            self.applied = ledger.applied;
            self.intent = Intent::read(ledger, &self.intent);
            self.finished.ledger(ledger);
        }
    }

    /// Checks that no acknowledged request is missing after a node has applied entries. `ledger` comes from
    /// the node's state machine.
    pub(super) fn acked_in(&mut self, ledger: &Ledger) {
        if ledger.applied > self.applied {
            let verdict = self.acked.ledger(ledger);
            self.record("acked", verdict);
        }
    }

    /// Checks the effect of applying one entry, which is the same on all nodes.
    pub(super) fn entry(&mut self, entry: &Entry, before: &Ledger, after: &Ledger) {
        self.record("job_settings", job_settings::unchanged(entry, before, after));
        let verdict = self.taken_back.entry(entry, before, after);
        self.record("taken_back", verdict);
        self.record("together", together::went_back(after));
        let verdict = self.lost_nodes.entry(entry, before, after);
        self.record("lost_nodes", verdict);
        self.label_stage.entry(before, after);
        self.no_downgrade.ledger(after);
        self.record("going_back", going_back::check_rollback_targets(after));
        if after.applied > self.applied {
            let verdict = self.operations.entry(before, after);
            self.record("operations", verdict);
        }
    }

    /// Called when the program of a run has started.
    pub(super) fn runs(&mut self, job: &JobKey, run: RunId) {
        let verdict = self.operations.runs(job, run.key.uid);
        self.record("operations", verdict);
    }

    /// Returns the ID and the next step number of the job's open update.
    pub(super) fn open_update(&self, uid: Uid) -> Option<(u64, u32)> {
        self.intent.by_uid(uid)?.record.open_update().map(|update| (update.id, update.seq))
    }

    /// Checks a machine after its state has changed.
    pub(super) fn machine(&mut self, id: NodeId, machine: &Machine) {
        let verdict = capacity::check_capacity(id, machine);
        self.record("capacity", verdict);
        let verdict = self.copies.check_machine(id, machine);
        self.record("copies", verdict);
        let given_up = |id, run: RunId| self.copies.may_run_beside(id, run.generation);
        let verdict = self.first_task.check_machine(id, machine, &self.intent, given_up);
        self.record("first_task", verdict);
        let verdict = self.label_stage.check_machine(id, machine, &self.intent);
        self.record("label_stage", verdict);
        self.record("addresses", addresses::check_distinct(id, machine));
    }

    /// Records the task reports that a node sends to its placer.
    pub(super) fn reported(&mut self, tasks: &[Report]) {
        self.first_task.reported(tasks);
        self.disruption_limit.reported(tasks);
    }

    /// Checks the disruption limit when the placer stops a ready copy of a task that should be running.
    pub(super) fn ends_ready(
        &mut self,
        key: TaskKey,
        generation: Generation,
        disruption: disruption_limit::Disruption,
        counts: impl Fn(TaskKey) -> bool,
    ) {
        let verdict = self.disruption_limit.ends(key, generation, disruption, counts);
        self.record("disruption_limit", verdict);
    }

    /// Called when a program is killed because its limit was lowered below its usage.
    pub(super) fn killed_by_limit(&mut self, key: TaskKey, now_ms: u64) {
        let verdict = self.killed_by_limit.kills(key, now_ms, &self.intent);
        self.record("killed_by_limit", verdict);
    }

    /// Called when a successor has taken over from an older copy.
    pub(super) fn took_over(&mut self, id: NodeId, machine: &Machine, next: RunId, now_ms: u64) {
        // A pause uses up the successor's trial, although its program does not run meanwhile.
        if self.finished.has_just_resumed(id, now_ms) {
            return;
        }
        let verdict = going_back::took_over(id, machine, next);
        self.record("going_back", verdict);
    }

    /// Checks that a run is allowed to start. `restart_at` identifies the task's latest requested restart,
    /// and `epoch` is the epoch of the node's agent.
    pub(super) fn starts(&mut self, id: NodeId, run: RunId, restart_at: u64, epoch: u64, now_ms: u64) {
        let verdict = self.finished.starts(id, run, now_ms);
        self.record("finished", verdict);
        let verdict = self.evictions.starts(id, run, restart_at, epoch, now_ms);
        self.record("evictions", verdict);
        let verdict = self.failed_machines.starts(id, run);
        self.record("failed_machines", verdict);
    }

    /// Checks that a program that starts with these variables can read its job's data.
    pub(super) fn opens_data(&mut self, job: &JobKey, env: &BTreeMap<String, String>) {
        let verdict = self.no_downgrade.starts(job, env);
        self.record("no_downgrade", verdict);
    }

    /// Checks the start of a container with a volume. Returns whether its data was already on the node.
    pub(super) fn mounts(
        &mut self,
        id: NodeId,
        job: &JobKey,
        run: RunId,
        machines: &BTreeMap<NodeId, Machine>,
    ) -> bool {
        let found = volume_affinity::starts(id, job, run, machines);
        let returns = found == Ok(true);
        self.record("volume_affinity", found.map(drop));
        returns
    }

    pub(super) fn mounts_mirror(&mut self, id: NodeId, mirror: &Mirror, disks: &BTreeMap<NodeId, DataDisk>) {
        let verdict = self.rows.mounts_mirror(id, mirror, disks);
        self.record("rows", verdict);
    }

    pub(super) fn acknowledges_mirrored(&mut self, mirror: MirrorId, row: Row, position: Position) {
        let verdict = self.rows.acknowledges_mirrored(mirror, row, position);
        self.record("rows", verdict);
    }

    pub(super) fn mounts_plain(&mut self, id: NodeId, key: &VolumeKey, run: RunId, has: &BTreeSet<Row>) {
        let verdict = self.rows.mounts_plain(id, key, run, has);
        self.record("rows", verdict);
    }

    pub(super) fn acknowledges_plain(&mut self, id: NodeId, key: &VolumeKey, run: RunId, row: Row) {
        let verdict = self.rows.acknowledges_plain(id, key, run, row);
        self.record("rows", verdict);
    }

    pub(super) fn writes(&mut self, id: NodeId, changes: &[StoreChange]) {
        let verdict = self.generations.written(id, changes);
        self.record("generations", verdict);
    }

    pub(super) fn begins(&mut self, id: NodeId, activation: Activation, ledger: &Ledger) {
        let verdict = self.placers.begins(id, activation);
        self.record("placers", verdict);
        let verdict = self.acked.all_in(ledger);
        self.record("acked", verdict);
    }

    pub(super) fn sends(
        &mut self,
        id: NodeId,
        acts: Option<Activation>,
        order: &PlacerCommand,
        ledger: &Ledger,
    ) {
        let verdict = self.placers.sends(id, acts);
        self.record("placers", verdict);
        if let PlacerCommand::Offer(offer) = order {
            let verdict = self.generations.offered(offer, ledger);
            self.record("generations", verdict);
        }
        if let PlacerCommand::Stop { key, generation, if_down: false, .. } = order
            && matches!(self.intent.verdict(*key), Verdict::Unwanted(_))
        {
            self.first_task.stops_unwanted(*key, *generation);
        }
    }

    pub(super) fn opens_session(&mut self, id: NodeId) {
        let verdict = self.promises.opens(id);
        self.record("promises", verdict);
    }

    pub(super) fn offers(&mut self, view: &View) {
        let verdict = offers::check_one_offer_per_task(view);
        self.record("offers", verdict);
    }

    /// Records the nodes that this activation's placer considers lost. Returns whether any of them is newly
    /// lost.
    pub(super) fn nodes_lost(&mut self, activation: Option<Activation>, gone: BTreeSet<NodeId>) -> bool {
        self.copies.nodes_lost(activation, gone, self.generations.newest())
    }

    /// Called when a node loses the records and the promise that it has kept only in memory since its disk failed.
    pub(super) fn loses_records(&mut self, id: NodeId) {
        self.copies.excuse(id, self.generations.newest());
        self.promises.forget(id);
        self.generations.forget(id);
    }

    /// Whether a placer has considered the run's node lost since the run was offered.
    pub(super) fn was_given_up(&self, id: NodeId, run: RunId) -> bool {
        self.copies.may_run_beside(id, run.generation)
    }

    /// The nodes and runs of each index.
    pub(super) fn running(&self) -> BTreeMap<copies::IndexName, Vec<(NodeId, RunId)>> {
        self.copies.running()
    }
}
