//! Removes users, teams, logins and tokens.

use model::{
    error::Refusal,
    ids::{JobKey, NodeId, Principal},
    job::Band,
    volume::VolumeKey,
};
use serde::{Deserialize, Serialize};

use crate::{
    Answer, Ledger, Rejection,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    wording::excerpt,
};

impl Ledger {
    /// Revokes the login whose key hash starts with `id`. The last login ends only when the user is removed.
    fn remove_login(&mut self, principal: &Principal, id: &str) -> Result<Answer, Rejection> {
        let who = &principal.0;
        let logins = &mut self.principals.get_mut(principal).ok_or_else(|| no_user(principal))?.logins;
        let mut named = (0..logins.len()).filter(|at| !id.is_empty() && logins[*at].key.starts_with(id));
        match (named.next(), named.next()) {
            (Some(at), None) if logins.len() > 1 => {
                logins.remove(at);
                Ok(CHANGED)
            }
            (Some(_), None) => Err(RemovalReason::OnlyLogin { who: excerpt(who) }.into()),
            (found, _) => {
                Err(RemovalReason::NoSingleLogin { id: excerpt(id), is_ambiguous: found.is_some() }.into())
            }
        }
    }

    /// Removes a team, a user or one login of a user.
    pub(crate) fn remove_owner(
        &mut self,
        at: &Context<'_>,
        name: &Principal,
        login: Option<&str>,
    ) -> Result<Answer, Rejection> {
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
    ) -> Result<Answer, Rejection> {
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
    pub(crate) fn check_removed(&self, name: &str) -> Result<(), Rejection> {
        if !self.is_former_owner(name) {
            return Ok(());
        }
        if self.has_live_jobs(name) {
            return Err(RemovalReason::JobsStillRun { name: excerpt(name) }.into());
        }
        self.check_nothing_remains(name)?;
        if self.teams.contains_key(name) && self.has_teammates(name) {
            return Err(RemovalReason::TeamHasMembers { name: excerpt(name) }.into());
        }
        Ok(())
    }

    pub(super) fn check_nothing_remains(&self, name: &str) -> Result<(), Rejection> {
        if let Some(remains) = self.remains(name) {
            return Err(RemovalReason::NameTaken { name: excerpt(name), remains }.into());
        }
        Ok(())
    }

    pub(crate) fn remove_token(&mut self, hash: &str) -> Result<Answer, Rejection> {
        match self.tokens.remove(hash) {
            Some(_) => Ok(CHANGED),
            None if !self.nodes_of_token(hash).is_empty() => Ok(UNCHANGED),
            None => Err(RemovalReason::NoToken.into()),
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

fn no_user(principal: &Principal) -> Rejection {
    RemovalReason::NoUser { name: excerpt(&principal.0) }.into()
}

/// Something of a former owner that keeps their name from being reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Remains {
    Job(JobKey),
    Quota(Band),
    Secret(JobKey),
    Volume(VolumeKey),
    AllowedBy(JobKey),
    Receiver(String),
}

/// Why the ledger rejects the removal of an owner, a login or a token, or the name of a new owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RemovalReason {
    OnlyLogin { who: String },
    NoSingleLogin { id: String, is_ambiguous: bool },
    JobsStillRun { name: String },
    NameTaken { name: String, remains: Remains },
    NoToken,
    NoUser { name: String },
    IdleTeam { name: String },
    TeamHasJobs { name: String },
    TeamHasMembers { name: String },
    TooManyTeams { limit: usize },
}

impl RemovalReason {
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::OnlyLogin { who } => {
                let hint = format!("`covey user rm {who}` ends the access of the user");
                Refusal::conflict(format_args!("this is the only login of `{who}`"), &hint)
            }
            Self::NoSingleLogin { id, is_ambiguous } => {
                let number = if *is_ambiguous { "several logins begin" } else { "no login begins" };

                let message = format_args!("{number} with `{}`", id.escape_debug());
                Refusal::not_found(message, "`covey user ls` lists them")
            }
            Self::JobsStillRun { name } => {
                let message = format_args!(
                    "the user `{name}` was removed, and their jobs still run: the name is taken"
                );
                let hint = format!("`covey ps` lists them; stop them first: covey stop {name}/JOB");
                Refusal::conflict(message, &hint)
            }
            Self::NameTaken { name, remains } => {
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
                Refusal::conflict(message, &format!("choose another name, or first: {command}"))
            }
            Self::IdleTeam { name } => {
                let message = format!(
                    "the team `{name}` has no jobs and no members, and a new member would get its data"
                );
                let hint = format!(
                    "to start a new team, first: covey user rm {name}; to continue this one: covey run FILE --owner {name}"
                );
                Refusal::conflict(message, &hint)
            }
            Self::TeamHasJobs { name } => {
                let message = format!("cannot remove the team `{name}`: it has running jobs");
                Refusal::conflict(message, &format!("stop them first: covey stop {name}/JOB"))
            }
            Self::TeamHasMembers { name } => {
                let message = format!("the team `{name}` still has members: the name is taken");
                Refusal::conflict(message, &format!("choose another name, or first: covey user rm {name}"))
            }
            Self::TooManyTeams { limit } => {
                let message = format!("a cell can have at most {limit} teams");
                Refusal::conflict(message, "remove an unused team: covey user rm TEAM")
            }
            Self::NoToken => Refusal::not_found(
                "there is no such token",
                "give the token's ID from `covey cell token ls`, not its name; expired tokens are deleted",
            ),
            Self::NoUser { name } => {
                let message = format_args!("this cell has no user `{}`", name.escape_debug());
                Refusal::not_found(message, "`covey user ls` lists them")
            }
        }
    }
}
