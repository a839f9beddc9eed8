//! The rule for all ways into a job: whoever enters a job needs the rights that the job uses
//! (PROTOCOL no-escalation). It applies to everyone but admins, so also to the job's owner.
//!
//! To enter a job is to reach its containers, or to decide what they run or read. Commands of the ledger are
//! checked by `authorize_entered_jobs`, and other calls by [`Ledger::authorize_entry`].

use std::collections::{BTreeMap, BTreeSet};

use model::{
    error::Refusal,
    ids::{JobKey, Principal, STACK_LIMIT, base_name},
    job::{
        Job, Template,
        container::{Container, Source},
        document::StoredJob,
    },
};
use serde_json::Value;

use super::grants::{HOST_PATH, HOST_WRITE, container_rights, covered, required_rights};
use crate::{Command, JobRecord, Ledger, ROOT, Right, Role};

/// covey's own jobs and secrets belong to root, and their names begin with this.
const OWN_PREFIX: &str = "covey-";
/// The keys that `links` reads. A stored document that mentions none of them need not be parsed.
const LINK_KEYS: [&str; 4] = ["volumes_of", "sidecar_of", "alloc", "shell"];

/// The jobs of one owner that a request enters directly.
#[derive(Default)]
struct Entered<'a> {
    names: Vec<String>,
    /// The names that are submitted. An ended job of such a name never runs again, so its rights do not count.
    replaced: BTreeSet<&'a str>,
}

impl Ledger {
    /// Checks that a principal who may change the owner's jobs may also enter this job or change its volumes.
    ///
    /// # Errors
    /// Returns `denied` if the job, or a job that is linked to it, has rights that the principal lacks.
    pub fn authorize_entry(&self, principal: &Principal, job: &JobKey) -> Result<(), Refusal> {
        if self.role(principal) == Some(Role::Admin) {
            return Ok(());
        }
        check_not_reserved(job)?;
        let names = Vec::from([base_name(&job.name).to_string()]);
        self.authorize_linked(principal, &job.owner, Entered { names, ..Entered::default() })
    }

    /// Checks every job that a command enters.
    pub(crate) fn authorize_entered_jobs(
        &self,
        principal: &Principal,
        command: &Command,
    ) -> Result<(), Refusal> {
        if self.role(principal) == Some(Role::Admin) {
            return Ok(());
        }
        if let Command::Copy { stack, step } = command
            && self.stack_limit(principal).is_some()
        {
            return self.authorize_rehearsal(principal, stack, step);
        }
        match command.right() {
            Right::EndJob(job) if self.acts_as_token(principal) => {
                check_not_reserved(job)?;
                self.check_stack_job(principal, job)
            }
            // A user gains no rights by stopping a job.
            Right::EndJob(_) if !principal.is_task() => Ok(()),
            Right::OperateJob(job) if principal.0 == job.owner => Ok(()),
            Right::EndJob(job) | Right::OperateJob(job) => self.authorize_entry(principal, job),
            Right::ChangeJobs(jobs) => {
                jobs.into_iter().try_for_each(|job| self.authorize_entry(principal, job))
            }
            Right::ChangeSecret(secret) => self.authorize_secret(principal, secret),
            Right::SubmitJobs => self.authorize_submitted(principal, command),
            Right::ActForOwner(_) if self.acts_as_token(principal) => {
                Err(self.outside_limit(principal, "alert rules"))
            }
            Right::Admin
            | Right::OfParts
            | Right::ActForOwner(_)
            | Right::CreateToken(_)
            | Right::RemoveToken(_)
            | Right::BeUser(_) => Ok(()),
        }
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
        let what = format!("the job {job}");
        self.require(principal, &what, rights_inside(container))?;
        self.check_host_links(principal, &job.owner, &what, container)
    }

    /// Returns the rights that a full node vouches for when it forwards a request, or `None` for an admin.
    pub fn vouched_rights(&self, principal: &Principal) -> Option<BTreeSet<String>> {
        (self.role(principal) != Some(Role::Admin)).then(|| self.granted_rights(principal))
    }

    /// Like [`Self::authorize_container`], for a worker. It knows no users, so it relies on the `vouched` rights.
    ///
    /// # Errors
    /// Returns `denied` with the missing rights.
    pub fn authorize_vouched(
        &self,
        principal: &Principal,
        vouched: &BTreeSet<String>,
        job: &JobKey,
        container: &Container,
    ) -> Result<(), Refusal> {
        let mut missing = rights_inside(container);
        missing.retain(|right| !covered(vouched, right) && !right.starts_with(STACK_LIMIT));
        if missing.is_empty() {
            return Ok(());
        }
        Err(self.lacks(principal, &format!("the job {job}"), &missing))
    }

    /// Checks that a submitted job gives a non-admin nothing that only the job's owner may have.
    pub(crate) fn check_borrowed_rights(
        &self,
        principal: &Principal,
        key: &JobKey,
        job: &Job,
    ) -> Result<(), Refusal> {
        for name in job.domain.iter().flat_map(|route| route.secret_names()) {
            let secret = JobKey { owner: key.owner.clone(), name: name.to_string() };
            self.check_secret_not_reserved(principal, &secret)?;
        }
        for Template { container, .. } in job.templates() {
            for name in container.files.secret_names() {
                let secret = JobKey { owner: key.owner.clone(), name: name.to_string() };
                self.check_secret_not_reserved(principal, &secret)?;
            }
            self.check_host_links(principal, &key.owner, &format!("the job {key}"), container)?;
            self.authorize_stack_volumes(principal, &key.owner, container)?;
        }
        Ok(())
    }

    /// Keeps the cell's own secrets from tokens, tasks and teammates. The log store has the logs of all owners.
    fn check_secret_not_reserved(&self, principal: &Principal, secret: &JobKey) -> Result<(), Refusal> {
        check_not_reserved(secret)?;
        let headers = self.settings.log_forwarding.as_ref().and_then(|it| it.headers.as_ref());
        if headers != Some(secret) || principal.0 == secret.owner {
            return Ok(());
        }
        let message = format!(
            "only admins and its owner may use the secret {secret}: it holds the cell's logs-headers"
        );
        Err(Refusal::denied(message, "use another secret"))
    }

    /// A submission enters the job that it updates, and the jobs that its document links to.
    fn authorize_submitted(&self, principal: &Principal, command: &Command) -> Result<(), Refusal> {
        let mut by_owner: BTreeMap<&str, Entered<'_>> = BTreeMap::new();
        for (key, document) in command.documents() {
            check_not_reserved(key)?;
            let entered = by_owner.entry(key.owner.as_str()).or_default();
            entered.names.extend(links(key, document));
            entered.replaced.insert(key.name.as_str());
        }
        by_owner.into_iter().try_for_each(|(owner, entered)| self.authorize_linked(principal, owner, entered))
    }

    /// A secret can hold code or configuration, so changing it enters every job that uses it. That includes
    /// stopped jobs and earlier versions, which may run again.
    fn authorize_secret(&self, principal: &Principal, secret: &JobKey) -> Result<(), Refusal> {
        self.check_secret_not_reserved(principal, secret)?;
        self.check_stack_secret(principal, &secret.name)?;
        let mut entered = Entered::default();
        for (key, record) in self.jobs_of(&secret.owner) {
            let is_mentioned = record.versions.iter().any(|known| known.document.mentions(&secret.name));
            let is_for_tasks = is_mentioned && record.has_needed_secret(&secret.name);
            if is_for_tasks || record.route_secrets().contains(&secret.name) {
                entered.names.push(base_name(&key.name).to_string());
            }
        }
        self.authorize_linked(principal, &secret.owner, entered)
    }

    /// Checks the entered jobs, and all jobs that share volumes, namespaces or an alloc with them, directly or
    /// through other jobs.
    fn authorize_linked(
        &self,
        principal: &Principal,
        owner: &str,
        entered: Entered<'_>,
    ) -> Result<(), Refusal> {
        let Entered { mut names, replaced } = entered;
        let mut by_link: BTreeMap<String, Vec<(&JobKey, &JobRecord)>> = BTreeMap::new();
        for (key, record) in self.jobs_of(owner) {
            // A job that has shrunk to its summary cannot run again.
            if record.summary.is_some() || (replaced.contains(base_name(&key.name)) && record.is_ended()) {
                continue;
            }
            for name in links_of_versions(key, record) {
                by_link.entry(name).or_default().push((key, &**record));
            }
        }
        let mut checked = BTreeSet::new();
        let mut reached = BTreeSet::new();
        while let Some(name) = names.pop() {
            self.check_stack_job(principal, &JobKey { owner: owner.into(), name: name.clone() })?;
            for (key, record) in by_link.remove(&name).unwrap_or_default() {
                if checked.insert(key) {
                    self.authorize_versions(principal, key, record)?;
                    names.extend(links_of_versions(key, record));
                }
            }
            reached.insert(JobKey { owner: owner.into(), name });
        }
        reached.iter().try_for_each(|job| self.authorize_volumes(principal, job))
    }

    /// Checks every stored version, because any of them may still be running, or may run again with another
    /// version's settings.
    fn authorize_versions(
        &self,
        principal: &Principal,
        key: &JobKey,
        record: &JobRecord,
    ) -> Result<(), Refusal> {
        check_not_reserved(key)?;
        for known in record.versions.iter().rev() {
            let job = known.document.job()?;
            self.check_stack_identity(principal, &job)?;
            let what = format!("version {} of the job {key}", known.version.number);
            let mut needed = required_rights(&job);
            needed.extend(job.task.container.identity.iter().flatten().cloned());
            if principal.is_task() && !self.is_limited_task(principal) {
                needed.extend(self.missing_for_job(principal, &key.owner, &job));
            }
            self.require(principal, &what, needed)?;
            for task in job.templates() {
                self.check_host_links(principal, &key.owner, &what, &task.container)?;
            }
        }
        // A user needs only the bands of the versions in use. Otherwise they would stay locked out of a job that
        // has moved to a lower band.
        record
            .versions_in_use()
            .try_for_each(|job| self.authorize_band_and_privileges(principal, &key.owner, &job))
    }

    /// Requires `no_links` on every host path, unless the principal may mount all that the owner may. The node
    /// follows a symbolic link with the owner's rights, and the principal may have created the link.
    fn check_host_links(
        &self,
        principal: &Principal,
        owner: &str,
        what: &str,
        container: &Container,
    ) -> Result<(), Refusal> {
        let mut volumes = container.volumes.iter();
        let Some(volume) = volumes.find(|it| matches!(it.source, Source::Host(_)) && !it.no_links) else {
            return Ok(());
        };
        let is_plain_task = principal.is_task() && !self.is_limited_task(principal);
        if !is_plain_task && self.has_host_paths_of(principal, owner) {
            return Ok(());
        }
        let message = format!(
            "`{}` may use paths of the node for `{owner}` only without symbolic links, and {what} allows them at {}",
            principal.name(),
            volume.path
        );
        Err(Refusal::denied(
            message,
            "add no_links = true to that volume; for a Compose file, ask an admin to deploy it, or let a team own the stack",
        ))
    }

    fn has_host_paths_of(&self, principal: &Principal, owner: &str) -> bool {
        let owner = Principal(owner.into());
        if self.role(&owner) == Some(Role::Admin) {
            return self.has_right(principal, &format!("{HOST_WRITE}/"));
        }
        let granted = self.granted_rights(&owner);
        let mut paths =
            granted.iter().filter(|right| right.starts_with(HOST_PATH) || right.starts_with(HOST_WRITE));
        paths.all(|right| self.has_right(principal, right))
    }
}

/// The rights that a process in the container can use.
pub(super) fn rights_inside(container: &Container) -> Vec<String> {
    let mut rights = container_rights(container);
    rights.extend(container.identity.iter().flatten().cloned());
    rights
}

/// Returns the job's own name, the jobs whose volumes or namespaces it uses, and its alloc set. Two jobs that
/// have one of these names in common can share files.
pub(super) fn links(key: &JobKey, document: &Value) -> BTreeSet<String> {
    StoredJob::new(document).linked_jobs().chain([base_name(&key.name)]).map(String::from).collect()
}

fn links_of_versions(key: &JobKey, record: &JobRecord) -> BTreeSet<String> {
    let mut names = links(key, &record.document);
    for known in record.versions.iter().filter(|known| known.version != record.version) {
        if LINK_KEYS.iter().any(|link| known.document.mentions(link)) {
            names.extend(links(key, &known.document.value()));
        }
    }
    names
}

/// Rejects covey's own jobs and secrets, so that a task or a teammate of root cannot reach the proxy or the
/// certificate keys.
fn check_not_reserved(key: &JobKey) -> Result<(), Refusal> {
    if key.owner != ROOT || !key.name.starts_with(OWN_PREFIX) {
        return Ok(());
    }
    let message = format_args!("only admins may use {key}: names that begin with `{OWN_PREFIX}` are covey's");
    Err(Refusal::denied(message, "choose another name"))
}
