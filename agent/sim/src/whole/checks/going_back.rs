//! A job that was rolled back runs its old version everywhere, and a crashing successor never replaces a
//! ready copy (PROTOCOL successor-switch, rollback-target).

use std::collections::BTreeMap;

use agent_core::event::RunId;
use ledger::{Ledger, UpdateState};
use model::{change::Change, ids::NodeId};
use placement::intent::DesiredJob;

use super::{
    super::{
        agent::Agent,
        machine::{Defect, Machine, Stage},
    },
    CheckResult,
};

/// Checks, after the last fault, that each run of the job has the version that its index should have.
pub(crate) fn has_its_versions(
    job: &DesiredJob,
    runs: &[(NodeId, RunId)],
    agents: &BTreeMap<NodeId, Agent>,
) -> CheckResult {
    for (id, run) in runs {
        let Some(report) = agents.get(id).and_then(|agent| agent.core.report(run.key)) else { continue };
        let version = report.version;
        let index = run.key.index;
        let back = job.record.update.as_ref().filter(|update| update.state == UpdateState::Back);
        let is_taken_back = back.is_some_and(|update| version == update.to);
        let is_outdated = job.change(version, index) != Change::None && !job.keeps(version, index);
        if is_taken_back || is_outdated {
            return Err(format!(
                "{run} of {} has version {} on n{}: {:?}",
                job.key, version.number, id.0, job.record.update
            )
            .into());
        }
    }
    Ok(())
}

/// Checks that every update would roll back to a version that has worked before.
pub(super) fn check_rollback_targets(ledger: &Ledger) -> CheckResult {
    for (job, record) in &ledger.jobs {
        let Some(update) = &record.update else { continue };
        let from = record.versions.iter().find(|known| known.version == update.from);
        if from
            .is_some_and(|from| Defect::of_document(&from.document.value()).is_some_and(Defect::is_lasting))
        {
            return Err(format!(
                "the update of {job} would roll back to a version that never worked: {update:?}"
            )
            .into());
        }
    }
    Ok(())
}

/// Checks that a successor that has just taken over is not a crashing program that replaces a serving copy.
pub(super) fn took_over(id: NodeId, machine: &Machine, next: RunId) -> CheckResult {
    let crashes = machine.runs.get(&next).is_some_and(|run| run.defect == Some(Defect::Crashes));
    let mut older =
        machine.living().filter(|(run, _)| run.key == next.key && run.generation < next.generation);
    let serves = |container: &super::super::machine::Container| {
        matches!(container.stage, Stage::Running { .. }) && !container.told_to_end
    };
    match older.find(|(_, container)| crashes && serves(container)) {
        Some((run, _)) => Err(format!("{next}, which crashes, replaces {run} on n{}", id.0).into()),
        None => Ok(()),
    }
}
