//! The end of users, logins and tokens.

use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};

use super::{
    Answer, Ledger, Refusal,
    apply::{CHANGED, UNCHANGED},
};
use crate::ids::{NodeId, Principal};

impl Ledger {
    /// Ends a login, which is named by the beginning of its key's hash. Not the last one: without any, all keys would be accepted.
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
                let hint = format!("`covey user rm {who}` ends the access of the user");
                Err(Refusal::conflict(format_args!("this is the only login of `{who}`"), &hint))
            }
            (found, _) => {
                let number = if found.is_some() { "several logins begin" } else { "no login begins" };
                let message = format_args!("{number} with `{}`", id.escape_debug());
                Err(Refusal::not_found(message, "`covey user ls` lists them"))
            }
        }
    }

    /// Ends a user's access, or only one login. The record of the jobs' owner goes, too: its name stays taken as long as there are
    /// jobs.
    pub(super) fn remove_user(
        &mut self,
        principal: &Principal,
        login: Option<&str>,
    ) -> Result<Answer, Refusal> {
        if let Some(id) = login {
            return self.remove_login(principal, id);
        }
        self.principals.remove(principal).ok_or_else(|| no_user(principal))?;
        self.removed_users.insert(principal.clone());
        // Else whoever has one could log in again.
        self.tokens.retain(|_, token| token.name.as_ref() != Some(&principal.0));
        Ok(CHANGED)
    }

    /// Whoever gets the name of a removed user would get his jobs.
    pub(super) fn check_removed(&self, name: &str) -> Result<(), Refusal> {
        if !self.removed_users.contains(&Principal(name.into())) {
            return Ok(());
        }
        if self.has_live_jobs(name) {
            let message =
                format_args!("the user `{name}` was removed, and his jobs still run: the name is taken");
            let hint = format!("`covey jobs` lists them; stop them first: covey stop {name}/JOB");
            return Err(Refusal::conflict(message, &hint));
        }
        if let Some((what, command)) = self.remains(name) {
            let message =
                format_args!("the user `{name}` was removed, and still has {what}: the name is taken");
            return Err(Refusal::conflict(message, &format!("choose another name, or first: {command}")));
        }
        Ok(())
    }

    pub(super) fn remove_token(&mut self, hash: &str) -> Result<Answer, Refusal> {
        match self.tokens.remove(hash) {
            Some(_) => Ok(CHANGED),
            None if !self.nodes_of_token(hash).is_empty() => Ok(UNCHANGED),
            None => Err(Refusal::not_found(
                "there is no such token",
                "`covey token ls` lists all; expired ones are deleted",
            )),
        }
    }

    /// The members that joined with a token, also after it has expired or was removed.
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

    /// What is left of an owner without running jobs, and the command that removes it.
    fn remains(&self, owner: &str) -> Option<(&'static str, String)> {
        let job = self.jobs_of(owner).next().map(|(job, _)| ("ended jobs", format!("covey rm {job}")));
        let band = self.quotas.get(owner).and_then(|bands| bands.keys().next());
        let secret =
            self.secrets.of(owner).next().map(|(key, _)| ("secrets", format!("covey secret rm {key}")));
        let volume =
            self.volumes.of_owner(owner).next().map(|(key, _)| ("volumes", format!("covey volume rm {key}")));
        job.or(band.map(|band| ("a quota", format!("covey quota rm {owner} {band}")))).or(secret).or(volume)
    }
}

fn no_user(principal: &Principal) -> Refusal {
    let message = format_args!("this cell knows no user `{}`", principal.0.escape_debug());
    Refusal::not_found(message, "`covey user ls` lists all")
}
