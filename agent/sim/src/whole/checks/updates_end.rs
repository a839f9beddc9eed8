//! No update lasts forever: some time after the last fault, it is complete, rolled back, or waiting for a
//! user (PROTOCOL update-deadline).

use ledger::UpdateState;
use model::job::update::Stage;
use placement::intent::DesiredJob;

use super::CheckResult;

/// Whether the update waits until a user does something.
pub(crate) fn waits_for_user(job: &DesiredJob) -> bool {
    job.record.open_update().is_some_and(|update| match update.state {
        UpdateState::Paused | UpdateState::Halted => true,
        // The update continues when the job is scaled up.
        UpdateState::Moving if job.indexes().next().is_none() => true,
        UpdateState::Moving => {
            let stage = job.job.as_ref().ok().and_then(|job| job.update.stages.get(update.stage as usize));
            stage == Some(&Stage::Approve)
        }
        _ => false,
    })
}

pub(crate) fn has_ended(job: &DesiredJob) -> CheckResult {
    match job.record.open_update() {
        Some(update) if !waits_for_user(job) => {
            Err(format!("the update of {} does not end: {update:?}", job.key).into())
        }
        _ => Ok(()),
    }
}
