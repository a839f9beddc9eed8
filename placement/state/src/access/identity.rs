//! The rights of tasks with an identity, and the checks that stop a task or a teammate from escalating
//! privileges through a job (PROTOCOL 301 to 303).

use alloc::{
    collections::BTreeSet,
    format,
    string::{String, ToString},
    vec::Vec,
};

use model::{
    error::{ErrorCode, Refusal},
    ids::{JobKey, Principal, base_name, fingerprint},
    job::{
        Job, Template,
        container::{Container, Source},
        document::{identity_in, task_tables},
    },
};
use serde_json::Value;

use super::grants::{container_rights, covered, is_right, known_rights};
use crate::{Command, JobRecord, Ledger, ROOT, Right, Role};

/// covey's own jobs and secrets belong to root, and their names begin with this.
const OWN_PREFIX: &str = "covey-";

impl Ledger {
    /// Returns the task's job if that job currently has an identity.
    pub(crate) fn job_with_identity(&self, principal: &Principal) -> Option<&JobRecord> {
        let task = principal.task()?;
        let record = self.jobs.get(&task.job).filter(|record| record.uid == task.uid)?;
        let has_identity =
            matches!(record.document.get("identity"), Some(Value::Bool(true) | Value::Array(_)));
        let is_removed = self.removed_users.contains(&Principal(task.job.owner));
        (has_identity && !is_removed).then_some(&**record)
    }

    /// Returns the rights that the task's job lists, or `None` if the task has no identity or was started
    /// with a different list.
    pub fn listed_rights(&self, principal: &Principal) -> Option<BTreeSet<String>> {
        let listed = identity_in(&self.job_with_identity(principal)?.document)?;
        (fingerprint(&listed) == principal.task()?.rights).then_some(listed)
    }

    /// A task has a right while its job lists it and its owner has it.
    pub(crate) fn task_has_right(&self, principal: &Principal, right: &str) -> bool {
        self.has_right(&Principal(principal.owner().into()), right)
            && self.listed_rights(principal).is_some_and(|listed| covered(&listed, right))
    }

    /// The rights of a user or a task beyond those of the role.
    pub fn granted_rights(&self, principal: &Principal) -> BTreeSet<String> {
        let Some(mut listed) = self.listed_rights(principal) else {
            return self.principals.get(principal).map(|record| record.grants.clone()).unwrap_or_default();
        };
        let owner = Principal(principal.owner().into());
        listed.retain(|right| self.has_right(&owner, right));
        listed
    }

    /// Returns a refusal that explains why the principal has no role.
    pub fn unknown_principal(&self, principal: &Principal) -> Refusal {
        let who = principal.name();
        if !principal.is_task() {
            let hint = "log in again with a new token: `covey token --role user --name NAME` on a member";
            return Refusal::denied(format_args!("this cell has no user `{who}`"), hint);
        }
        let why = match self.removed_users.contains(&Principal(principal.owner().into())) {
            true => "its owner was removed",
            false => "its job was removed, or has no `identity` any more",
        };
        Refusal::new(ErrorCode::Denied, format_args!("the identity of the task {who} has ended: {why}"), None)
    }

    /// Returns the refusal for a task that lacks the `rights` that `what` needs.
    pub fn task_lacks(&self, principal: &Principal, what: &str, rights: &[String]) -> Refusal {
        let who = principal.name();
        let names = rights.join(" ");
        let hint =
            format!("its job must list them in `identity`, and `{}` must have them", principal.owner());
        Refusal::denied(format_args!("the task {who} lacks rights that {what} needs: {names}"), &hint)
    }

    /// Checks that both the job's owner and its submitter have the rights that its `identity` lists.
    pub(crate) fn authorize_identity(
        &self,
        principal: &Principal,
        owner: &str,
        name: &str,
        listed: &BTreeSet<String>,
    ) -> Result<(), Refusal> {
        if let Some(bad) = listed.iter().find(|right| !is_right(right)) {
            let message =
                format_args!("`{}` in the identity of the job {name} is not a right", bad.escape_debug());
            return Err(Refusal::invalid(message).with_hint(&format!("rights are {}", known_rights())));
        }
        let what = format!("the identity of the job {name}");
        for who in [&Principal(owner.into()), principal] {
            let missing = self.missing_rights(who, listed.iter().cloned());
            if missing.is_empty() {
                continue;
            }
            if self.role(who).is_none() {
                let message =
                    format_args!("{what} lists rights, but its owner `{owner}` is not a user and has none");
                return Err(Refusal::denied(message, "write identity = true, or let a user own the job"));
            }
            return Err(self.lacks(who, &what, &missing));
        }
        Ok(())
    }

    /// Checks the additional rights that a command needs because of identities, beyond the right to change
    /// the owner's jobs.
    pub(crate) fn authorize_identities(
        &self,
        principal: &Principal,
        command: &Command,
    ) -> Result<(), Refusal> {
        let mut touched: Vec<(&JobKey, Option<&Value>)> = Vec::new();
        for (key, document) in command.documents() {
            if let Some(listed) = identity_in(document) {
                self.authorize_identity(principal, &key.owner, &key.name, &listed)?;
            }
            touched.push((key, Some(document)));
        }
        match command.right() {
            // A teammate gains no rights by stopping a job.
            Right::EndJob(_) if !principal.is_task() => {}
            Right::EndJob(job) => touched.push((job, None)),
            Right::ChangeJobs(jobs) => touched.extend(jobs.into_iter().map(|job| (job, None))),
            Right::ChangeSecret(secret) => return self.authorize_secret(principal, secret),
            Right::Admin | Right::SubmitJobs | Right::ActForOwner(_) => {}
        }
        let owners: BTreeSet<&str> = touched.iter().map(|(key, _)| key.owner.as_str()).collect();
        owners.into_iter().try_for_each(|owner| {
            let of_owner = touched.iter().filter(|(key, _)| key.owner == owner);
            self.authorize_linked(principal, owner, of_owner.copied())
        })
    }

    /// Checks that a principal who may change the owner's jobs may also enter this job or change its volumes.
    ///
    /// # Errors
    /// Returns `denied` if the job, or a job that shares volumes with it, has rights that the principal
    /// lacks.
    pub fn authorize_entry(&self, principal: &Principal, job: &JobKey) -> Result<(), Refusal> {
        self.authorize_linked(principal, &job.owner, [(job, None)].into_iter())
    }

    /// Checks that a principal may enter a running container, whose version this ledger may not know yet.
    ///
    /// # Errors
    /// Returns `denied` with the missing rights.
    pub fn authorize_container(
        &self,
        principal: &Principal,
        job: &JobKey,
        container: &Container,
    ) -> Result<(), Refusal> {
        if self.has_all_of(principal, &job.owner) {
            return Ok(());
        }
        let what = format!("the job {job}");
        self.require(principal, &what, container.identity.clone().unwrap_or_default())?;
        if principal.is_task() {
            self.require(principal, &what, container_rights(container))?;
            check_no_links(&what, container)?;
        }
        Ok(())
    }

    /// Whether the principal already has every right that the owner's jobs could give them.
    fn has_all_of(&self, principal: &Principal, owner: &str) -> bool {
        principal.0 == owner || self.role(principal) == Some(Role::Admin)
    }

    /// Checks the jobs, and all jobs that share a volume or an alloc with them. Each job is paired with its
    /// new document, if any.
    fn authorize_linked<'a>(
        &self,
        principal: &Principal,
        owner: &str,
        jobs: impl Iterator<Item = (&'a JobKey, Option<&'a Value>)>,
    ) -> Result<(), Refusal> {
        if self.has_all_of(principal, owner) {
            return Ok(());
        }
        let mut names = BTreeSet::new();
        let mut even_if_ended = BTreeSet::new();
        for (key, new) in jobs {
            if principal.is_task() {
                check_not_reserved(key)?;
            }
            // A submission replaces an ended job, but a restart revives it, so its rights still matter.
            even_if_ended.extend(new.is_none().then_some(key));
            let old = self.jobs.get(key).map(|record| &*record.document);
            names.extend(
                new.into_iter().chain(old).flat_map(|document| links(key, document)).map(String::from),
            );
        }
        let mut linked = self.jobs_of(owner).filter(|(key, record)| {
            links(key, &record.document).any(|name| names.contains(name))
                && (even_if_ended.contains(key) || !record.is_ended())
        });
        linked.try_for_each(|(key, record)| self.authorize_versions(principal, key, record))
    }

    /// Checks the rights of every job that uses the secret, because a secret can hold code or configuration
    /// for those jobs.
    fn authorize_secret(&self, principal: &Principal, secret: &JobKey) -> Result<(), Refusal> {
        if self.has_all_of(principal, &secret.owner) {
            return Ok(());
        }
        if principal.is_task() {
            check_not_reserved(secret)?;
        }
        let mut users =
            self.jobs_of(&secret.owner).filter(|(_, job)| job.needed_secrets().contains(&secret.name));
        users.try_for_each(|(key, record)| self.authorize_versions(principal, key, record))
    }

    /// Checks that a task has all of a job's rights, or that a teammate has the rights in its identity. Every
    /// version is checked, because any of them may still be running or may run again with another version's
    /// settings.
    fn authorize_versions(
        &self,
        principal: &Principal,
        key: &JobKey,
        record: &JobRecord,
    ) -> Result<(), Refusal> {
        for known in record.versions.iter().rev() {
            if !principal.is_task() && !known.document.mentions("\"identity\"") {
                continue;
            }
            let document = known.document.value();
            let what = format!("version {} of the job {key}", known.version.number);
            self.require(principal, &what, identity_in(&document).unwrap_or_default())?;
            if principal.is_task() {
                let job = known.document.job()?;
                self.require(principal, &what, self.missing_for_job(principal, &key.owner, &job))?;
                job.templates().try_for_each(|task| check_no_links(&what, &task.container))?;
            }
        }
        Ok(())
    }

    fn missing_rights(&self, principal: &Principal, rights: impl IntoIterator<Item = String>) -> Vec<String> {
        rights.into_iter().filter(|right| !self.has_right(principal, right)).collect()
    }

    fn require(
        &self,
        principal: &Principal,
        what: &str,
        rights: impl IntoIterator<Item = String>,
    ) -> Result<(), Refusal> {
        let missing = self.missing_rights(principal, rights);
        if missing.is_empty() { Ok(()) } else { Err(self.lacks(principal, what, &missing)) }
    }

    fn lacks(&self, principal: &Principal, what: &str, rights: &[String]) -> Refusal {
        if principal.is_task() {
            return self.task_lacks(principal, what, rights);
        }
        let who = &principal.0;
        let rights = rights.join(" ");
        let hint = format!("an admin can grant it: covey grant {who} {rights}");
        Refusal::denied(format_args!("`{who}` lacks rights that {what} needs: {rights}"), &hint)
    }
}

/// Returns the job's own name, the jobs whose volumes or namespaces it uses, and its alloc set. Two jobs that
/// have one of these names in common can share files.
fn links<'a>(key: &'a JobKey, document: &'a Value) -> impl Iterator<Item = &'a str> {
    let others = task_tables(document)
        .flat_map(|task| [&task["volumes_of"], &task["sidecar_of"]])
        .chain([&document["alloc"]]);
    others.filter_map(Value::as_str).chain([base_name(&key.name)])
}

/// Rejects covey's own jobs and secrets, so that a task owned by root cannot reach the proxy or the
/// certificate keys.
fn check_not_reserved(key: &JobKey) -> Result<(), Refusal> {
    if key.owner != ROOT || !key.name.starts_with(OWN_PREFIX) {
        return Ok(());
    }
    let message = format_args!("a task may not use {key}: names that begin with `{OWN_PREFIX}` are covey's");
    Err(Refusal::denied(message, "choose another name"))
}

/// Checks the extra restrictions on a job that a task submits.
pub(crate) fn check_job_of_task(key: &JobKey, job: &Job) -> Result<(), Refusal> {
    for Template { container, .. } in job.templates() {
        for name in container.files.secret_names() {
            check_not_reserved(&JobKey { owner: key.owner.clone(), name: name.to_string() })?;
        }
        check_no_links(&format!("the job {key}"), container)?;
    }
    Ok(())
}

/// Requires `no_links` on every host path. The node follows symlinks with the owner's rights, and the task
/// may have created one. `what` names the container's job in the error.
fn check_no_links(what: &str, container: &Container) -> Result<(), Refusal> {
    let mut volumes = container.volumes.iter();
    let Some(volume) = volumes.find(|it| matches!(it.source, Source::Host(_)) && !it.no_links) else {
        return Ok(());
    };
    let message = format_args!(
        "a task may use paths of the node only without symbolic links, and {what} allows them at {}",
        volume.path
    );
    Err(Refusal::denied(message, "add no_links = true to that volume"))
}
