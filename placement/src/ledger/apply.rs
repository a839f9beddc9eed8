//! Applies entries: dispatches the commands, and handles those that concern the cell itself.

use alloc::{sync::Arc, vec::Vec};

use super::{
    Answer, Cell, Command, Completion, Entry, Ledger, Refusal, access::NewToken, summary::SHRINK_INTERVAL_MS,
};
use crate::ids::{Activation, CellId, JobKey, NodeId, Principal};

/// The context of a command.
pub(super) struct Context<'a> {
    /// The entry's index.
    pub(super) index: u64,
    /// The cell generation.
    pub(super) cell: u64,
    /// The proposer's wall clock.
    pub(super) ms: u64,
    pub(super) by: Option<&'a Principal>,
    /// The node that the client asked.
    pub(super) node: Option<NodeId>,
    /// Position of the job in the entry.
    pub(super) part: u32,
}

impl Ledger {
    /// Applies the entry at `index` of the log. Every entry gets an answer, whatever it contains: no entry stops the
    /// state machine. A repeated request gets its first answer. An index that was applied before changes nothing.
    ///
    /// Every voter must compute the same: what is new has a higher level (see [`super::level`]).
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Answer {
        let previous = entry.request.as_ref().and_then(|stamp| self.previous_answer(stamp)).cloned();
        if index <= self.applied {
            return previous.unwrap_or(UNCHANGED);
        }
        self.applied = index;
        if let Some(answer) = previous {
            return answer;
        }
        let answer = self.command(index, entry).unwrap_or_else(Answer::Refused);
        if let Some(stamp) = &entry.request {
            self.remember(index, stamp, &answer);
        }
        answer
    }

    /// Applies a command as the next entry. Only for copies of the ledger.
    pub(crate) fn try_command(&mut self, at_ms: u64, command: Command) -> Result<Answer, Refusal> {
        self.applied += 1;
        self.command(self.applied, &Entry::new(None, at_ms, command))
    }

    fn command(&mut self, index: u64, entry: &Entry) -> Result<Answer, Refusal> {
        self.supports(entry)?;
        self.check_sealed(&entry.command)?;
        let by = entry.request.as_ref().map(|stamp| Principal(stamp.principal.name().into()));
        let by = by.as_ref();
        if let Command::CreateCell { cell, name, generation } = &entry.command {
            return self.found(cell, name, *generation);
        }
        let Some(cell) = &self.cell else {
            return Err(Refusal::invalid("the cell does not exist yet"));
        };
        let node = entry.request.as_ref().and_then(|stamp| stamp.node);
        let at = Context { index, cell: cell.generation, ms: entry.at_ms, by, node, part: 0 };
        let is_due = entry.at_ms / SHRINK_INTERVAL_MS > self.clock_ms / SHRINK_INTERVAL_MS;
        self.clock_ms = self.clock_ms.max(entry.at_ms);
        let jobs = growing_jobs(&entry.command);
        let before = self.freeze.is_some().then(|| self.jobs.clone());
        let mut answer = self.within_quota(&jobs, |ledger| ledger.execute(&at, &entry.command));
        if matches!(answer, Ok(Answer::Done { .. })) {
            self.follow_versions_with_secrets(&at, &entry.command);
        }
        if let (Some(before), Ok(answer)) = (before, &mut answer) {
            self.note_asked(&at, &entry.command, &before, answer);
        }
        // The jobs of one entry have one owner.
        match jobs.first() {
            _ if is_due => self.shrink_all(),
            Some(job) if answer.is_ok() => self.shrink_ended(&job.owner),
            _ => {}
        }
        // Else the index would keep the old records in memory.
        self.update_index();
        answer
    }

    fn execute(&mut self, at: &Context<'_>, command: &Command) -> Result<Answer, Refusal> {
        match command {
            // Handled above.
            Command::CreateCell { .. } => Ok(UNCHANGED),
            Command::Admit { node, name } => Ok(Answer::done(self.add_member(at, *node, name, None)?.1)),
            Command::Remove { node, proof } => self.remove(*node, proof.as_deref()),
            Command::Drain { node, on, leaves } => self.drain(*node, *on, *leaves),
            Command::DrainWithin { node, within_ms } => self.drain_within(at, *node, *within_ms),
            Command::Label { node, labels } => self.label(*node, labels),
            Command::Address { node, addr, key_hash } => self.address(*node, addr, key_hash.as_deref()),
            Command::Worker(node, step) => self.step_worker(*node, step),
            Command::Token { hash, role, name, uses, ttl_ms } => {
                let role = *role;
                let name = name.as_deref();
                let uses = *uses;
                let ttl_ms = *ttl_ms;
                self.token(at, &NewToken { hash, role, name, uses, ttl_ms })
            }
            Command::Join { node, name, token_hash, addr } => {
                self.join(at, *node, name, addr.as_deref(), token_hash)
            }
            Command::Login { key_hash, token_hash } => self.login(at, key_hash, token_hash),
            Command::Grant { principal, give, take } => self.grant(principal, give, take),
            Command::Set { lost_after_ms, host_network, node_loss, domains } => {
                self.set(*lost_after_ms, *host_network, *node_loss, domains)
            }
            Command::Freeze { for_ms } => self.begin_freeze(at, *for_ms),
            Command::Thaw { until_ms } => Ok(self.thaw(at, *until_ms)),
            Command::RaiseLevel { level } => self.finish_upgrade(*level),
            Command::Upgrade(step) => self.step_upgrade(at, step),
            Command::Rotation(step) => self.step_rotation(at, step),
            Command::SetQuota { owner, band, quota } => self.set_quota(at, owner, *band, quota),
            Command::RemoveQuota { owner, band } => self.remove_quota(owner, *band),
            Command::SetBounds { owner, bounds } => self.set_bounds(owner, *bounds),
            Command::RemoveUser { principal, login } => self.remove_user(principal, login.as_deref()),
            Command::RemoveToken { hash } => self.remove_token(hash),
            Command::Activate { node } => self.activate(at, *node),
            Command::Submit { job, document, images, expect, again, force } => {
                self.check_against_others(&command.documents(), *force)?;
                let before = self.jobs.get(job).cloned();
                let answer = self.submit(at, job, document, images, expect, *again)?;
                if matches!(answer, Answer::Done { changed: true, .. }) {
                    self.check_order([job]).inspect_err(|_| self.put_back(job, before))?;
                }
                Ok(answer)
            }
            Command::SubmitAll { jobs, again, force } => {
                self.check_against_others(&command.documents(), *force)?;
                self.submit_all(at, jobs, *again)
            }
            Command::ControlUpdate { job, verb } => self.control_update(at, job, *verb),
            Command::StepUpdate { uid, update, seq, step } => {
                Ok(self.step_update(at, *uid, *update, *seq, step))
            }
            Command::StepTimed { .. } if self.freeze.is_some() => Ok(UNCHANGED),
            Command::StepTimed { steps } => Ok(self.step_timed(at, steps)),
            Command::Trigger { job, time } => self.trigger(at, job, time),
            Command::Stop { job, index } => self.stop(at, job, *index),
            Command::Delete { job } => self.delete(job),
            Command::Restart { job, index } => self.restart(at, job, *index),
            Command::Scale { job, count, expect } => self.scale(at, job, *count, expect),
            Command::Rebalancing(open) => Ok(store(&mut self.rebalancing, *open)),
            Command::SetSecret { secret, sealed, bytes, by_run } => {
                self.set_secret(at, secret, sealed, *bytes, *by_run)
            }
            Command::RemoveSecret { secret } => self.remove_secret(secret),
            Command::Monitoring(command) => self.monitor(at, command),
            Command::Recovery(step) => self.step_recovery(at, step),
            Command::Backup(step) => self.step_backup(at, step),
            Command::Leases(changes) => Ok(self.change_leases(at, changes)),
            Command::Volumes(step) => self.step_volumes(at, step),
            Command::Domain(name, step) => self.step_domain(at, name, step),
            Command::Complete { done } => Ok(self.complete(at, done)),
        }
    }

    fn found(&mut self, id: &CellId, name: &str, generation: u64) -> Result<Answer, Refusal> {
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

    fn activate(&mut self, at: &Context<'_>, node: NodeId) -> Result<Answer, Refusal> {
        if !self.roster.contains_key(&node) {
            let message = format_args!("the node {node} is not in the roster: it cannot be the placer");
            return Err(Refusal::new("not_found", message, None));
        }
        if self.is_worker(node) {
            let message = format_args!("the node {node} is a worker: it cannot be the placer");
            return Err(Refusal::new("denied", message, None));
        }
        self.activation = Activation { cell: at.cell, index: at.index };
        self.placer = Some(node);
        self.extend_deadlines(at.ms);
        Ok(CHANGED)
    }

    fn complete(&mut self, at: &Context<'_>, done: &[Completion]) -> Answer {
        let by_uid = self.update_index().by_uid.clone();
        let mut changed = false;
        for done in done {
            // An unknown uid belongs to a deleted job, or to one whose name is used by a later job (PROTOCOL 1).
            if let Some(job) = by_uid.get(&done.uid).and_then(|key| self.jobs.get_mut(key)).map(Arc::make_mut)
                && job.complete(done)
            {
                changed = true;
                if job.finished.len() >= job.count() as usize {
                    // From then on its age counts.
                    job.changed_ms = at.ms;
                }
            }
        }
        Answer::done(changed)
    }
}

/// The jobs that may ask for more after this command. Rollbacks have a rule of their own.
fn growing_jobs(command: &Command) -> Vec<&JobKey> {
    match command {
        Command::Submit { job, .. } | Command::Scale { job, .. } | Command::Restart { job, .. } => {
            Vec::from([job])
        }
        Command::SubmitAll { jobs, .. } => jobs.iter().map(|new| &new.job).collect(),
        _ => Vec::new(),
    }
}

impl Answer {
    /// For an entry that concerns no single job.
    pub(super) const fn done(changed: bool) -> Answer {
        Answer::Done { job: None, access: None, changed }
    }
}

pub(super) const CHANGED: Answer = Answer::done(true);
pub(super) const UNCHANGED: Answer = Answer::done(false);

/// Replaces a part of the ledger, and answers whether that is a change. An equal value stays, since clones may share it.
pub(super) fn store<T: PartialEq>(place: &mut T, new: T) -> Answer {
    if *place == new {
        return UNCHANGED;
    }
    *place = new;
    CHANGED
}
