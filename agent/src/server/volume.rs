//! `covey volume rm`: asks all nodes that have volumes of an index whether they can be removed, then removes
//! them.

use std::time::Duration;

use host::clock;
use placement::{
    ids::{JobKey, NodeId},
    ledger::Refusal,
};
use serde_json::{Value, json};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use wire::{
    documents::{
        Coverage,
        volume::{NodeVolumesRemoved, VolumesRemoved},
    },
    peer_request::{PeerRequest, PeerResponse, VolumeList, VolumeSelector},
};

use super::{Context, Services, failed, invalid, member::find};
use crate::{api, journal::of_job};

/// Timeouts for a node to find the volumes, and to delete them. A volume can contain much data.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the removal waits for a task that was stopped: a little longer than the default grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(12);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The answers of the nodes, and the nodes that did not answer with the reason.
#[derive(Default)]
struct Answers {
    found: Vec<(NodeId, VolumeList)>,
    missing: Vec<(String, String)>,
}

/// Removes volumes of an index. `on`: only on that node.
pub(super) async fn remove(cx: &Context<'_>, of: VolumeSelector, on: Option<&str>) -> Result<Value, Refusal> {
    let ledger = cx.ledger();
    let nodes: Vec<NodeId> = match on {
        Some(name) => vec![find(&ledger, name)?],
        None => ledger.roster.keys().copied().collect(),
    };
    // No node removes anything until all nodes were queried.
    let is_stopped =
        ledger.jobs.get(&of.job).is_none_or(|job| job.stopped || job.stopped_indexes.contains(&of.index));
    let until = Instant::now() + if is_stopped { STOP_TIMEOUT } else { Duration::ZERO };
    let looked = loop {
        match ask(cx.services, nodes.clone(), &of, false).await {
            Err(in_use) if in_use.code == "conflict" && Instant::now() < until => {
                sleep(STOP_CHECK_INTERVAL).await
            }
            looked => break looked?,
        }
    };
    let have: Vec<NodeId> =
        looked.found.iter().filter(|(_, found)| !found.names.is_empty()).map(|(node, _)| *node).collect();
    if have.is_empty() {
        return Err(nothing(&of, on, &looked.missing));
    }
    let done = ask(cx.services, have, &of, true).await?;
    if let (true, Some((node, why))) = (done.found.is_empty(), done.missing.first()) {
        let message = format!("it is not known whether {} was removed: {node}: {why}", shown(&of));
        let hint = Some("covey volume ls shows what is left; repeat the command to delete it");
        return Err(Refusal::new("unreachable", message, hint));
    }
    let mut items = Vec::new();
    for (node, VolumeList { names, bytes }) in done.found {
        let node = cx.cell.name(node);
        let text = format!("{} removed {} from {node}", cx.stamp.principal.name(), names.join(", "));
        cx.record(of_job("volume_removed", &of.job, text));
        items.push(NodeVolumesRemoved { node, names, freed_bytes: bytes });
    }
    let freed_bytes: u64 = items.iter().map(|item| item.freed_bytes).sum();
    let mut missing: Vec<String> =
        looked.missing.into_iter().chain(done.missing).map(|(node, _)| node).collect();
    missing.sort();
    let changed = freed_bytes > 0 || items.iter().any(|item| !item.names.is_empty());
    let list = api::list(clock::now().wall_ms, Coverage::without(missing), items);
    let VolumeSelector { job: JobKey { owner, name: job }, index, .. } = of;
    Ok(json!(VolumesRemoved { list, job, owner, index, changed, freed_bytes }))
}

/// Queries the given nodes, including this node.
///
/// # Errors
/// One of the nodes refuses.
async fn ask(
    services: &Services,
    nodes: Vec<NodeId>,
    of: &VolumeSelector,
    remove: bool,
) -> Result<Answers, Refusal> {
    let (cell, me, mut answers) = (&services.cell, services.cell.me(), Answers::default());
    let (alive, dead): (Vec<_>, Vec<_>) =
        nodes.iter().copied().filter(|node| *node != me).partition(|node| cell.peers.is_alive(*node));
    answers.missing.extend(dead.into_iter().map(|node| (cell.name(node), "it is gone".into())));
    let patience = if remove { DELETE_TIMEOUT } else { SEARCH_TIMEOUT };
    let mut asked = cell.peers.ask_each(alive, &PeerRequest::Volumes { of: of.clone(), remove }, patience);
    if nodes.contains(&me) {
        answers.found.push((me, here(services, of, remove).await?));
    }
    while let Some((node, answer)) = asked.next().await {
        match answer {
            Ok(PeerResponse::Volumes(found)) => answers.found.push((node, found)),
            Ok(_) => answers.missing.push((cell.name(node), "it answered something else".into())),
            Err(crate::peers::AskError::Refused { refusal, .. }) => return Err(refusal),
            Err(error) => answers.missing.push((cell.name(node), error.of_it())),
        }
    }
    answers.found.sort_by_key(|(node, _)| *node);
    Ok(answers)
}

/// Finds the volumes on this node. With `remove`, removes them and returns the removed ones.
pub(super) async fn here(
    services: &Services,
    of: &VolumeSelector,
    remove: bool,
) -> Result<VolumeList, Refusal> {
    // Prevents a task from starting to use the volumes between the check and the removal.
    let quiet = services.storage.volumes.block_starts().await;
    let VolumeSelector { job, index, name } = of.clone();
    let (owner, wanted) = (job.clone(), name.clone());
    let user = services.node.read(move |core| core.uses_volume(&owner, index, wanted.as_deref())).await;
    let user = user.ok_or_else(|| invalid("the agent is ending"))?;
    let (volumes, bundles) = (services.storage.volumes.clone(), services.containers.bundles.clone());
    let done = spawn_blocking(move || {
        // Held by this thread, which goes on when the request is cancelled.
        let _quiet = quiet;
        let name = name.as_deref();
        let found = volumes.find(&job, index, name);
        let mounted = !found.names.is_empty() && volumes.are_mounted(&job, index, name, &bundles);
        match remove && user.is_none() && !mounted {
            true => volumes.remove(&job, index, name).map(|found| (found, user, mounted)),
            false => Ok((found, user, mounted)),
        }
    });
    let done = done.await.map_err(|_| invalid("the removal was interrupted"))?;
    let node = services.name();
    let (found, user, mounted) = done.map_err(|error| failed(format!("on {node}: {error}")))?;
    if !found.names.is_empty() && (mounted || user.is_some()) {
        let how = user.map_or_else(
            || "its container has not gone yet".to_string(),
            |state| format!("it is {}", json!(state).as_str().unwrap_or_default()),
        );
        let task = format!("{}/{}", of.job, of.index);
        let them = if of.name.is_some() { "it" } else { "them" };
        let message = format!("{task} uses {them} on {node} ({how})");
        let hint = format!(
            "covey stop {task} ends the task, within its grace period; --on NODE removes what another node has of it"
        );
        return Err(Refusal { code: "conflict".into(), message, hint: Some(hint) });
    }
    if remove {
        services.storage.volumes.request_report();
    }
    Ok(found)
}

fn shown(of: &VolumeSelector) -> String {
    match &of.name {
        Some(name) => format!("volume {name} of {}/{}", of.job, of.index),
        None => format!("the volumes of {}/{}", of.job, of.index),
    }
}

fn nothing(of: &VolumeSelector, on: Option<&str>, missing: &[(String, String)]) -> Refusal {
    let VolumeSelector { job, index, .. } = of;
    let what = of.name.as_ref().map_or_else(|| "no volumes".to_string(), |name| format!("no volume {name}"));
    let place = on.map_or_else(|| "any node".to_string(), str::to_owned);
    let hint = Some("covey volume ls shows which there are");
    if missing.is_empty() {
        return Refusal::new("not_found", format!("{job}/{index} has {what} on {place}"), hint);
    }
    let silent: Vec<String> = missing.iter().map(|(node, why)| format!("{node}: {why}")).collect();
    let message = format!("{what} of {job}/{index} on the nodes that answer ({})", silent.join("; "));
    let hint = "repeat it when all nodes answer; `covey node rm NODE` forgets one that never returns, with its volumes";
    Refusal::new("unreachable", message, Some(hint))
}
