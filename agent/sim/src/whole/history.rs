//! Replays the ledger's entries one by one for the checks, optionally with one ledger rule disabled.
//!
//! The nodes' state machines always apply all rules. When a ledger rule is disabled, placers and checks read
//! the ledger from this module instead.

use std::{collections::BTreeMap, sync::Arc};

use ledger::{Command, Entry, Expect, JobRecord, Ledger, UpdateCause, UpdateState, UpdateStep};
use model::{
    ids::{JobKey, NodeId},
    job::document::set_count,
};
use raft::LedgerUpdate;
use serde_json::Value;

use super::{machine::TOO_LITTLE_MEMORY, rules::Rule, world::World};
use crate::runtime::random_in;

#[derive(Default)]
pub(super) struct History {
    newest: Arc<Ledger>,
    /// The ledgers computed with the rule disabled, by the index of their last entry.
    without_rule: BTreeMap<u64, Arc<Ledger>>,
}

impl History {
    /// Resubmits the newest version of a random job regardless of its outcome, as an automated deployment
    /// would.
    pub(super) fn submitted_again(&self) -> Option<Command> {
        let jobs = &self.newest.jobs;
        let (job, record) = jobs.iter().nth(random_in(0..jobs.len().max(1) as u64) as usize)?;
        // Without update settings, the deadline would be longer than a run.
        let newest = record.versions.last().filter(|newest| newest.document.value()["update"].is_object())?;
        let document = newest.document.value();
        let images = newest.images.clone();
        let job = job.clone();
        let expect = Expect::Any;
        Some(Command::submit(job, document, images, expect))
    }

    /// Returns a service's current document with a memory limit below its program's usage. This change is
    /// applied in place, to all tasks at once.
    pub(super) fn with_too_little_memory(&self, job: &JobKey) -> Option<Value> {
        let record = self.newest.jobs.get(job).filter(|record| !record.is_ended() && !record.is_batch())?;
        let mut document = record.document.value();
        if document["task"].get("ready").is_some() {
            // The readiness check could succeed just before the program is killed.
            return None;
        }
        document["update"].as_object_mut()?.remove("stages");
        document["task"]["memory"] = TOO_LITTLE_MEMORY.into();
        Some(document)
    }

    /// Whether the job has a passed version that an update can roll back to.
    pub(super) fn has_passed(&self, job: &JobKey) -> bool {
        let record = self.newest.jobs.get(job).filter(|record| !record.is_ended());
        record.is_some_and(|record| record.versions.iter().any(|known| known.passed))
    }
}

impl World {
    /// The ledger that this node has applied.
    pub(super) fn ledger(&self, id: NodeId) -> Arc<Ledger> {
        let ledger = self.agents[&id].placer.view.ledger();
        self.history.without_rule.get(&ledger.applied).cloned().unwrap_or(ledger)
    }

    /// Reads the entries that this node is the first to have applied.
    pub(super) fn read_entries(&mut self, id: NodeId) {
        let view = self.agents[&id].placer.view.clone();
        loop {
            let entries = match view.updates_since(self.history.newest.applied) {
                LedgerUpdate::Entries(entries) => entries,
                // The node has started from a snapshot.
                LedgerUpdate::Full(ledger) => {
                    self.history.newest = ledger;
                    continue;
                }
            };
            if entries.is_empty() {
                return;
            }
            for entry in entries {
                let entry: Entry = serde_json::from_str(&entry).unwrap();
                let before = self.history.newest.clone();
                let after = Arc::new(apply(&before, &entry, self.disabled_rule));
                if self.disabled_rule.is_some_and(Rule::is_of_ledger) {
                    self.history.without_rule.insert(after.applied, after.clone());
                }
                self.checks.entry(&entry, &before, &after);
                self.history.newest = after;
            }
        }
    }
}

fn apply(before: &Ledger, entry: &Entry, without: Option<Rule>) -> Ledger {
    let mut after = before.clone();
    let mut entry = entry.clone();
    match (without, &mut entry.command) {
        (Some(Rule::TakenBack), Command::Submit(new)) => new.again = true,
        // Roll back one index at a time.
        (Some(Rule::BackAtOnce), Command::StepUpdate { uid, step, .. })
            if matches!(step, UpdateStep::GoBack { .. }) =>
        {
            let update = before.job_by_uid(*uid).and_then(|(_, record)| record.open_update());
            if let Some(last) = update.and_then(|update| update.released.last()) {
                *step = UpdateStep::Release { indexes: [].into(), withdrawn: [*last].into() };
            }
        }
        // Instead of halting, the update waits for a task that it could try.
        (Some(Rule::EmptyStage), Command::StepUpdate { step, .. })
            if matches!(step, UpdateStep::Halt { index: None, .. }) =>
        {
            *step = UpdateStep::Release { indexes: [].into(), withdrawn: [].into() };
        }
        _ => {}
    }
    after.apply(before.applied + 1, &entry);
    for (job, record) in &after.jobs.clone() {
        if let Some(was) = previous_record(before, job, record)
            && !Arc::ptr_eq(was, record)
            && let Some(record) = after.jobs.get_mut(job)
        {
            break_ledger_rule(was, Arc::make_mut(record), after.applied, without);
        }
    }
    after
}

/// The record of the same job in another ledger.
pub(super) fn previous_record<'a>(
    before: &'a Ledger,
    job: &JobKey,
    record: &JobRecord,
) -> Option<&'a Arc<JobRecord>> {
    before.jobs.get(job).filter(|was| was.uid == record.uid)
}

/// Whether the job's update was rolled back between `was` and `record`.
pub(super) fn was_rolled_back(was: &JobRecord, record: &JobRecord) -> bool {
    let back = |record: &JobRecord| {
        let update = record.update.as_ref().filter(|update| update.state == UpdateState::Back);
        update.map(|update| update.id)
    };
    back(record).is_some() && back(was) != back(record)
}

/// Changes a record as if the ledger did not apply the rule `without`. `index` is the index of the entry that
/// was just applied.
fn break_ledger_rule(was: &JobRecord, record: &mut JobRecord, index: u64, without: Option<Rule>) {
    let back = was_rolled_back(was, record);
    let Some(update) = &mut record.update else { return };
    let follows_other_job = matches!(update.reason, Some(UpdateCause::OtherJob { .. }));
    match without {
        Some(Rule::WholeRelease) if back && follows_other_job => record.clone_from(was),
        Some(Rule::NoDowngrade) => update.may_convert_data = false,
        Some(Rule::LastPassed) if update.id == index && update.state.is_open() => update.from = was.version,
        Some(Rule::CountOfJob) if back => {
            let present = record.versions.iter().find(|known| known.version == record.version);
            let count = present.and_then(|known| known.document.value()["count"].as_u64());
            set_count(&mut record.document, count.unwrap_or(1) as u32);
        }
        Some(Rule::BackTogether) => update.group = 0,
        Some(Rule::LostNodes) => update.losses = 0,
        _ => {}
    }
}
