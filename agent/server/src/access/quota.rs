//! `covey user quota`.

use std::collections::{BTreeMap, BTreeSet};

use agent_member::journal::of_cell;
use api::{
    calls,
    documents::cell::{Bounds, Quota, QuotaChange},
};
use host::clock;
use ledger::{Command, Ledger, NewQuota, access::grants};
use model::{
    ceilings::{CeilingName, Ceilings},
    error::Refusal,
    ids::Principal,
    job::Band,
};
use serde_json::json;

use crate::request::{change::ChangeHandler, connection::Decided, context::Context, forward::ForwardError};

/// Lists all quotas with their current usage.
pub(crate) fn list(ledger: &Ledger) -> Vec<Quota> {
    let of_owner = |(owner, bands): (&String, &BTreeMap<Band, ledger::Quota>)| {
        let used = ledger.demand(owner);
        let quota = |(band, quota): (&Band, &ledger::Quota)| Quota {
            owner: owner.clone(),
            band: (*band).into(),
            limits: quota.limits.clone(),
            used: used.get(band).cloned().unwrap_or_default(),
            until: quota.until_ms.map(clock::rfc3339),
            forced: quota.forced,
        };
        bands.iter().map(quota).collect::<Vec<_>>()
    };
    ledger.quotas.iter().flat_map(of_owner).collect()
}

/// Lists the bounds of every owner who has jobs or custom bounds.
pub(crate) fn all_bounds(ledger: &Ledger) -> Vec<Bounds> {
    let owners: BTreeSet<&String> = ledger
        .jobs
        .keys()
        .map(|job| &job.owner)
        .chain(ledger.bounds.keys())
        .chain(ledger.ceilings.keys())
        .collect();
    owners.into_iter().map(|owner| bounds(ledger, owner)).collect()
}

fn bounds(ledger: &Ledger, owner: &str) -> Bounds {
    let of_tokens = || Some(for_tokens(*ledger.ceilings.get(owner)?)).filter(|it| !model::is_default(it));
    Bounds {
        owner: owner.into(),
        limits: ledger.bounds_of(owner),
        used: ledger.share_of(owner),
        ceilings: ledger.ceilings_of(owner).or_else(of_tokens),
    }
}

/// Returns the ceilings that also apply to an admin's API tokens.
fn for_tokens(ceilings: Ceilings) -> Ceilings {
    ceilings.without(CeilingName::NodeDisk).without(CeilingName::Backups)
}

impl ChangeHandler for calls::SetBounds {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let owner = self.owner.as_str();
        check_owner(&cx.ledger(), owner)?;
        let ceilings = self.bounds.ceilings;
        if for_tokens(ceilings) != ceilings && cx.ledger().ceilings_of(owner).is_none() {
            let message =
                format!("`{owner}` is an admin, and admins have no quotas for disk space or backups");
            return Err(Refusal::invalid(message).into());
        }
        cx.propose(Command::SetBounds { owner: owner.into(), bounds: self.bounds }).await?;
        Ok(bounds(&cx.ledger(), owner))
    }
}

/// Returns whether `name` is a team: it is not a user, but it owns jobs or some user may submit jobs for it.
pub(crate) fn is_team(ledger: &Ledger, name: &str) -> bool {
    let right = format!("{}{name}", grants::JOBS);
    ledger.role(&Principal(name.into())).is_none()
        && (ledger.jobs_of(name).next().is_some()
            || ledger.principals.values().any(|user| user.grants.contains(&right)))
}

/// Rejects an owner name that the cell does not know. Otherwise a typo would silently leave the intended
/// owner without limits.
pub(super) fn check_owner(ledger: &Ledger, owner: &str) -> Result<(), Refusal> {
    let team = format!("{}{owner}", grants::JOBS);
    let is_known = ledger.role(&Principal(owner.into())).is_some()
        || is_team(ledger, owner)
        || ledger.quotas.contains_key(owner)
        || ledger.bounds.contains_key(owner)
        || ledger.ceilings.contains_key(owner)
        || ledger.tokens.values().any(|token| token.name.as_deref() == Some(owner));
    if is_known {
        return Ok(());
    }
    let hint =
        format!("create a user with `covey user add {owner}`, or a team with `covey user grant USER {team}`");
    Err(Refusal::not_found(format_args!("this cell has no user or team `{owner}`"), &hint))
}

impl ChangeHandler for calls::SetQuota {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::SetQuota { owner, band, limits, until_ms, force } = self.clone();
        check_owner(&cx.ledger(), &owner)?;
        let seen = cx.placer.read(|core| core.view().map(|(_, view)| view.capacity())).await;
        let Some(capacity) = seen.flatten() else {
            return Err(ForwardError::NotReady("no active placer knows the cell's capacity".into()));
        };
        let text = format!("{} set the {band} quota of {owner} to {}", cx.by(), json!(limits));
        let quota = NewQuota { limits, until_ms, force, capacity };
        let command = Command::SetQuota { owner: owner.clone(), band, quota };
        let changed = cx.commit(command, of_cell("quota_set", text)).await?;
        Ok(QuotaChange { owner, band: band.into(), changed })
    }
}

impl ChangeHandler for calls::RemoveQuota {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let calls::RemoveQuota { owner, band } = self.clone();
        let (_, changed) = cx.propose(Command::RemoveQuota { owner: owner.clone(), band }).await?;
        cx.record(of_cell("quota_set", format!("{} removed the {band} quota of {owner}", cx.by())));
        Ok(QuotaChange { owner, band: band.into(), changed })
    }
}
