//! Authorization: which commands a principal may propose, and whose jobs they may change or read.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    error::Refusal,
    ids::{JobKey, Principal},
    job::{Band, Job, document::StoredJob},
};
use serde_json::Value;

use super::{grants, principals::ROOT};
use crate::{Command, Ledger, Right, role::Role, wording::excerpt};

/// Checks the key `cell` of a job's document against the name of the cell that receives it.
///
/// # Errors
/// Returns `invalid` if the document names another cell.
pub fn check_cell_name(document: &Value, cell: &str) -> Result<(), Refusal> {
    let stored = StoredJob::new(document);
    let Some(wanted) = stored.cell().filter(|wanted| !wanted.eq_ignore_ascii_case(cell)) else {
        return Ok(());
    };
    let job = excerpt(stored.name());
    let message =
        format!("job {job} is meant for the cell `{}`, but this is the cell `{cell}`", excerpt(wanted));
    Err(Refusal::invalid(message)
        .with_hint("select the other cell with -c CONTEXT, or change the job's `cell`"))
}

impl Ledger {
    /// The role of a principal. None if the cell does not know it.
    pub fn role(&self, principal: &Principal) -> Option<Role> {
        match self.principals.get(principal) {
            Some(record) => Some(record.role),
            // A task is a plain user, whatever its owner's role.
            None if principal.is_task() => self.job_with_identity(principal).map(|_| Role::User),
            None if principal.is_api_token() => self.api_token(principal).map(|_| Role::User),
            None => (principal.0 == ROOT).then_some(Role::Admin),
        }
    }

    /// Checks that the principal may issue this command, before it is proposed.
    ///
    /// # Errors
    /// Returns `denied`, with a hint about who may issue it.
    pub fn authorize(&self, principal: &Principal, command: &Command) -> Result<(), Refusal> {
        self.authorize_parsed(principal, command, &|_| None)
    }

    /// Like [`Self::authorize`], for a caller that has already parsed some of the command's documents. `parsed` returns
    /// the job of such a document.
    pub fn authorize_parsed(
        &self,
        principal: &Principal,
        command: &Command,
        parsed: &dyn Fn(&Value) -> Option<Arc<Job>>,
    ) -> Result<(), Refusal> {
        let role = self.role(principal).ok_or_else(|| self.unknown_principal(principal))?;
        self.check_role(principal, role, command)?;
        let authorize_all = |parts: &[Command]| {
            parts.iter().try_for_each(|part| self.authorize_parsed(principal, part, parsed))
        };
        match command {
            Command::Together(parts) => return authorize_all(parts),
            Command::Operate(new) => return authorize_all(&self.commands_implied_by(new)),
            _ => {}
        }
        if let Some(cell) = &self.cell {
            for (_, document) in command.documents() {
                check_cell_name(document, &cell.name)?;
            }
        }
        for (key, document) in command.documents().into_iter().filter(|_| role != Role::Admin) {
            self.check_may_change(principal, key)?;
            // An unreadable document is refused later, with a better message.
            let Some(job) = parsed(document).or_else(|| Job::from_document(document).ok().map(Arc::new))
            else {
                continue;
            };
            self.authorize_job(principal, &key.owner, &job)
                .and_then(|()| self.authorize_growth(principal, key, job.max_count()))
                .and_then(|()| self.check_borrowed_rights(principal, key, &job))
                .map_err(|why| why.of_job(&key.name))?;
        }
        if role != Role::Admin {
            self.authorize_domains(&command.documents())?;
            self.authorize_ports(principal, &command.documents())?;
            self.authorize_claims(principal, &command.documents())?;
        }
        if let Command::Submit(new) = command {
            authorize_all(&new.implied_commands())?;
        }
        self.authorize_new_tasks(principal, command)?;
        self.authorize_identities(principal, command)?;
        self.authorize_entered_jobs(principal, command)
    }

    /// Whether a principal may change all of an owner's jobs, as that owner, as a team member, or with the right to
    /// change all jobs.
    pub fn may_change(&self, principal: &Principal, owner: &str) -> bool {
        self.acts_for(principal, owner) && self.stack_limit(principal).is_none()
    }

    /// Like [`Self::may_change`], but also true for a token or a task that may change only one of the owner's stacks.
    pub fn acts_for(&self, principal: &Principal, owner: &str) -> bool {
        let of_owner = || self.has_right(principal, &format!("{}{owner}", grants::JOBS));
        let known = self.role(principal).is_some_and(|role| !role.is_for_nodes());
        known && (principal.owner() == owner || self.has_right(principal, grants::ADMIN_JOBS) || of_owner())
    }

    /// Whether a principal may see what the jobs of an owner contain: environment, commands, logs and versions.
    pub fn may_read(&self, principal: &Principal, owner: &str) -> bool {
        self.may_change(principal, owner) || self.has_right(principal, grants::READ_JOBS)
    }

    /// Returns the owners whose jobs the principal may read, or `None` if they may read all jobs.
    pub fn readable_owners(&self, principal: &Principal) -> Option<BTreeSet<String>> {
        if self.has_right(principal, grants::READ_JOBS) || self.has_right(principal, grants::ADMIN_JOBS) {
            return None;
        }
        if self.acts_as_token(principal) && !self.may_change(principal, principal.owner()) {
            return Some(BTreeSet::new());
        }
        let granted = self.granted_rights(principal);
        let teams = granted.iter().filter_map(|right| right.strip_prefix(grants::JOBS));
        Some(teams.chain([principal.owner()]).map(ToString::to_string).collect())
    }

    /// Whether a restart lets stopped or failed tasks run again.
    pub(crate) fn revives(&self, job: &JobKey, index: Option<u32>) -> bool {
        self.jobs.get(job).is_some_and(|record| {
            let mut ended = record.stopped_indexes.iter().copied().chain(record.failed());
            ended.any(|ended| index.is_none_or(|index| index == ended))
        })
    }

    /// Checks that adding tasks is authorized like a new job, for each version that they might run. A right
    /// may have been revoked since the submission.
    pub(crate) fn authorize_growth(
        &self,
        principal: &Principal,
        key: &JobKey,
        count: u32,
    ) -> Result<(), Refusal> {
        let record = self.jobs.get(key).filter(|record| count > record.count() && !record.stopped);
        let Some(record) = record else { return Ok(()) };
        record.versions_in_use().try_for_each(|job| self.authorize_job(principal, &key.owner, &job))
    }

    /// Checks the rights again for a rollback to a version that is no longer running.
    pub(crate) fn authorize_rollback(
        &self,
        principal: &Principal,
        key: &JobKey,
        to: Option<u64>,
    ) -> Result<(), Refusal> {
        let target = || {
            let record =
                self.jobs.get(key).filter(|record| to.is_some() || record.open_update().is_none())?;
            let version = record.version_that_ran(key, to).ok()?;
            let mut job = record.version_record(version)?.job()?;
            // If the band has a quota, even an expired one, the quota check decides instead of the band
            // right.
            if self.quotas.get(&key.owner).is_some_and(|bands| bands.contains_key(&job.band)) {
                Arc::make_mut(&mut job).band = Band::Batch;
            }
            Some(job)
        };
        target().map_or(Ok(()), |job| self.authorize_job(principal, &key.owner, &job))
    }

    fn check_may_change(&self, principal: &Principal, job: &JobKey) -> Result<(), Refusal> {
        let who = principal.name();
        let owner = &job.owner;
        // `authorize_entered_jobs` checks the stack of a token.
        if self.acts_for(principal, owner) {
            return Ok(());
        }
        let message = format_args!("`{who}` may not change the jobs of `{owner}`, such as {job}");
        let hint = format!("an admin can grant it: covey user grant {who} {}{owner}", grants::JOBS);
        Err(Refusal::denied(message, &hint))
    }

    /// A user may change jobs that [`Ledger::may_change`] allows. An admin may change everything. A node may change nothing: agents
    /// propose their own entries without a principal.
    fn check_role(&self, principal: &Principal, role: Role, command: &Command) -> Result<(), Refusal> {
        let who = principal.name();
        match command.right() {
            _ if role == Role::Admin => Ok(()),
            _ if role.is_for_nodes() => {
                let message = format_args!("`{who}` is a node: nodes may not make user requests");
                Err(Refusal::denied(message, "log in as a user: covey login"))
            }
            Right::ChangeJobs(jobs) => {
                jobs.into_iter().try_for_each(|job| self.check_may_change(principal, job))
            }
            Right::OperateJob(key) | Right::EndJob(key) | Right::ChangeSecret(key) => {
                self.check_may_change(principal, key)
            }
            Right::ActForOwner(owner) => {
                self.check_may_change(principal, &JobKey { owner: owner.into(), name: "*".into() })
            }
            Right::CreateToken(token) => self.authorize_new_token(principal, token),
            Right::RemoveToken(hash) if self.may_manage_token(principal, hash) => Ok(()),
            Right::RemoveToken(_) => {
                Err(Refusal::denied(format_args!("`{who}` may not revoke this token"), "ask an admin"))
            }
            Right::BeUser(user) if user == principal => Ok(()),
            Right::BeUser(_) => {
                let message = format_args!("`{who}` may not sign another user in or out");
                Err(Refusal::denied(message, "ask an admin"))
            }
            // Each job or part is checked by the caller.
            Right::SubmitJobs | Right::OfParts => Ok(()),
            Right::Admin => {
                let message = format_args!("`{who}` is a user: only admins may change the cell");
                Err(Refusal::denied(message, "ask an admin, or root on any node"))
            }
        }
    }
}
