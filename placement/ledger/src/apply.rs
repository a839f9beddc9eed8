//! Applies entries: dispatches the commands, and handles those that concern the cell itself.

use std::sync::Arc;

use model::{
    error::{ErrorCode, Refusal},
    ids::{Activation, CellId, NodeId, Principal},
};

use crate::{
    Answer, Cell, Command, Completion, Entry, Ledger,
    answer::{CHANGED, UNCHANGED},
    context::{Context, FindParsed},
    jobs::summary::SHRINK_INTERVAL_MS,
};

impl Ledger {
    /// Applies the entry at `index` of the log. Every entry gets a response, so no entry can halt the state
    /// machine. A retried request gets its original response, and an index that was already applied changes
    /// nothing.
    ///
    /// Every voter must compute the same result, so new behaviour requires a higher ledger level (see the
    /// `level` module).
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Answer {
        self.apply_parsed(index, entry, &|_| None)
    }

    /// Like [`Self::apply`], for a caller that has already parsed some of the entry's documents. A job that `parsed`
    /// returns must equal the result of `Job::from_document`, or the voters' ledgers could diverge.
    pub fn apply_parsed(&mut self, index: u64, entry: &Entry, parsed: FindParsed<'_>) -> Answer {
        let previous = entry.request.as_ref().and_then(|stamp| self.previous_answer(stamp)).cloned();
        if index <= self.applied {
            return previous.unwrap_or(UNCHANGED);
        }
        self.applied = index;
        if let Some(answer) = previous {
            return answer;
        }
        let level_before = self.level;
        let clock_before_ms = self.clock_ms;
        let removed_before = self.removed.len();
        let answer =
            self.command(index, entry, parsed).unwrap_or_else(|refusal| Answer::Refused(refusal.into()));
        debug_assert_eq!(self.applied, index, "no command changes the applied index");
        debug_assert!(self.level >= level_before, "the ledger's level never goes down");
        debug_assert!(
            self.clock_ms >= clock_before_ms || matches!(entry.command, Command::Clock(_)),
            "only a correction sets the ledger's clock back"
        );
        debug_assert!(self.removed.len() >= removed_before, "the removal of a node is final");
        if let Some(stamp) = &entry.request {
            self.remember(index, stamp, &answer);
        }
        answer
    }

    /// Applies a command as the next entry. Use this only on a scratch copy of the ledger.
    pub fn try_command(&mut self, at_ms: u64, command: Command) -> Result<Answer, Refusal> {
        self.try_parsed(at_ms, command, &|_| None)
    }

    /// Like [`Self::try_command`], with jobs that are already parsed, as in [`Self::apply_parsed`].
    pub fn try_parsed(
        &mut self,
        at_ms: u64,
        command: Command,
        parsed: FindParsed<'_>,
    ) -> Result<Answer, Refusal> {
        self.applied += 1;
        self.command(self.applied, &Entry::new(None, at_ms, command), parsed)
    }

    fn command(&mut self, index: u64, entry: &Entry, parsed: FindParsed<'_>) -> Result<Answer, Refusal> {
        self.supports(entry)?;
        if let Command::Together(parts) = &entry.command {
            let before = self.clone();
            return self.apply_parts(index, entry, parts, parsed).inspect_err(|_| *self = before);
        }
        self.check_sealed(&entry.command)?;
        self.check_no_operation(&entry.command)?;
        let by = entry.request.as_ref().map(|stamp| Principal(stamp.principal.name().into()));
        let by = by.as_ref();
        if let Command::CreateCell { cell, name, generation } = &entry.command {
            return self.create_cell(cell, name, *generation);
        }
        let Some(cell) = &self.cell else {
            return Err(Refusal::invalid("the cell does not exist yet"));
        };
        let node = entry.request.as_ref().and_then(|stamp| stamp.node);
        let is_limited_task = entry.request.as_ref().is_some_and(|it| self.is_limited_task(&it.principal));
        let at = Context {
            index,
            cell: cell.generation,
            ms: entry.at_ms,
            by,
            principal: entry.request.as_ref().map(|stamp| &stamp.principal),
            is_limited_task,
            node,
            part: 0,
            parsed,
        };
        for (job, _) in entry.command.documents() {
            self.check_room_for_team(&job.owner)?;
        }
        let is_due = entry.at_ms / SHRINK_INTERVAL_MS > self.clock_ms / SHRINK_INTERVAL_MS;
        self.clock_ms = self.clock_ms.max(entry.at_ms);
        let jobs = entry.command.growing_jobs();
        let before = self.jobs.clone();
        let was_frozen = self.freeze.is_some();
        let mut restoring_owners = self.restoring_owners();
        let mut answer = self.within_quota(&jobs, |ledger| ledger.execute(&at, &entry.command));
        if matches!(answer, Ok(Answer::Done { .. })) {
            if self.has_releases() {
                self.follow_jobs_with_stacks(&at, &entry.command, &before);
            } else {
                self.follow_versions_with_secrets(&at, &entry.command);
            }
            for (job, _) in entry.command.documents() {
                self.enroll_team(&at, &job.owner);
                self.protect_volumes_of_job(job);
            }
            self.end_overtaken_stops(&at, &entry.command);
            restoring_owners.extend(self.restoring_owners());
            restoring_owners.iter().for_each(|owner| self.update_holds(&at, owner));
            if self.has_operations() {
                self.note_images(at.ms, &before);
            }
        }
        if let (true, Ok(answer)) = (was_frozen, &mut answer) {
            self.note_asked(&at, &entry.command, &before, answer);
        }
        // All jobs in an entry have the same owner.
        match jobs.first() {
            _ if is_due => {
                self.shrink_all();
                self.forget_removed_stacks();
                self.forget_old_operations();
            }
            Some(job) if answer.is_ok() => self.shrink_ended(&job.owner),
            _ => {}
        }
        // Otherwise the index would keep the old records in memory.
        self.update_index();
        answer
    }

    /// Applies the parts of an entry in order. After an error, the caller must restore the ledger.
    fn apply_parts(
        &mut self,
        index: u64,
        entry: &Entry,
        parts: &[Command],
        parsed: FindParsed<'_>,
    ) -> Result<Answer, Refusal> {
        let mut changed = false;
        for part in parts {
            let part = Entry::new(entry.request.clone(), entry.at_ms, part.clone());
            changed |= matches!(self.command(index, &part, parsed)?, Answer::Done { changed: true, .. });
        }
        Ok(Answer::done(changed))
    }

    fn create_cell(&mut self, id: &CellId, name: &str, generation: u64) -> Result<Answer, Refusal> {
        let new = Cell { id: id.clone(), name: name.into(), generation };
        match &self.cell {
            Some(cell) if *cell == new => Ok(UNCHANGED),
            Some(cell) => {
                let hint = "use another data directory for another cell";
                Err(Refusal::conflict(format_args!("this is the cell {} already", cell.name), hint))
            }
            None => {
                self.cell = Some(new);
                Ok(CHANGED)
            }
        }
    }

    pub(crate) fn activate(&mut self, at: &Context<'_>, node: NodeId) -> Result<Answer, Refusal> {
        if !self.roster.contains_key(&node) {
            let message = format_args!("the node {node} is not in the roster: it cannot be the placer");
            return Err(Refusal::new(ErrorCode::NotFound, message, None));
        }
        if self.is_worker(node) {
            let message = format_args!("the node {node} is a worker: it cannot be the placer");
            return Err(Refusal::new(ErrorCode::Denied, message, None));
        }
        self.activation = Activation { cell: at.cell, index: at.index };
        self.placer = Some(node);
        self.extend_deadlines(at.ms);
        Ok(CHANGED)
    }

    pub(crate) fn complete(&mut self, at: &Context<'_>, done: &[Completion]) -> Answer {
        let by_uid = self.update_index().by_uid.clone();
        let mut changed = false;
        for done in done {
            // Tasks are identified by job uid (PROTOCOL job-uid). An unknown uid belongs to a job that was
            // deleted or whose name was reused.
            if let Some(job) = by_uid.get(&done.uid).and_then(|key| self.jobs.get_mut(key)).map(Arc::make_mut)
                && job.complete(done)
            {
                changed = true;
                if job.finished.len() >= job.count() as usize {
                    // The age of an ended job is measured from its completion.
                    job.changed_ms = at.ms;
                }
            }
        }
        Answer::done(changed)
    }
}
