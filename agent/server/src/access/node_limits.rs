//! `covey user quota ls`. A default limit depends on the node, so every node is asked.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

use agent_control::errors::failed;
use agent_core::explain::documents;
use agent_node::runner::Containers;
use api::{
    calls,
    documents::{Coverage, cell::NodeLimit},
};
use host::clock;
use model::{
    ceilings::{CeilingUse, Ceilings, TenantUse},
    error::Refusal,
};
use tokio::task::spawn_blocking;
use wire::peer_request::ask;

use super::quota::check_owner;
use crate::request::{
    context::Context,
    handler::{Client, DirectHandler, Responded},
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

impl DirectHandler for calls::ListLimits {
    type State = Arc<Containers>;

    async fn respond(self, cx: &Context<'_>, containers: &Arc<Containers>, _: Client<'_>) -> Responded<Self> {
        let owner = self.owner.unwrap_or_else(|| cx.stamp.principal.owner().to_owned());
        check_owner(&cx.ledger(), &owner)?;
        let is_tenant = cx.ledger().ceilings_of(&owner).is_some();
        let ceilings = cx.ledger().ceilings.get(&owner).copied().unwrap_or_default();
        let request = ask::TenantUse { owner: owner.clone(), ceilings: Box::new(ceilings) };
        let own = measure(containers, owner, ceilings).await?;
        let mut nodes = BTreeMap::from([(cx.cell.name(cx.cell.me()), own)]);
        let (mut asked, mut missing) = cx.cell.ask_members(&request, RESPONSE_TIMEOUT);
        while let Some((node, response)) = asked.next().await {
            if let Ok(found) = response {
                nodes.insert(cx.cell.name(node), found);
            } else {
                missing.push(cx.cell.name(node));
            }
        }
        missing.sort();
        let limits = fullest(&nodes, ceilings, is_tenant);
        Ok(documents::list(clock::now().wall_ms, Coverage::without(missing), limits))
    }
}

/// Measures what a tenant uses on this node.
pub(crate) async fn measure(
    containers: &Arc<Containers>,
    owner: String,
    ceilings: Ceilings,
) -> Result<TenantUse, Refusal> {
    let containers = containers.clone();
    let measured = spawn_blocking(move || containers.tenant_use(&owner, ceilings)).await;
    measured
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(|error| failed(format!("cannot measure what the tenant uses: {error}")))
}

/// Selects, for each resource, the node on which the largest part of the limit is used. Among equals, the lowest
/// limit wins. An admin's only limit is on the images that their API tokens upload.
fn fullest(nodes: &BTreeMap<String, TenantUse>, ceilings: Ceilings, is_tenant: bool) -> Vec<NodeLimit> {
    let row = |resource: &str, ceiling: Option<u64>, select: fn(&TenantUse) -> CeilingUse| {
        let all = nodes.iter().map(|(node, found)| (node, select(found)));
        let (node, CeilingUse { used, limit }) = all.max_by_key(|(_, found)| {
            let fraction = (u128::from(found.used) << 64) / u128::from(found.limit.max(1));
            (fraction, Reverse(found.limit))
        })?;
        Some(NodeLimit {
            resource: resource.to_owned(),
            node: node.clone(),
            used,
            limit,
            is_default: ceiling.is_none(),
        })
    };
    if !is_tenant {
        return Vec::from_iter(row("token_image_bytes", ceilings.node_image_bytes, |found| {
            found.image_bytes
        }));
    }
    let rows = [
        row("disk_bytes", ceilings.node.disk_bytes, |found| found.disk_bytes),
        row("image_bytes", ceilings.node_image_bytes, |found| found.image_bytes),
        row("log_bytes", ceilings.node.log_bytes, |found| found.log_bytes),
        row("processes", ceilings.node.processes, |found| found.processes),
    ];
    rows.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fullest_node_is_the_one_nearest_to_its_own_limit() {
        let disk = |used, limit| TenantUse { disk_bytes: CeilingUse { used, limit }, ..TenantUse::default() };
        let nodes = BTreeMap::from([("n1".to_owned(), disk(9, 10)), ("n2".to_owned(), disk(50, 100))]);
        assert_eq!(fullest(&nodes, Ceilings::default(), true)[0].node, "n1");
    }

    #[test]
    fn an_admin_is_limited_only_in_the_images_of_their_tokens() {
        let found = TenantUse { image_bytes: CeilingUse { used: 3, limit: 8 }, ..TenantUse::default() };
        let rows = fullest(&BTreeMap::from([("n1".to_owned(), found)]), Ceilings::default(), false);
        let shown: Vec<_> = rows.iter().map(|row| (row.resource.as_str(), row.used, row.limit)).collect();
        assert_eq!(shown, [("token_image_bytes", 3, 8)]);
    }
}
