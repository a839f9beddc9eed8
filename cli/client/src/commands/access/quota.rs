//! `covey user quota`.

use api::{
    calls,
    documents::{Single, cell::Quotas},
    quota::QuotaName,
};
use ledger::NewBounds;
use model::job::{Band, quantity::parse_bytes};
use serde_json::json;

use crate::{
    args::{
        access::{Quota, RemovedQuota, SetQuota},
        nodes::node_values::Capacity,
    },
    failure::Failure,
    output::{self, joined},
    session::Session,
};

pub(crate) async fn quota(verb: Quota, session: &Session) -> Result<(), Failure> {
    match verb {
        Quota::Ls { owner: None } => session.show(calls::ListQuotas {}, output::quotas).await,
        Quota::Ls { owner: Some(owner) } => list_of_owner(&owner, session).await,
        Quota::Set(args) => set(args, session).await,
        Quota::Rm { owner, quota: RemovedQuota::Band(band) } => {
            session.show(calls::RemoveQuota { owner, band }, output::quota_removed).await
        }
        Quota::Rm { owner, quota: RemovedQuota::Named(name) } => {
            session.show(calls::SetBounds { owner, bounds: name.reset() }, output::custom_quotas).await
        }
    }
}

/// Describes the verb's action for error messages.
pub(crate) fn describe(verb: &Quota) -> String {
    match verb {
        Quota::Set(new) => format!("set the quota of {}", new.owner),
        Quota::Rm { owner, .. } => format!("remove the quota of {owner}"),
        Quota::Ls { .. } => "show quotas".into(),
    }
}

async fn list_of_owner(owner: &str, session: &Session) -> Result<(), Failure> {
    let on_nodes = session.read(calls::ListLimits { owner: Some(owner.to_owned()) }).await?;
    let mut all = session.read(calls::ListQuotas {}).await?;
    all.document.items.retain(|quota| quota.owner == owner);
    all.document.bounds.retain(|bounds| bounds.owner == owner);
    all.coverage.missing = on_nodes.coverage.missing;
    let measured = on_nodes.items;
    let mut document = json!(all);
    document["on_nodes"] = json!(measured);
    session.out.print(&document, |all: &Single<Quotas>| output::quotas_of_owner(owner, all, &measured))
}

async fn set(args: SetQuota, session: &Session) -> Result<(), Failure> {
    let SetQuota { owner, words, until: until_ms, force } = args;
    let Some((band, amounts)) = words.split_first().filter(|(first, _)| !first.contains('=')) else {
        if until_ms.is_some() || force {
            return Err(Failure::Arguments("--until and --force need a band".into()));
        }
        let bounds = parse_named_quotas(&words)?;
        return session.show(calls::SetBounds { owner, bounds }, output::custom_quotas).await;
    };
    let band = band.parse::<Band>().map_err(|why| Failure::Arguments(why.to_string()))?;
    let Capacity(limits) = amounts.join(",").parse().map_err(Failure::Arguments)?;
    // The cell would take `jobs` for a resource of nodes, and the quota would limit nothing.
    if let Some(name) = amounts.iter().find_map(|word| QuotaName::find(word.split_once('=')?.0)) {
        return Err(Failure::Arguments(format!("`{name}` applies in all bands, so set it without a band")));
    }
    let call = calls::SetQuota { owner, band, limits: limits.clone(), until_ms, force };
    session.show(call, |quota| output::quota_changed(quota, &limits)).await
}

/// Parses words such as `jobs=5000` and `node-disk=200GiB`.
fn parse_named_quotas(words: &[String]) -> Result<NewBounds, Failure> {
    let mut change = NewBounds::default();
    for word in words {
        let (name, amount) = word.split_once('=').unwrap_or((word.as_str(), ""));
        let Some(name) = QuotaName::find(name) else {
            let names = joined(QuotaName::ALL.iter().map(ToString::to_string), ", ");
            return Err(Failure::Arguments(format!(
                "`{name}` is not one of the quotas {names}; a resource needs a band before it, such as production"
            )));
        };
        let limit = if name.is_size() {
            parse_bytes(amount).map_err(|why| Failure::Arguments(format!("`{word}`: {why}")))?
        } else {
            amount.parse::<u64>().map_err(|_| Failure::Arguments(format!("`{word}` needs a whole number")))?
        };
        name.set(&mut change, limit);
    }
    Ok(change)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn each_name_sets_its_own_limit_and_resources_need_a_band() {
        let change = parse_named_quotas(&["jobs=7".into(), "node-disk=1KiB".into()]).unwrap();
        assert_eq!((change.jobs, change.tasks, change.ceilings.node.disk_bytes), (Some(7), None, Some(1024)));
        for wrong in ["cpu=1", "jobs=1GiB", "backups"] {
            assert!(parse_named_quotas(&[wrong.into()]).is_err(), "{wrong}");
        }
    }
}
