//! Teams, which are the owners that are not users.
//!
//! A team gets its id with its first job, and keeps it until an admin removes the team or gives its name to a user.
//! Having no jobs or no members does not end a team, because that would cut it off from its backups.

use std::{collections::BTreeSet, sync::Arc};

use model::error::Refusal;
use model::ids::Principal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{grants::JOBS, owner_ids::new_owner_id};
use crate::{Answer, Ledger, answer::CHANGED, context::Context, wording::excerpt};

/// Maximum number of teams in a cell.
const MAX_TEAMS: usize = 10_000;

/// An owner that is not a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Team {
    /// The id with which the team's backups are tagged, or `None` if the team comes from a snapshot without ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The users who have left the team at some time. They can rejoin it even if it has no jobs and no members.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub former_members: BTreeSet<Principal>,
}

impl Ledger {
    /// Whether this is the name of root, of a user or of a removed user.
    fn is_or_was_user(&self, name: &str) -> bool {
        let principal = Principal(name.into());
        self.role(&principal).is_some() || self.removed_users.contains(&principal)
    }

    fn is_new_team(&self, owner: &str) -> bool {
        !self.teams.contains_key(owner) && !self.is_or_was_user(owner)
    }

    /// Whether any user has the right to change the jobs of `owner`.
    pub(super) fn has_teammates(&self, owner: &str) -> bool {
        let right = format!("{JOBS}{owner}");
        self.principals.values().any(|user| user.grants.contains(&right))
    }

    /// Returns the owners that `rights` name and that have neither jobs nor members.
    pub fn idle_owners<'a>(&self, rights: &'a BTreeSet<String>) -> Vec<&'a str> {
        let mut owners: Vec<&str> = rights.iter().filter_map(|right| right.strip_prefix(JOBS)).collect();
        owners.retain(|owner| self.jobs_of(owner).next().is_none() && !self.has_teammates(owner));
        owners
    }

    pub(crate) fn check_room_for_team(&self, owner: &str) -> Result<(), Refusal> {
        if self.teams.len() >= MAX_TEAMS && self.is_new_team(owner) {
            let message = format!("a cell can have at most {MAX_TEAMS} teams");
            return Err(Refusal::conflict(message, "remove an unused team: covey user rm TEAM"));
        }
        Ok(())
    }

    /// Gives the owner of an accepted job an id, if the owner is a new team.
    pub(crate) fn enroll_team(&mut self, at: &Context<'_>, owner: &str) {
        if self.is_new_team(owner) {
            // One entry can adopt the jobs of several teams, so the id includes the name.
            let id = Some(format!("{}-{owner}", new_owner_id(at)));
            Arc::make_mut(&mut self.teams).insert(owner.into(), Team { id, ..Team::default() });
        }
    }

    /// Restores a team, unless this cell has removed it or given its name to somebody else.
    pub(crate) fn restore_team(&mut self, name: &str, saved: &Team) {
        if self.is_or_was_user(name) || self.reissued_names.contains_key(name) {
            return;
        }
        let team = Arc::make_mut(&mut self.teams).entry(name.into()).or_default();
        if saved.id.is_some() {
            team.id.clone_from(&saved.id);
        }
        team.former_members.extend(saved.former_members.iter().cloned());
    }

    /// Changes a user's rights, without handing them the data of an owner whose name the admin may have forgotten.
    pub(crate) fn change_rights(
        &mut self,
        at: &Context<'_>,
        principal: &Principal,
        give: &BTreeSet<String>,
        take: &BTreeSet<String>,
    ) -> Result<Answer, Refusal> {
        let mut reused_names = Vec::new();
        for name in self.idle_owners(give) {
            if self.removed_users.contains(&Principal(name.into())) {
                self.check_removed(name)?;
                reused_names.push(name);
            } else if self.is_former_owner(name)
                && self.teams.get(name).is_some_and(|team| !team.former_members.contains(principal))
            {
                let name = excerpt(name);
                let message = format!(
                    "the team `{name}` has no jobs and no members, and a new member would get its data"
                );
                let hint = format!(
                    "to start a new team, first: covey user rm {name}; to continue this one: covey run FILE --owner {name}"
                );
                return Err(Refusal::conflict(message, &hint));
            }
        }
        let before = self.principals.get(principal).map(|user| user.grants.clone()).unwrap_or_default();
        let answer = self.grant(principal, give, take)?;
        for name in reused_names {
            self.reissue_name(at, name);
            // Reissuing a name revokes every membership, including the new one.
            if let Some(user) = self.principals.get_mut(principal) {
                user.grants.insert(format!("{JOBS}{name}"));
            }
        }
        for right in take.difference(give) {
            if before.contains(right)
                && let Some(name) = right.strip_prefix(JOBS)
                && let Some(team) = Arc::make_mut(&mut self.teams).get_mut(name)
            {
                team.former_members.insert(principal.clone());
            }
        }
        Ok(answer)
    }

    /// Ends a team that owns nothing any more. The next owner of its name gets another id.
    pub(super) fn remove_team(&mut self, at: &Context<'_>, name: &str) -> Result<Answer, Refusal> {
        if self.has_live_jobs(name) {
            let name = excerpt(name);
            let message = format!("cannot remove the team `{name}`: it has running jobs");
            return Err(Refusal::conflict(message, &format!("stop them first: covey stop {name}/JOB")));
        }
        self.check_nothing_remains(name)?;
        self.reissue_name(at, name);
        Ok(CHANGED)
    }

    /// Deletes a name from the teams, both as a team and as a former member.
    pub(super) fn forget_in_teams(&mut self, name: &Principal) {
        let teams = Arc::make_mut(&mut self.teams);
        teams.remove(&name.0);
        for team in teams.values_mut() {
            team.former_members.remove(name);
        }
    }
}
