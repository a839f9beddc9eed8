//! While an update is in its label stages, the new version runs only on nodes with those labels
//! (PROTOCOL untried-version).

use std::collections::BTreeSet;

use ledger::Ledger;
use model::{
    change::Change,
    ids::{NodeId, Uid},
    job::update::Stage,
};
use placement::intent::{Intent, Verdict};

use super::{super::machine::Machine, CheckResult};
use crate::whole::history::previous_record;

/// Updates whose stages a user has changed since they began.
#[derive(Default)]
pub(in super::super) struct LabelStage(BTreeSet<(Uid, u64)>);

impl LabelStage {
    pub(super) fn entry(&mut self, before: &Ledger, after: &Ledger) {
        for (job, record) in &after.jobs {
            if let (Some(was), Some(update)) = (previous_record(before, job, record), record.open_update())
                && was.update.as_ref().is_some_and(|earlier| earlier.id == update.id)
                && was.document["update"] != record.document["update"]
            {
                self.0.insert((record.uid, update.id));
            }
        }
    }

    pub(super) fn check_machine(&self, id: NodeId, machine: &Machine, intent: &Intent) -> CheckResult {
        for (run, container) in machine.living() {
            let Some(job) = intent.by_uid(run.key.uid) else { continue };
            let Some(update) = job.record.open_update() else { continue };
            let is_new = container.version == update.to
                && job.verdict(run.key.index) == Verdict::Wanted
                && job.update_change(run.key.index) == Some(Change::Restart);
            let stages = job.job.as_ref().map_or(&[][..], |job| &job.update.stages);
            let begun = stages.get(..=update.stage as usize).unwrap_or_default();
            if is_new && !self.0.contains(&(job.uid(), update.id)) && excludes(begun, machine) {
                return Err(format!("{run} of {} runs on n{} already: {update:?}", job.key, id.0).into());
            }
        }
        Ok(())
    }
}

/// Whether these stages restrict the new version to labels that the machine does not have.
fn excludes(stages: &[Stage], machine: &Machine) -> bool {
    let mut labels = 0;
    for stage in stages {
        match stage {
            Stage::Tasks(_) => return false,
            Stage::Label { label, value, .. } if machine.info.labels.get(label) == Some(value) => {
                return false;
            }
            Stage::Label { .. } => labels += 1,
            Stage::Wait(_) | Stage::Approve => {}
        }
    }
    labels > 0
}
