//! User commands for updates: pause, resume, promote, abort and roll back. They always take precedence over
//! concurrent steps of the placer.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    error::Refusal,
    ids::{JobKey, Version},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Update, UpdateCause, UpdateState};
use crate::{Answer, JobRecord, Ledger, context::Context, jobs::submit_all::first_state};

/// A user's command for an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::Display, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum UpdateVerb {
    Pause,
    Resume,
    /// Treats the current stage as complete or approved.
    Promote,
    /// Rolls back to the old version.
    Abort,
    /// Rolls back to version number `to`, or to the previous version. An open update is aborted.
    Rollback {
        to: Option<u64>,
    },
}

impl Ledger {
    /// Applies a user's command to a job's update.
    pub(crate) fn control_update(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        verb: UpdateVerb,
    ) -> Result<Answer, Refusal> {
        let group = self.open_group(key);
        // Work on a copy, so that a refusal changes nothing.
        let mut record = JobRecord::clone(self.jobs.get(key).ok_or_else(|| Refusal::no_job(key))?);
        if record.is_ended() {
            let hint = &record.how_to_run_again(key);
            return Err(Refusal::conflict(format_args!("job {key} has ended"), hint));
        }
        let by = at.by.map_or("covey", |by| by.0.as_str());
        let changed = match (verb, record.open_update().map(|update| update.state)) {
            (UpdateVerb::Pause | UpdateVerb::Resume, _) if let Some(schedule) = &mut record.schedule => {
                schedule.set_paused(verb == UpdateVerb::Pause, at.ms)
            }
            (UpdateVerb::Rollback { to }, None) => record.roll_back(at, key, to, by)?,
            (UpdateVerb::Abort | UpdateVerb::Rollback { to: None }, Some(_)) => {
                record.roll_back_update(at.ms, &UpdateCause::Aborted { by: by.into() });
                true
            }
            (UpdateVerb::Rollback { to: Some(to) }, Some(_)) => {
                record.roll_back_update(at.ms, &UpdateCause::Aborted { by: by.into() });
                record.roll_back(at, key, Some(to), by)?;
                true
            }
            (_, None) => {
                let hint = format!("`covey job history {key}` lists its versions and updates");
                return Err(Refusal::conflict(format_args!("job {key} is not being updated"), &hint));
            }
            (verb, Some(state)) => record.steer(at, key, verb, state)?,
        };
        if changed {
            record.changed(at.ms);
        }
        self.check_rollback(&[(key, &record)])?;
        let answer = record.answer(changed);
        let is_open = record.open_update().is_some();
        self.jobs.insert(key.clone(), Arc::new(record));
        if changed && !is_open {
            self.roll_back_group(group, at.ms, &key.name);
        }
        Ok(answer)
    }
}

impl JobRecord {
    /// Finds the rollback target: version number `to`, or the previous version. Fails if the target never had
    /// a ready task.
    pub fn version_that_ran(&self, key: &JobKey, to: Option<u64>) -> Result<Version, Refusal> {
        if self.stored().is_alloc_set() {
            let message = format_args!("{key} is an alloc set, which has no rollback");
            return Err(Refusal::conflict(message, "run its earlier file, or change it with `covey set`"));
        }
        let mut newest_first = self.versions.iter().rev();
        // The version with the next lower number may have been rolled back before this update.
        let last = self.update.as_ref().filter(|update| update.state == UpdateState::Done);
        let before = last.and_then(|update| self.version_record(update.from)).filter(|record| record.passed);
        let found = match to {
            Some(number) => newest_first.find(|record| record.version.number == number),
            None if before.is_some() => before,
            None => newest_first.find(|record| record.version < self.version && record.passed),
        };
        let is_there = |version| version == self.version && self.open_update().is_none();
        let reason = match (found, to) {
            (Some(record), _) if record.passed || is_there(record.version) => return Ok(record.version),
            (Some(record), _) => no_rollback(
                key,
                &format!("no task of version {} of job {key} was ever ready", record.version.number),
            ),
            (None, Some(number)) => no_rollback(key, &format!("job {key} has no version {number}")),
            (None, None) => {
                no_rollback(key, &format!("job {key} has no earlier version that ever had a ready task"))
            }
        };
        Err(reason)
    }

    /// Rolls back to an earlier version, without stages. Returns false if the job already has that version.
    fn roll_back(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        to: Option<u64>,
        by: &str,
    ) -> Result<bool, Refusal> {
        let version = self.version_that_ran(key, to)?;
        let present = self.version;
        if version == present {
            return Ok(false);
        }
        let cause = UpdateCause::RolledBackTo { by: by.into(), number: version.number };
        self.set_version(version, present, &cause);
        self.update = Some(Update {
            state: UpdateState::Back,
            reason: Some(UpdateCause::RolledBack { by: by.into() }),
            ended_ms: Some(at.ms),
            ..Update::new(at, version, present, BTreeSet::new())
        });
        Ok(true)
    }

    fn steer(
        &mut self,
        at: &Context<'_>,
        key: &JobKey,
        verb: UpdateVerb,
        state: UpdateState,
    ) -> Result<bool, Refusal> {
        let stages = self.job().map_or(0, |job| job.update.stages.len()) as u32;
        let Some(update) = self.update.as_mut() else { return Ok(false) };
        match (verb, state) {
            (UpdateVerb::Pause, UpdateState::Moving | UpdateState::Queued) => {
                update.state = UpdateState::Paused
            }
            (UpdateVerb::Promote, UpdateState::Queued) => {}
            (UpdateVerb::Resume, UpdateState::Paused | UpdateState::Halted) => {}
            (UpdateVerb::Promote, _) if update.stage < stages => update.stage += 1,
            (UpdateVerb::Promote, _) => {
                let message = format_args!("the update of job {key} has no stage left to pass");
                return Err(Refusal::conflict(message, "the remaining tasks are updated automatically"));
            }
            _ => return Ok(false),
        }
        if verb != UpdateVerb::Pause {
            let waits = verb == UpdateVerb::Resume && update.stage == 0 && update.released.is_empty();
            update.state = if waits { first_state(&self.document) } else { UpdateState::Moving };
            update.set_reason(None);
            update.losses = 0;
            update.progressed(at.ms);
        }
        if let Some(index) = update.failed.take() {
            update.retried.insert(index, at.index);
        }
        // Invalidate the steps that the placer computed before this command.
        update.seq = update.seq.saturating_add(1);
        Ok(true)
    }
}

fn no_rollback(key: &JobKey, message: &str) -> Refusal {
    let hint = format!("`covey job history {key}` lists the versions that it can roll back to");
    Refusal::conflict(message, &hint)
}
