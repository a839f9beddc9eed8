//! Who may change the ledger, and by how much: users, tokens, rights and quota.

pub(crate) mod api_tokens;
pub(crate) mod bounds;
pub(crate) mod claims;
pub(crate) mod default_band;
pub(crate) mod entering;
pub mod grants;
pub(crate) mod measured;
pub(crate) mod owner_ids;
pub(crate) mod principals;
pub(crate) mod quota;
mod rehearsals;
pub(crate) mod rights;
pub(crate) mod sign_in;
mod stack_limit;
pub(crate) mod teams;
pub(crate) mod volume_sizes;

// The ceilings of tenants. The ledger stores them, and the nodes enforce them.

impl Ledger {
    /// Returns an owner's ceilings, or `None` unless the owner is a tenant. Teams and removed users are tenants.
    pub fn ceilings_of(&self, owner: &str) -> Option<Ceilings> {
        let is_tenant = self.role(&Principal(owner.into())) != Some(Role::Admin);
        is_tenant.then(|| self.ceilings.get(owner).copied().unwrap_or_default())
    }

    /// Returns what an owner's tasks may use on each node, or `None` unless the owner is a tenant.
    pub fn node_ceilings(&self, owner: &str) -> Option<NodeCeilings> {
        self.ceilings_of(owner).map(|ceilings| ceilings.node)
    }
}

use std::collections::BTreeSet;

use model::{
    ceilings::{Ceilings, NodeCeilings},
    error::{ErrorCode, Refusal},
    ids::{JobKey, NodeId, Principal, STACK_LIMIT, fingerprint},
    job::{
        Band, Template,
        container::Container,
        document::{StoredJob, identity_in},
    },
    util::text::nearest,
    volume::{STAY_VOLUME, VolumeKey},
};
use serde_json::Value;

use self::{
    api_tokens::revoked,
    entering::{links, rights_inside},
    grants::{BAND, covered, is_right, known_rights, reaches_other_owners},
};
use crate::{
    Answer, Command, JobRecord, Ledger, ROOT, Role, VolumeRecord,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    followed::FOLLOWER_SUFFIX,
    wording::{excerpt, shell_words},
};

// A job's `allow` may only name owners that exist. Otherwise a typo would admit whoever gets that name later.

impl Ledger {
    /// Rejects a submission that adds an unknown owner to `allow`. The owners that a job already allows are not
    /// checked, so that removing a user does not block its updates.
    pub(crate) fn check_allowed(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
        let mut cached = None;
        for &(job, document) in jobs {
            let before =
                self.jobs.get(job).map(|record| allowed_owners(&record.document)).unwrap_or_default();
            let now = allowed_owners(document);
            for owner in now.difference(&before).filter(|owner| **owner != job.owner) {
                let known = cached.get_or_insert_with(|| self.known_owners());
                if !known.contains(owner.as_str()) {
                    let names: Vec<&str> = known.iter().copied().collect();
                    let similar = nearest(owner, &names);
                    let guess = similar.map(|name| format!("did you mean `{name}`? ")).unwrap_or_default();
                    let hint = format!(
                        "{guess}a user is known once added, and a team after its first job; a stack is written as OWNER/STACK"
                    );
                    return Err(Refusal::invalid(format_args!(
                        "job {job} allows `{owner}`, but this cell has no such owner"
                    ))
                    .with_hint(&hint)
                    .of_job(&job.name)
                    .of_key("allow"));
                }
            }
        }
        Ok(())
    }

    /// Returns a job that has not ended and names `owner` in its `allow`.
    fn job_that_allows(&self, owner: &str) -> Option<&JobKey> {
        let mut live = self.jobs.iter().filter(|(_, record)| !record.is_ended());
        live.find(|(_, record)| allowed_owners(&record.document).contains(owner)).map(|(job, _)| job)
    }

    /// The users, and the teams that have a job or a quota.
    fn known_owners(&self) -> BTreeSet<&str> {
        let mut known = BTreeSet::from([ROOT]);
        known.extend(self.principals.keys().map(|user| user.0.as_str()));
        known.extend(self.quotas.keys().map(String::as_str));
        known.extend(self.jobs.keys().map(|job| job.owner.as_str()));
        known
    }
}

fn allowed_owners(document: &Value) -> BTreeSet<String> {
    StoredJob::new(document).allowed().iter().filter_map(|entry| entry.owner().map(String::from)).collect()
}

// Volumes outlive their jobs, so each volume remembers the rights of the jobs that have mounted it. Otherwise a
// teammate could read what a removed privileged job has written, or plant code for its next submission.

impl Ledger {
    /// Records the rights of a job in the volumes that it mounts.
    pub(crate) fn protect_volumes_of_job(&mut self, key: &JobKey) {
        // This spares most submissions the parsing of their document.
        if self.volumes.of_owner(&key.owner).next().is_none() {
            return;
        }
        let Some(record) = self.jobs.get(key).filter(|record| record.summary.is_none()).cloned() else {
            return;
        };
        let Ok(job) = record.job() else { return };
        for Template { container, .. } in job.templates() {
            let rights = rights_inside(container);
            if !rights.is_empty() && container.kept_volumes().any(|name| name != STAY_VOLUME) {
                self.volumes.add_rights(&container.volume_key(key, 0).job, &rights);
            }
        }
    }

    /// Records in the volumes of `holders` the rights of all jobs that mount them.
    pub(crate) fn protect_volumes(&mut self, holders: BTreeSet<&JobKey>) {
        let owners: BTreeSet<&str> = holders.iter().map(|job| job.owner.as_str()).collect();
        let mut linked = Vec::new();
        for owner in owners {
            for (key, record) in self.jobs_of(owner).filter(|(_, record)| record.run.is_none()) {
                let names = links(key, &record.document);
                if holders.iter().any(|holder| holder.owner == owner && names.contains(&holder.name)) {
                    linked.push(key.clone());
                }
            }
        }
        for key in &linked {
            self.protect_volumes_of_job(key);
        }
    }

    /// Checks the rights that the volumes of a job remember. The job need not exist.
    fn authorize_volumes(&self, principal: &Principal, job: &JobKey) -> Result<(), Refusal> {
        self.volumes.of_job(job).try_for_each(|(key, record)| self.authorize_volume(principal, key, record))
    }

    /// Checks the volumes that a container could take over from another service of its stack.
    fn authorize_stack_volumes(
        &self,
        principal: &Principal,
        owner: &str,
        container: &Container,
    ) -> Result<(), Refusal> {
        for name in container.stack_volumes() {
            for (key, record) in self.volumes.of_owner(owner) {
                if record.stack == container.stack && record.copy.names.contains(name) {
                    self.authorize_volume(principal, key, record)?;
                }
            }
        }
        Ok(())
    }

    fn authorize_volume(
        &self,
        principal: &Principal,
        key: &VolumeKey,
        record: &VolumeRecord,
    ) -> Result<(), Refusal> {
        if record.rights.is_empty() {
            return Ok(());
        }
        self.require(principal, &format!("access to the volumes of {key}"), record.rights.iter().cloned())
    }
}

// The rights of tasks with an identity (PROTOCOL task-principal).

impl Ledger {
    /// Returns the task's job if that job currently has an identity.
    pub(crate) fn job_with_identity(&self, principal: &Principal) -> Option<&JobRecord> {
        let task = principal.task()?;
        let record = self.jobs.get(&task.job).filter(|record| record.uid == task.uid)?;
        let has_identity = record.stored().has_identity();
        let is_removed = self.removed_users.contains(&Principal(task.job.owner));
        (has_identity && !is_removed).then_some(&**record)
    }

    /// Returns the rights that the task's job lists, or `None` if the task has no identity or was started
    /// with a different list.
    pub fn listed_rights(&self, principal: &Principal) -> Option<BTreeSet<String>> {
        let listed = identity_in(&self.job_with_identity(principal)?.document)?;
        (fingerprint(&listed) == principal.task()?.rights).then_some(listed)
    }

    /// A task has a right while its job lists it and its owner has it. A limited task has its owner's bands, as a
    /// token does.
    pub(crate) fn task_has_right(&self, principal: &Principal, right: &str) -> bool {
        let Some(listed) = self.listed_rights(principal) else { return false };
        let is_given = match self.is_limited_task(principal) {
            true => right.starts_with(BAND) || (covered(&listed, right) && !reaches_other_owners(right)),
            false => covered(&listed, right),
        };
        is_given && self.has_right(&Principal(principal.owner().into()), right)
    }

    /// The rights of a user, a task or an API token beyond those of the role.
    pub fn granted_rights(&self, principal: &Principal) -> BTreeSet<String> {
        if let Some(token) = self.api_token(principal) {
            return token.rights.iter().filter(|right| self.token_has_right(token, right)).cloned().collect();
        }
        let Some(mut listed) = self.listed_rights(principal) else {
            return self.principals.get(principal).map(|record| record.grants.clone()).unwrap_or_default();
        };
        listed.retain(|right| !right.starts_with(STACK_LIMIT) && self.task_has_right(principal, right));
        listed
    }

    /// Returns a refusal that explains why the principal has no role.
    pub fn unknown_principal(&self, principal: &Principal) -> Refusal {
        if principal.is_api_token() {
            return revoked(principal);
        }
        let who = principal.name();
        if !principal.is_task() {
            let hint = "log in again with a new token: `covey user add NAME` on a member";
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
        let hint = self.task_hint(principal, rights);
        Refusal::denied(format_args!("the task {who} lacks rights that {what} needs: {names}"), &hint)
            .with_cause(|cause| cause.rights = rights.to_vec())
    }

    /// Checks that both the job's owner and its submitter have the rights that its `identity` lists.
    pub(crate) fn authorize_identity(
        &self,
        principal: &Principal,
        owner: &str,
        name: &str,
        listed: &BTreeSet<String>,
    ) -> Result<(), Refusal> {
        self.check_listed_limit(name, listed)?;
        if let Some(bad) = listed.iter().find(|right| !is_right(right) && !right.starts_with(STACK_LIMIT)) {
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

    /// Checks the `identity` of each job that a command submits.
    pub(crate) fn authorize_identities(
        &self,
        principal: &Principal,
        command: &Command,
    ) -> Result<(), Refusal> {
        for (key, document) in command.documents() {
            if let Some(listed) = identity_in(document) {
                self.authorize_identity(principal, &key.owner, &key.name, &listed)?;
            }
        }
        Ok(())
    }

    fn missing_rights(&self, principal: &Principal, rights: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut needed = Vec::new();
        for right in rights {
            match right.starts_with(STACK_LIMIT) {
                true => needed.extend(self.rights_behind_limit(principal)),
                false => needed.push(right),
            }
        }
        needed.retain(|right| !self.has_right(principal, right));
        needed
    }

    /// `stack:NAME` needs no grant. But it gives the owner's bands, which other tasks have only if they list them.
    fn rights_behind_limit(&self, principal: &Principal) -> Vec<String> {
        let owner = Principal(principal.owner().into());
        let bands = Band::ALL.iter().filter(|band| band.is_prod()).map(|band| format!("{BAND}{band}"));
        bands.filter(|right| principal.is_task() && self.has_right(&owner, right)).collect()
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
        let who = principal.name();
        let hint = match principal.is_api_token() {
            true => format!("an admin can create a token with --grant {}", shell_words(rights, " --grant ")),
            false => format!("an admin can grant it: covey user grant {who} {}", shell_words(rights, " ")),
        };
        let names = rights.join(" ");
        Refusal::denied(format_args!("`{who}` lacks rights that {what} needs: {names}"), &hint)
            .with_cause(|cause| cause.rights = rights.to_vec())
    }

    /// Says how a task can get the `rights` that it lacks.
    fn task_hint(&self, task: &Principal, rights: &[String]) -> String {
        let owner = task.owner();
        if task.task().is_none_or(|task| !task.job.name.ends_with(FOLLOWER_SUFFIX)) {
            return format!("its job must list them in `identity`, and `{owner}` must have them");
        }
        let grants = shell_words(rights, " --grant ");
        let pass_on = format!("repeat `covey stack follow` with all its options, and add --grant {grants}");
        let missing = self.missing_rights(&Principal(owner.into()), rights.iter().cloned());
        if missing.is_empty() {
            return pass_on;
        }
        format!(
            "an admin must first run `covey user grant {owner} {}`; then {pass_on}",
            shell_words(&missing, " ")
        )
    }
}

// Removes users, teams, logins and tokens.

impl Ledger {
    /// Revokes the login whose key hash starts with `id`. The last login ends only when the user is removed,
    /// unless it is a browser.
    fn remove_login(&mut self, principal: &Principal, id: &str) -> Result<Answer, Refusal> {
        let who = &principal.0;
        let logins = &mut self.principals.get_mut(principal).ok_or_else(|| no_user(principal))?.logins;
        let mut named = (0..logins.len()).filter(|at| !id.is_empty() && logins[*at].key.starts_with(id));
        match (named.next(), named.next()) {
            (Some(at), None) if logins.len() > 1 || logins[at].browser.is_some() => {
                logins.remove(at);
                self.cancel_own_link(principal);
                Ok(CHANGED)
            }
            (Some(_), None) => {
                let who = excerpt(who);
                let hint = format!("`covey user rm {who}` ends the access of the user");
                Err(Refusal::conflict(format_args!("this is the only login of `{who}`"), &hint))
            }
            (found, _) => {
                let number = if found.is_some() { "several logins begin" } else { "no login begins" };
                let message = format!("{number} with `{}`", excerpt(id).escape_debug());
                Err(Refusal::not_found(message, "`covey user ls` lists them"))
            }
        }
    }

    /// Removes a team, a user or one login of a user.
    pub(crate) fn remove_owner(
        &mut self,
        at: &Context<'_>,
        name: &Principal,
        login: Option<&str>,
    ) -> Result<Answer, Refusal> {
        if login.is_none() && self.teams.contains_key(&name.0) && !self.is_name_of_user(&name.0) {
            return self.remove_team(at, &name.0);
        }
        self.remove_user(name, login)
    }

    /// Revokes a user's access, or only one login. A removed user's record is deleted, but their name stays
    /// reserved while they have jobs.
    pub(crate) fn remove_user(
        &mut self,
        principal: &Principal,
        login: Option<&str>,
    ) -> Result<Answer, Refusal> {
        if let Some(id) = login {
            return self.remove_login(principal, id);
        }
        self.principals.remove(principal).ok_or_else(|| no_user(principal))?;
        self.removed_users.insert(principal.clone());
        self.forget_in_teams(principal);
        self.revoke_api_tokens_of(&principal.0);
        // Otherwise anyone with one of the user's tokens could log in again.
        self.tokens.retain(|_, token| token.name.as_ref() != Some(&principal.0));
        Ok(CHANGED)
    }

    /// Rejects the name of a removed user or a former team while anything refers to it, because a new user would
    /// inherit that.
    pub(crate) fn check_removed(&self, name: &str) -> Result<(), Refusal> {
        if !self.is_former_owner(name) {
            return Ok(());
        }
        if self.has_live_jobs(name) {
            let name = excerpt(name);
            let message =
                format_args!("the user `{name}` was removed, and their jobs still run: the name is taken");
            let hint = format!("`covey ps` lists them; stop them first: covey stop {name}/JOB");
            return Err(Refusal::conflict(message, &hint));
        }
        self.check_nothing_remains(name)?;
        if self.teams.contains_key(name) && self.has_teammates(name) {
            let name = excerpt(name);
            let message = format!("the team `{name}` still has members: the name is taken");
            return Err(Refusal::conflict(
                message,
                &format!("choose another name, or first: covey user rm {name}"),
            ));
        }
        Ok(())
    }

    fn check_nothing_remains(&self, name: &str) -> Result<(), Refusal> {
        if let Some(remains) = self.remains(name) {
            let name = excerpt(name);
            let (what, command) = match remains {
                Remains::Job(job) => ("ended jobs", format!("covey rm {job}")),
                Remains::Quota(band) => ("a quota", format!("covey user quota rm {name} {band}")),
                Remains::Secret(key) => ("secrets", format!("covey secret rm {key}")),
                Remains::Volume(key) => ("volumes", format!("covey volume rm {key}")),
                Remains::AllowedBy(job) => {
                    ("access to another job", format!("remove it from `allow` in {job}"))
                }
                Remains::Receiver(receiver) => {
                    ("an alert receiver", format!("remove it from `owners` of the receiver {receiver}"))
                }
            };
            let message = format_args!("the former owner `{name}` still has {what}: the name is taken");
            return Err(Refusal::conflict(message, &format!("choose another name, or first: {command}")));
        }
        Ok(())
    }

    pub(crate) fn remove_token(&mut self, hash: &str) -> Result<Answer, Refusal> {
        match self.tokens.remove(hash) {
            Some(_) => Ok(CHANGED),
            None if !self.nodes_of_token(hash).is_empty() => Ok(UNCHANGED),
            None => Err(Refusal::not_found(
                "there is no such token",
                "give the token's ID from `covey cell token ls`, not its name; expired tokens are deleted",
            )),
        }
    }

    /// Returns the members that joined with a token, even if it has since expired or been removed.
    pub fn nodes_of_token(&self, hash: &str) -> Vec<NodeId> {
        let has_used = |node: &NodeId| {
            self.tokens.get(hash).is_some_and(|token| token.used_by.contains(&node.to_string()))
        };
        let members = self
            .roster
            .iter()
            .filter(|(node, member)| member.token.as_deref() == Some(hash) || has_used(node));
        members.map(|(node, _)| *node).collect()
    }

    /// Returns something that an owner without running jobs still has.
    fn remains(&self, owner: &str) -> Option<Remains> {
        let job = self.jobs_of(owner).next().map(|(job, _)| Remains::Job(job.clone()));
        let band = self.quotas.get(owner).and_then(|bands| bands.keys().next());
        let secret = self.secrets.of(owner).next().map(|(key, _)| Remains::Secret(key));
        let volume = self.volumes.of_owner(owner).next().map(|(key, _)| Remains::Volume(key.clone()));
        let allowed = self.job_that_allows(owner).cloned().map(Remains::AllowedBy);
        let mut receivers = self.settings.alerts.receivers.iter();
        let receiver = receivers
            .find(|(_, receiver)| receiver.owners.iter().any(|listed| listed == owner))
            .map(|(name, _)| Remains::Receiver(name.clone()));
        job.or(band.copied().map(Remains::Quota)).or(secret).or(volume).or(allowed).or(receiver)
    }
}

fn no_user(principal: &Principal) -> Refusal {
    let message = format!("this cell has no user `{}`", excerpt(&principal.0).escape_debug());
    Refusal::not_found(message, "`covey user ls` lists them")
}

/// Something of a former owner that keeps their name from being reused.
enum Remains {
    Job(JobKey),
    Quota(Band),
    Secret(JobKey),
    Volume(VolumeKey),
    AllowedBy(JobKey),
    Receiver(String),
}
