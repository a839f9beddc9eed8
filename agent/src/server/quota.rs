//! `covey quota`, `covey user` and `covey token ls|rm`.

use std::collections::{BTreeMap, BTreeSet};

use agent_member::journal::of_cell;
use api::documents::cell::{Bounds, KnownToken, Quota, QuotaChange, Removed};
use host::clock;
use ledger::{Command, Ledger, NewBounds, NewQuota, Role, access::grants};
use model::{error::Refusal, ids::Principal, job::Band, resources::Resources};
use serde_json::json;

use super::{Context, Decided, Services, forward::ForwardError, invalid};

/// Lists all quotas with their current usage.
pub(super) fn list(ledger: &Ledger) -> Vec<Quota> {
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
pub(super) fn all_bounds(ledger: &Ledger) -> Vec<Bounds> {
    let owners: BTreeSet<&String> =
        ledger.jobs.keys().map(|job| &job.owner).chain(ledger.bounds.keys()).collect();
    owners.into_iter().map(|owner| bounds(ledger, owner)).collect()
}

fn bounds(ledger: &Ledger, owner: &str) -> Bounds {
    Bounds { owner: owner.into(), limits: ledger.bounds_of(owner), used: ledger.share_of(owner) }
}

pub(super) async fn set_bounds(cx: &Context<'_>, owner: &str, new: NewBounds) -> Decided<Bounds> {
    check_owner(&cx.ledger(), owner)?;
    cx.propose(Command::SetBounds { owner: owner.into(), bounds: new }).await?;
    Ok(bounds(&cx.ledger(), owner))
}

/// Returns whether `name` is a team: it is not a user, but it owns jobs or some user may submit jobs for it.
pub(super) fn is_team(ledger: &Ledger, name: &str) -> bool {
    let right = format!("{}{name}", grants::JOBS);
    ledger.role(&Principal(name.into())).is_none()
        && (ledger.jobs_of(name).next().is_some()
            || ledger.principals.values().any(|user| user.grants.contains(&right)))
}

/// Rejects an owner name that the cell does not know. Otherwise a typo would silently leave the intended
/// owner without limits.
fn check_owner(ledger: &Ledger, owner: &str) -> Result<(), Refusal> {
    let team = format!("{}{owner}", grants::JOBS);
    let is_known = ledger.role(&Principal(owner.into())).is_some()
        || is_team(ledger, owner)
        || ledger.quotas.contains_key(owner)
        || ledger.bounds.contains_key(owner)
        || ledger.tokens.values().any(|token| token.name.as_deref() == Some(owner));
    if is_known {
        return Ok(());
    }
    let hint = format!(
        "create a user with `covey token --role user --name {owner}`, or a team with `covey grant USER {team}`"
    );
    Err(Refusal::not_found(format_args!("this cell knows no user or team `{owner}`"), &hint))
}

/// Rejects the name of a removed user whose volumes still exist, since volumes outlive their jobs. The ledger
/// does the other checks.
pub(super) async fn check_volumes(services: &Services, name: &str) -> Result<(), Refusal> {
    if !services.cell.state().removed_users.contains(&Principal(name.into())) {
        return Ok(());
    }
    let nodes = services.placer.read(|core| core.nodes()).await.unwrap_or_default();
    let mut jobs = nodes.iter().filter_map(|node| node.info.as_ref()).flat_map(|info| info.volumes.keys());
    let Some(job) = jobs.find(|job| job.split('/').next() == Some(name)) else { return Ok(()) };
    let message = format!("the user `{name}` was removed, and still has volumes: the name is taken");
    let hint = format!("choose another name, or first: covey volume rm {job}/INDEX");
    Err(Refusal::conflict(message, &hint))
}

/// Returns the hashes of the stored tokens and of the tokens that members joined with.
fn token_hashes(ledger: &Ledger) -> BTreeSet<&String> {
    ledger.tokens.keys().chain(ledger.roster.values().filter_map(|member| member.token.as_ref())).collect()
}

/// Lists usable tokens, used tokens that have not expired yet, and tokens that current members joined with.
pub(super) fn tokens(ledger: &Ledger) -> Vec<KnownToken> {
    let known = |hash: &String| {
        let members = ledger.nodes_of_token(hash).into_iter().filter_map(|node| ledger.roster.get(&node));
        let id = short_hash(hash);
        let mut nodes = members.map(|member| member.name.clone()).collect::<Vec<_>>();
        nodes.sort();
        let Some(token) = ledger.tokens.get(hash) else {
            let role = Role::Node.into();
            let used = nodes.len();
            return KnownToken { id, role, used, nodes, ..KnownToken::default() };
        };
        KnownToken {
            id,
            role: match token.is_for_metrics {
                true => api::documents::OpenEnum::Unknown(api::documents::cell::METRICS_ROLE.into()),
                false => token.role.into(),
            },
            name: token.name.clone(),
            uses: token.uses,
            used: token.used_by.len(),
            expires: clock::rfc3339(token.expires_ms),
            by: token.by.as_ref().map(|by| by.0.clone()),
            nodes,
        }
    };
    token_hashes(ledger).into_iter().map(known).collect()
}

/// Shortens a hash to a prefix that is long enough to identify a token or login.
pub(super) fn short_hash(hash: &str) -> String {
    hash.chars().take(12).collect()
}

pub(super) async fn set(
    cx: &Context<'_>,
    owner: &str,
    band: Band,
    limits: Resources,
    until_ms: Option<u64>,
    force: bool,
) -> Decided<QuotaChange> {
    check_owner(&cx.ledger(), owner)?;
    let seen = cx.services.placer.read(|core| core.view().map(|(_, view)| view.capacity())).await;
    let Some(capacity) = seen.flatten() else {
        return Err(ForwardError::Broken("no active placer knows the cell's capacity".into()));
    };
    let text = format!("{} set the {band} quota of {owner} to {}", cx.by(), json!(limits));
    let quota = NewQuota { limits, until_ms, force, capacity };
    let command = Command::SetQuota { owner: owner.into(), band, quota };
    let changed = cx.commit(command, of_cell("quota_set", text)).await?;
    Ok(QuotaChange { owner: owner.into(), band: band.into(), changed })
}

pub(super) async fn remove(cx: &Context<'_>, owner: &str, band: Band) -> Decided<QuotaChange> {
    let (_, changed) = cx.propose(Command::RemoveQuota { owner: owner.into(), band }).await?;
    cx.record(of_cell("quota_set", format!("{} removed the {band} quota of {owner}", cx.by())));
    Ok(QuotaChange { owner: owner.into(), band: band.into(), changed })
}

/// Revokes a user's access, or just one of their logins.
pub(super) async fn remove_user(
    cx: &Context<'_>,
    whom: &Principal,
    login: Option<String>,
) -> Decided<Removed> {
    if *whom == cx.stamp.principal && login.is_none() {
        let message = format!("`{}` cannot remove their own account", whom.0);
        let hint =
            "another admin can remove a user, and so can root on any node, which always stays an admin";
        return Err(Refusal::conflict(message, hint).into());
    }
    let what = login.as_ref().map_or("the user".to_string(), |login| format!("the login {login} of"));
    let command = Command::RemoveUser { principal: whom.clone(), login };
    let (_, changed) = cx.propose(command).await?;
    cx.record(of_cell("user_removed", format!("{} removed {what} {}", cx.by(), whom.0)));
    Ok(Removed { name: whom.0.clone(), changed, nodes: Vec::new() })
}

/// Revokes the token whose hash starts with `id`.
pub(super) async fn remove_token(cx: &Context<'_>, id: &str) -> Decided<Removed> {
    let ledger = cx.ledger();
    let mut named = token_hashes(&ledger).into_iter().filter(|hash| !id.is_empty() && hash.starts_with(id));
    let hash = match (named.next(), named.next()) {
        (Some(_), Some(_)) => return Err(invalid(format!("several tokens begin with {id}")).into()),
        (Some(hash), None) => hash.clone(),
        // Let the ledger report that no such token exists.
        (None, _) => id.to_string(),
    };
    let (_, changed) = cx.propose(Command::RemoveToken { hash: hash.clone() }).await?;
    let name = short_hash(&hash);
    cx.record(of_cell("token_removed", format!("{} removed the token {name}", cx.by())));
    // Also consult the ledger from before the removal. It knows the nodes that joined before member records
    // included their token.
    let nodes: BTreeSet<_> = [ledger.nodes_of_token(&hash), cx.ledger().nodes_of_token(&hash)]
        .into_iter()
        .flatten()
        .map(|node| (Some(node) == cx.stamp.node, cx.cell.name(node)))
        .collect();
    Ok(Removed { name, changed, nodes: nodes.into_iter().map(|(_, name)| name).collect() })
}
