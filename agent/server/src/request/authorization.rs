//! Decides who may make which request, by the declarations in `api::calls`. What a job's document needs, such as a band or a device, is
//! decided when its entry is proposed (`Ledger::authorize`).

use std::{future::pending, time::Duration};

use agent_control::errors::no_quorum;
use agent_member::cell::Cell;
use api::{
    Call,
    access::{Action, Need},
    calls::{self, route::Kind},
    documents::job::JobDetails,
};
use ledger::{
    Ledger, Role,
    access::grants::{JOBS, READ_JOBS},
};
use model::{
    error::Refusal,
    ids::{JobKey, Principal},
};
use tokio::time::timeout;
use web::Caller;

use super::{api_tokens, encoded::Encoded};

/// How long to wait for a lagging ledger to learn of a login.
const MAX_LEDGER_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for a lagging ledger to learn of a task's job. A task can start before its node's ledger
/// copy has the job, and it cannot turn to another node.
const MAX_JOB_DELAY: Duration = Duration::from_secs(3);
/// How often an open request is checked while the ledger is idle, because an API token expires without an entry.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
const LOGIN_HINT: &str = "log in again with a new token: `covey user add NAME` on a member";

/// The access checks for a request, on the node that received it from the client.
pub(crate) struct Access<'a> {
    cell: &'a Cell,
    client: &'a Caller,
    action: &'a Action,
    /// Whether the request is a change. The placer then checks the rights, against the ledger that the entry
    /// is applied to.
    is_change: bool,
    /// The job whose container the request enters, or whose volumes it changes.
    entered: Option<JobKey>,
}

impl<'a> Access<'a> {
    pub(crate) fn new(cell: &'a Cell, client: &'a Caller, call: &Call, action: &'a Action) -> Self {
        let entered = action.job.clone().filter(|_| action.enters_job);
        Access { cell, client, action, is_change: call.metadata().route == Kind::Change, entered }
    }

    /// Checks whether the client may make the request. If this node's ledger does not know the login, waits
    /// briefly, because the user may have just logged in on another node.
    ///
    /// # Errors
    /// Returns `denied`, and says who is allowed.
    pub(crate) async fn check(&self) -> Result<(), Refusal> {
        let cell = self.cell;
        let Caller { user: principal, login: key } = self.client;
        let is_known = || {
            let ledger = cell.state();
            if principal.is_task() {
                return ledger.listed_rights(principal).is_some();
            }
            if principal.is_api_token() {
                return ledger.api_token(principal).is_some();
            }
            key.as_ref().is_none_or(|key| {
                ledger.has_login(principal, key) || ledger.removed_users.contains(principal)
            })
        };
        let delay = if principal.is_task() { MAX_JOB_DELAY } else { MAX_LEDGER_DELAY };
        // After a timeout, the checks below reject the unknown client.
        let _ = timeout(delay + cell.commit_allowance(), cell.wait_until(is_known)).await;
        self.check_now().and_then(|()| self.check_entry())
    }

    fn check_entry(&self) -> Result<(), Refusal> {
        let check = |job| self.cell.state().authorize_entry(&self.client.user, job);
        self.entered.as_ref().map_or(Ok(()), check)
    }

    fn check_now(&self) -> Result<(), Refusal> {
        let ledger = self.cell.state();
        check_client(&ledger, self.client, self.action)?;
        if self.is_change { Ok(()) } else { check_rights(&ledger, &self.client.user, self.action) }
    }

    /// Completes when the client loses its login or its right to the request. Never completes for a change,
    /// which is short and may itself end the login.
    pub(crate) async fn ended(&self) -> Refusal {
        let cell = self.cell;
        let Caller { user: principal, login: key } = self.client;
        if self.is_change || key.is_none() {
            return pending().await;
        }
        let mut applied = cell.ledger.applied_index();
        // Events are filtered by the reader's initial rights, so the request must end if those change.
        let has_events =
            [calls::ListEvents::VERB, calls::Sql::VERB, calls::Export::VERB].contains(&self.action.verb);
        let readable = || has_events.then(|| cell.state().readable_owners(principal));
        let at_first = readable();
        // `check_entry` reads all versions of a job, so repeat it only when the rights have changed.
        let granted = || self.entered.as_ref().map(|_| cell.state().granted_rights(principal));
        let mut checked = None;
        loop {
            if let Err(refusal) = self.check_now() {
                return refusal;
            }
            let rights = granted();
            if rights != checked
                && let Err(refusal) = self.check_entry()
            {
                return refusal;
            }
            checked = rights;
            if readable() != at_first {
                return Refusal::denied(
                    format!("the rights of `{}` have changed", principal.name()),
                    "repeat the command",
                );
            }
            if matches!(timeout(RECHECK_INTERVAL, applied.changed()).await, Ok(Err(_))) {
                return pending().await;
            }
        }
    }
}

/// Checks what only the receiving node knows: the client's key, and whether the client is local. A
/// certificate is valid for 90 days, but its login may have been revoked, or the name may now belong to
/// someone else.
fn check_client(ledger: &Ledger, client: &Caller, action: &Action) -> Result<(), Refusal> {
    let Caller { user: principal, login: Some(key) } = client else { return Ok(()) };
    check_read_only(ledger, principal, action)?;
    if ledger.cell.is_none() {
        Err(no_quorum("this node has no copy of the ledger yet, so it cannot authenticate users".into()))
    } else if principal.is_task() {
        check_task(ledger, principal, action)
    } else if principal.is_api_token() {
        ledger.check_api_token(principal, host::clock::now().wall_ms)?;
        // This also covers changes, for which the receiving node may read files or fetch images.
        api_tokens::check_rights(ledger, principal, action)
    } else if !ledger.principals.contains_key(principal) {
        Err(ledger.unknown_principal(principal))
    } else if !has_current_login(ledger, principal, key) {
        Err(Refusal::denied(format!("this login of `{}` was ended", principal.0), LOGIN_HINT))
    } else if action.verb == calls::StopHere::VERB {
        let message = "only a command on the node itself may stop its copy of a task";
        Err(Refusal::denied(message, "run the command there as root, or leave out --here"))
    } else if action.verb == calls::ShutDownNode::VERB {
        let message = "only a command on the node itself may prepare its shutdown";
        Err(Refusal::denied(message, "run the command there as root, or use `covey node drain`"))
    } else if action.verb.need() == Need::Local {
        let message = "only a command on the node itself may make images of its files";
        Err(Refusal::denied(message, "run the command there as root; any node can then run the image"))
    } else {
        Ok(())
    }
}

/// A browser's login expires by itself, whereas that of the command line ends with its certificate.
fn has_current_login(ledger: &Ledger, principal: &Principal, key: &str) -> bool {
    let mut logins = ledger.principals.get(principal).into_iter().flat_map(|record| &record.logins);
    logins.any(|login| login.key == key && !login.has_expired(host::clock::now().wall_ms))
}

/// A read-only user may only look, and sign their browsers in and out.
fn check_read_only(ledger: &Ledger, principal: &Principal, action: &Action) -> Result<(), Refusal> {
    let verb = action.verb;
    let is_about_browser = [calls::SignIn::VERB, calls::SignOut::VERB].contains(&verb);
    if api_tokens::only_reads(verb) || is_about_browser || !ledger.is_read_only(principal) {
        return Ok(());
    }
    let message = format!("`{}` is read-only, and may not use `covey {}`", principal.owner(), verb.command());
    Err(Refusal::denied(message, "ask an admin"))
}

/// Checks that a task still has its identity, and that the verb is one for tasks.
fn check_task(ledger: &Ledger, principal: &Principal, action: &Action) -> Result<(), Refusal> {
    if ledger.role(principal).is_none() {
        return Err(ledger.unknown_principal(principal));
    }
    if ledger.acts_as_token(principal) {
        return api_tokens::check_rights(ledger, principal, action);
    }
    if action.verb.is_for_tasks() {
        return Ok(());
    }
    let message =
        format!("`{}` is a task, and no task may use `covey {}`", principal.name(), action.verb.command());
    Err(Refusal::denied(message, "run the command as a user"))
}

/// Checks that a principal has the rights that the verb requires.
pub(crate) fn check_rights(ledger: &Ledger, principal: &Principal, action: &Action) -> Result<(), Refusal> {
    let who = &principal.0;
    let owner = &action.owner;
    let Some(role) = ledger.role(principal) else {
        return Err(ledger.unknown_principal(principal));
    };
    check_read_only(ledger, principal, action)?;
    if ledger.acts_as_token(principal) {
        return api_tokens::check_rights(ledger, principal, action);
    }
    if principal.is_task() {
        check_task(ledger, principal, action)?;
    }
    let of_task = || {
        let what = format!("`covey {}` for the jobs of `{owner}`", action.verb.command());
        ledger.task_lacks(principal, &what, &[format!("{JOBS}{owner}")])
    };
    let grant = || format!("an admin can grant it: covey user grant {who} jobs:{owner}");
    match action.verb.need() {
        Need::Login => Ok(()),
        Need::Read if ledger.may_read(principal, owner) => Ok(()),
        Need::Read if principal.is_task() => Err(of_task()),
        Need::Read => Err(Refusal::denied(
            format!("`{who}` may not see what the jobs of `{owner}` contain"),
            &format!("{}, or {READ_JOBS} for all jobs", grant()),
        )),
        Need::Change if ledger.may_change(principal, owner) => Ok(()),
        Need::Change if principal.is_task() => Err(of_task()),
        Need::Change => {
            Err(Refusal::denied(format!("`{who}` may not change the jobs of `{owner}`"), &grant()))
        }
        Need::Admin | Need::Local if role == Role::Admin => Ok(()),
        Need::Admin | Need::Local => Err(Refusal::denied(
            format!("`{who}` is not an admin; only admins may use `covey {}`", action.verb.command()),
            "ask an admin, or root on any node",
        )),
    }
}

/// Returns the whole job to a principal who may read it, and its public view to anyone else.
pub(crate) fn visible_job(
    ledger: &Ledger,
    principal: &Principal,
    key: &JobKey,
    job: Encoded<JobDetails>,
) -> Result<Encoded<JobDetails>, Refusal> {
    if ledger.may_read_job(principal, key) { Ok(job) } else { job.map(JobDetails::public_view) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ledger::{Command, Entry};
    use model::{error::ErrorCode, ids::CellId};

    use super::*;

    /// A cell with the users ann, bob, who may read all jobs, and eve, and the admin ops.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::at_newest_level();
        let mut apply = |command| {
            let index = ledger.applied + 1;
            ledger.apply(index, &Entry::new(None, 1_000, command));
        };
        apply(Command::CreateCell { cell: CellId("c".into()), name: "c".into(), generation: 1 });
        for (number, (name, role)) in
            [("ann", Role::User), ("bob", Role::User), ("eve", Role::User), ("ops", Role::Admin)]
                .into_iter()
                .enumerate()
        {
            let hash = format!("{number:064x}");
            let key = format!("{:064x}", number + 100);
            let name = Some(name.to_string());
            apply(Command::Token { hash: hash.clone(), role, name, uses: 1, ttl_ms: 9_999 });
            apply(Command::Login { key_hash: key, token_hash: hash });
        }
        let give = [READ_JOBS.to_string()].into();
        apply(Command::Grant { principal: Principal("bob".into()), give, take: Default::default() });
        ledger
    }

    #[test]
    fn a_certificate_is_worth_nothing_without_a_record_of_its_user() {
        let client =
            |name: &str| Caller { user: Principal(name.into()), login: Some(format!("{:064x}", 100)) };
        let check =
            |ledger, name| check_client(&ledger, &client(name), &Call::from(calls::ShowTop {}).action(name));
        check(ledger(), "ann").unwrap();
        assert_eq!(check(ledger(), "root").unwrap_err().code, ErrorCode::Denied);
        assert_eq!(check(Ledger::default(), "ann").unwrap_err().code, ErrorCode::NoQuorum);
    }

    #[test]
    fn others_see_a_job_without_what_it_contains() {
        let ledger = ledger();
        let document =
            serde_json::json!({"name": "web", "document": {"env": 1}, "versions": [{"version": 1}]});
        let document = Encoded::received(document);
        let key = JobKey { owner: "ann".into(), name: "web".into() };
        let seen = |who: &str| visible_job(&ledger, &Principal(who.into()), &key, document.clone()).unwrap();
        assert_eq!(seen("ann"), document);
        assert_eq!(seen("bob"), document);
        let mut public = JobDetails::default();
        public.job.name = "web".into();
        assert_eq!(seen("eve").decode().unwrap(), public);
    }
}
