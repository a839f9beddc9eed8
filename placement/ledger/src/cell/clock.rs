//! Keeps the times in the ledger usable when the cell's time jumps (PROTOCOL time-set-back, running-time). All times
//! are in milliseconds since 1970.

use std::sync::Arc;

use model::ids::JobKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Answer, JobRecord, Ledger, TokenDates, TokenRecord, answer::CHANGED, level::LEVEL_2_1};

/// How long the cell must run before an ended job shrinks to its summary, and before an expired token is deleted.
pub const RETENTION_MS: u64 = 7 * 24 * 3_600_000;
/// If the cell's time goes back by less, the ledger waits for it. A small correction then repeats no scheduled run.
const MIN_SETBACK_MS: u64 = 60_000;

/// A change that the placer makes because of the cell's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClockStep {
    /// Most clocks agree with the entry's time, so later times in the ledger are wrong.
    Correct,
    /// The cell has run for [`RETENTION_MS`] since this time.
    Expire { until_ms: u64 },
}

/// A correction of the ledger's clock.
#[derive(Clone, Copy)]
struct Setback {
    from_ms: u64,
    to_ms: u64,
}

impl Setback {
    /// Corrects the time of something that has already happened.
    fn past(self, time_ms: &mut u64) {
        *time_ms = self.to_ms.min(*time_ms);
    }

    /// Moves a deadline, so that the time left stays the same.
    fn deadline(self, time_ms: &mut u64) {
        *time_ms = self.to_ms.saturating_add(time_ms.saturating_sub(self.from_ms));
    }
}

impl Ledger {
    /// Returns the step that the placer should propose at the cell's time `now_ms`. The cell has run for
    /// [`RETENTION_MS`] since `retained_ms`.
    pub fn due_clock_step(&self, now_ms: u64, retained_ms: u64) -> Option<ClockStep> {
        if self.level < LEVEL_2_1 {
            return None;
        }
        let has_returned =
            |token: &TokenRecord| token.original.is_some_and(|dates| dates.created_ms <= now_ms);
        if self.clock_ms > now_ms.saturating_add(MIN_SETBACK_MS)
            || self.tokens.values().any(|token| has_returned(token) || token.has_spent_lifetime(now_ms))
        {
            return Some(ClockStep::Correct);
        }
        let is_newly_old = |time_ms| self.expired_ms < time_ms && time_ms <= retained_ms;
        let is_due = self.tokens.values().any(|token| is_newly_old(token.expires_ms))
            || self.jobs.values().any(|job| is_newly_old(job.changed_ms) && job.is_ended());
        is_due.then_some(ClockStep::Expire { until_ms: retained_ms })
    }

    /// Returns the time up to which ended jobs are old enough to shrink.
    pub(crate) fn old_until_ms(&self) -> Option<u64> {
        if self.level < LEVEL_2_1 {
            return self.clock_ms.checked_sub(RETENTION_MS);
        }
        (self.expired_ms > 0).then_some(self.expired_ms)
    }

    pub(crate) fn step_clock(&mut self, now_ms: u64, step: ClockStep) -> Answer {
        match step {
            ClockStep::Correct => {
                let setback = Setback { from_ms: self.clock_ms, to_ms: now_ms };
                self.tokens.values_mut().for_each(|token| token.correct(setback));
                if self.clock_ms > now_ms.saturating_add(MIN_SETBACK_MS) {
                    self.set_back(setback);
                }
            }
            ClockStep::Expire { until_ms } => {
                self.expired_ms = until_ms;
                self.tokens.retain(|_, token| token.expires_ms > until_ms);
                self.shrink_all();
            }
        }
        CHANGED
    }

    /// Corrects the times that something waits for. A quota's end is a date that a person chose, so it stays.
    fn set_back(&mut self, setback: Setback) {
        setback.past(&mut self.clock_ms);
        setback.past(&mut self.expired_ms);
        setback.past(&mut self.thawed_ms);
        setback.past(&mut self.page_changed_ms);
        if let Some(freeze) = self.freeze.as_mut().filter(|freeze| freeze.since_ms > setback.to_ms) {
            setback.past(&mut freeze.since_ms);
            freeze.until_ms.iter_mut().for_each(|until_ms| setback.deadline(until_ms));
        }
        if let Some(rotation) = self.rotation.as_mut().map(Arc::make_mut) {
            setback.past(&mut rotation.stage_ms);
        }
        if let Some(forwarding) = &mut self.settings.log_forwarding {
            setback.past(&mut forwarding.since_ms);
        }
        let drain_deadlines = self.roster.values_mut().filter_map(|member| member.drain_deadline_ms.as_mut());
        drain_deadlines.filter(|ms| **ms > setback.from_ms).for_each(|ms| setback.deadline(ms));
        self.volumes.change_mirrors(|mirror| {
            let since = mirror.out_of_sync_since_ms.iter_mut().chain(mirror.former.values_mut());
            since.for_each(|since_ms| setback.past(since_ms));
            mirror.verified.iter_mut().for_each(|verified| setback.past(&mut verified.at_ms));
        });
        let jobs: Vec<JobKey> = self.jobs.keys().cloned().collect();
        for job in &jobs {
            self.job_mut(job).into_iter().for_each(|record| record.set_back(setback));
        }
        for operation in self.operations.values_mut().map(Arc::make_mut) {
            setback.past(&mut operation.at_ms);
            setback.past(&mut operation.progress_ms);
        }
        for copy in self.stacks.values_mut().filter_map(|stack| Arc::make_mut(stack).copy.as_mut()) {
            if let crate::stack_copy::CopyState::Temporary { until_ms } = &mut copy.state {
                setback.deadline(until_ms);
            }
        }
        for release in self.stacks.values_mut().flat_map(|stack| &mut Arc::make_mut(stack).releases) {
            setback.past(&mut release.at_ms);
            release.ended_ms.iter_mut().for_each(|ended_ms| setback.past(ended_ms));
            release.rollback.iter_mut().for_each(|rollback| setback.past(&mut rollback.progress_ms));
        }
    }
}

impl JobRecord {
    fn set_back(&mut self, setback: Setback) {
        setback.past(&mut self.created_ms);
        setback.past(&mut self.changed_ms);
        self.began_ms.iter_mut().for_each(|began_ms| setback.past(began_ms));
        if let Some(update) = &mut self.update {
            setback.past(&mut update.began_ms);
            setback.past(&mut update.progress_ms);
            update.ended_ms.iter_mut().for_each(|ended_ms| setback.past(ended_ms));
        }
        if let Some(schedule) = &mut self.schedule {
            setback.past(&mut schedule.until_ms);
            schedule.skipped.retain(|times| times.first_ms <= setback.to_ms);
            schedule.skipped.iter_mut().for_each(|times| setback.past(&mut times.last_ms));
        }
    }
}

impl TokenRecord {
    /// Whether the token has worked after a setback, and has expired since. It must not work again on its old dates.
    fn has_spent_lifetime(&self, now_ms: u64) -> bool {
        self.original.is_some() && self.created_ms < self.expires_ms && self.expires_ms <= now_ms
    }

    fn correct(&mut self, setback: Setback) {
        let now_ms = setback.to_ms;
        if let Some(dates) = self.original.take_if(|dates| dates.created_ms <= now_ms) {
            // It was the setback that was wrong.
            self.created_ms = dates.created_ms;
            self.expires_ms = dates.expires_ms;
        }
        if !self.used_by.is_empty() && self.expires_ms <= setback.from_ms {
            // A token that was used and has expired must never work again.
            setback.past(&mut self.expires_ms);
        }
        if self.created_ms > now_ms {
            self.original
                .get_or_insert(TokenDates { created_ms: self.created_ms, expires_ms: self.expires_ms });
            setback.past(&mut self.created_ms);
            setback.deadline(&mut self.expires_ms);
        }
        if self.has_spent_lifetime(now_ms) {
            self.original = None;
        }
    }
}
