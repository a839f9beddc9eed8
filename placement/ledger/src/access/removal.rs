//! Removes users, teams, logins and tokens.

use model::{
    error::Refusal,
    ids::{JobKey, NodeId, Principal},
    job::Band,
    volume::VolumeKey,
};

use crate::{
    Answer, Ledger,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    wording::excerpt,
};

impl Ledger {
    /// Revokes the login whose key hash starts with `id`. The last login ends only when the user is removed.
    fn remove_login(&mut self, principal: &Principal, id: &str) -> Result<Answer, Refusal> {
        let who = &principal.0;
        let logins = &mut self.principals.get_mut(principal).ok_or_else(|| no_user(principal))?.logins;
        let mut named = (0..logins.len()).filter(|at| !id.is_empty() && logins[*at].key.starts_with(id));
        match (named.next(), named.next()) {
            (Some(at), None) if logins.len() > 1 => {
                logins.remove(at);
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

    pub(super) fn check_nothing_remains(&self, name: &str) -> Result<(), Refusal> {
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
