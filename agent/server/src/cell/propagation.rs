//! Finds out whether committed changes have reached all nodes, for `--wait`.

use std::{sync::Arc, time::Duration};

use agent_control::errors::failed;
use agent_core::network::domains::{proxy, sources::root_secret};
use agent_member::cell::Cell;
use agent_node::runner::Containers;
use api::{calls, documents::cell::propagation::Propagation};
use ledger::{Ledger, SecretKey};
use model::{
    error::Refusal,
    ids::{JobKey, NodeId, Uid},
};
use tokio::time::timeout;
use wire::peer_request::ask;

use crate::request::{
    context::Context,
    handler::{Client, DirectHandler, Responded},
};

/// A node that takes longer to respond counts as pending, and the client asks again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

impl DirectHandler for calls::ShowPropagation {
    type State = Arc<Containers>;

    async fn respond(self, cx: &Context<'_>, containers: &Arc<Containers>, _: Client<'_>) -> Responded<Self> {
        let secret = self.secret.as_ref().map(|secret| cx.key(secret));
        // Every owner of a domain waits for the proxy. The response reveals nothing about its configuration.
        if let Some(secret) = &secret
            && !is_proxy_configuration(secret)
            && !cx.ledger().may_list_secret(&cx.stamp.principal, secret)
        {
            let message = format!("you may not read the jobs of `{}`", secret.owner);
            return Err(Refusal::denied(message, "an admin can grant that with `covey user grant`").into());
        }
        let index = match self.index {
            Some(index) => Some(index),
            None => newest_index(cx.cell).await,
        };
        let Some(index) = index else { return Ok(Propagation::default()) };
        let mut propagation = survey(containers, index, secret).await;
        if let Some(job) = &self.renamed
            && propagation.pending.is_empty()
        {
            propagation.pending = still_renaming(&cx.ledger(), &cx.key(job));
            propagation.pending.retain(|node| !propagation.down.contains(node));
        }
        Ok(propagation)
    }
}

/// Checks that this node has applied the entry `index`, and has updated the files of the tasks of `jobs`.
pub(crate) async fn confirm(containers: &Containers, index: u64, jobs: &[Uid]) -> Result<(), Refusal> {
    let has_entry = containers.cell.state().applied >= index && !is_proxy_behind(&containers.cell, jobs);
    if has_entry && timeout(RESPONSE_TIMEOUT, containers.has_current_files(jobs)).await.unwrap_or(false) {
        return Ok(());
    }
    Err(failed(format!("the ledger entry {index} has not taken effect on this node yet")))
}

fn is_proxy_configuration(secret: &SecretKey) -> bool {
    *secret == root_secret(proxy::CONFIGURATION)
}

/// Whether `jobs` includes the proxy, and this node is the placer and has yet to start or configure the proxy.
fn is_proxy_behind(cell: &Cell, jobs: &[Uid]) -> bool {
    let ledger = cell.state();
    let has_proxy = ledger.jobs.get(&proxy::key()).is_some_and(|record| jobs.contains(&record.uid));
    has_proxy && cell.placer() == Some(cell.me()) && !cell.large_secret.source().serves(&ledger)
}

/// The placer applies a change before it acknowledges it, so its index covers all acknowledged changes.
async fn newest_index(cell: &Cell) -> Option<u64> {
    let placer = cell.placer()?;
    if placer == cell.me() {
        return Some(cell.state().applied);
    }
    // Without a response, the client reports that no placer responds, and asks again.
    cell.peers.ask_within(placer, &ask::Ping, RESPONSE_TIMEOUT).await.ok()?.applied
}

async fn survey(containers: &Containers, index: u64, secret: Option<SecretKey>) -> Propagation {
    let cell = &containers.cell;
    let ledger = cell.state();
    let needs_proxy = secret.as_ref().is_some_and(is_proxy_configuration);
    let SecretUsers { jobs, restarted } = secret.map(|secret| users_of(&ledger, &secret)).unwrap_or_default();
    let lacks_proxy = needs_proxy && jobs.is_empty();
    // This node comes first, because an outdated ledger could lack nodes and jobs.
    if ledger.applied < index || lacks_proxy || confirm(containers, index, &jobs).await.is_err() {
        return Propagation {
            index: Some(index),
            pending: vec![ledger.member_name(cell.me())],
            ..Propagation::default()
        };
    }
    let (mut asked, down) = cell.ask_members(&ask::ConfirmApplied { index, jobs }, RESPONSE_TIMEOUT);
    let mut pending = Vec::new();
    while let Some((node, response)) = asked.next().await {
        if response.is_err() {
            pending.push(ledger.member_name(node));
        }
    }
    pending.sort();
    Propagation { index: Some(index), pending, down, restarted }
}

/// The names of the nodes that have not reported the new name of a job's volumes yet.
fn still_renaming(ledger: &Ledger, job: &JobKey) -> Vec<String> {
    let is_renaming = |node: NodeId| ledger.volumes.renames_on(node).any(|(from, _)| from.job == *job);
    ledger
        .roster
        .iter()
        .filter(|(node, _)| is_renaming(**node))
        .map(|(_, member)| member.name.clone())
        .collect()
}

/// The active jobs that use a secret.
#[derive(Default)]
struct SecretUsers {
    jobs: Vec<Uid>,
    /// The names of the services that restart for the current value.
    restarted: Vec<String>,
}

fn users_of(ledger: &Ledger, secret: &SecretKey) -> SecretUsers {
    let mut users = SecretUsers::default();
    let Some(set_at) = ledger.secrets.get(secret).map(|record| record.index) else { return users };
    for (key, record) in ledger.jobs_of(&secret.owner) {
        if record.is_ended() || !record.has_needed_secret(&secret.name) {
            continue;
        }
        users.jobs.push(record.uid);
        if !record.is_batch() && record.restarts.values().any(|restart_at| *restart_at >= set_at) {
            users.restarted.push(key.name.clone());
        }
    }
    users
}
