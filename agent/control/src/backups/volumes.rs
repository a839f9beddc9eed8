//! `covey volume backup`, `restore`, `files` and `rm-files`, on the node that receives the request.

use std::time::Duration;

use agent_core::moves::{self, REPORT_TIMEOUT_MS, STOP_MARGIN_MS, next_generation, poll_until};
use agent_member::settings::CHANGE_TIMEOUT;
use api::{
    backups::FilesRequest,
    documents::{backups::VolumesCopied, volumes::VolumeFiles},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::{Generation, JobKey, NodeId, Principal},
    job::Job,
    volume::VolumeKey,
};
use placement::view::NodeStatus;
use tokio::time::{Instant, sleep};
use wire::backups::{BackupRequest, BackupResponse, Holder, Step};

use super::{Backups, ask, dump, step, unexpected};
use crate::errors::no_quorum;

/// How long the placer may take to learn of volumes that a task has just created.
const NEW_VOLUME_TIMEOUT_MS: u64 = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Lists the nodes that hold the volumes of an index. Runs on the placer.
pub(super) async fn holders_here(backups: &Backups, key: VolumeKey) -> Result<BackupResponse, Refusal> {
    let holders = backups.placer.read(move |core| moves::holders(core, &key));
    let holders = holders.await.flatten().ok_or_else(no_placer)?;
    Ok(BackupResponse::Holders(holders))
}

/// Chooses a node that a job may use, preferably `asker`. Runs on the placer.
pub(super) async fn home_here(
    backups: &Backups,
    asker: NodeId,
    job: JobKey,
) -> Result<BackupResponse, Refusal> {
    let ledger = backups.cell.state();
    let job = ledger.jobs.get(&job).and_then(|record| record.job().ok());
    let Some(job) = job else { return Ok(BackupResponse::Home(Some(asker))) };
    let home = backups.placer.read(move |core| {
        let (_, view) = core.view()?;
        let usable = view.nodes.iter().filter(|(id, node)| {
            let takes_data =
                node.status == NodeStatus::Live && !node.has_failed_disk() && !ledger.is_worker(**id);
            takes_data && job.allows(|label| node.label(label))
        });
        Some(usable.min_by_key(|(id, node)| (node.is_being_emptied(), **id != asker)).map(|(id, _)| *id))
    });
    Ok(BackupResponse::Home(home.await.flatten().ok_or_else(no_placer)?))
}

/// Returns the node `given`, or else one on which the job's task can start with restored volumes.
pub(super) async fn home(backups: &Backups, given: Option<NodeId>, job: &JobKey) -> Result<NodeId, Refusal> {
    if let Some(node) = given {
        return Ok(node);
    }
    let placer = backups.cell.placer().ok_or_else(no_placer)?;
    let response = ask(backups, placer, BackupRequest::Home { job: job.clone() }).await?;
    if let BackupResponse::Home(Some(node)) = response {
        return Ok(node);
    }
    let message = format!("{job} may not run on any live node that can take its volumes");
    Err(Refusal::conflict(
        message,
        "change the job's `require` or `tolerate`, or choose a node with --on NODE",
    ))
}

fn no_placer() -> Refusal {
    no_quorum("no placer responds, and only the placer knows which node has the newest volumes".into())
}

/// Returns the nodes that have volumes of the index, including nodes that are gone, with the newest data
/// last. Waits for a placer for as long as a change would.
pub(super) async fn holders(
    backups: &Backups,
    VolumeKey { job, index }: &VolumeKey,
) -> Result<Vec<Holder>, Refusal> {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let answer = match backups.cell.placer() {
            Some(placer) => {
                ask(backups, placer, BackupRequest::Holders { job: job.clone(), index: *index }).await
            }
            None => Err(no_placer()),
        };
        match answer {
            Ok(BackupResponse::Holders(holders)) => return Ok(holders),
            Ok(_) => return Err(unexpected()),
            Err(refusal) if Instant::now() >= deadline => return Err(refusal),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// The node with the newest volumes.
pub(super) async fn current_holder(backups: &Backups, volume_key: &VolumeKey) -> Result<NodeId, Refusal> {
    poll_until(backups, NEW_VOLUME_TIMEOUT_MS, || async {
        Ok(!holders(backups, volume_key).await?.is_empty())
    })
    .await?;
    let VolumeKey { job, index } = volume_key;
    match holders(backups, volume_key).await?.last() {
        Some(holder) if backups.cell.peers.is_alive(holder.node) => Ok(holder.node),
        Some(holder) => {
            let message = format!(
                "the volumes of {job}/{index} are on {}, which is gone",
                backups.cell.name(holder.node)
            );
            Err(Refusal::unreachable(
                message,
                "`covey volume restore` puts their last backup on another node",
            ))
        }
        None => {
            let hint = Some("covey volume ls lists all volumes");
            Err(Refusal::new(
                ErrorCode::NotFound,
                format_args!("{job}/{index} has no volumes on any node"),
                hint,
            ))
        }
    }
}

fn step_request(key: &VolumeKey, step: Step, by: Option<&Principal>) -> BackupRequest {
    BackupRequest::Step { job: key.job.clone(), index: key.index, step, by: by.cloned() }
}

/// Runs a step that copies data on `node`.
pub(super) async fn copy(
    backups: &Backups,
    by: &Principal,
    volume_key: &VolumeKey,
    node: NodeId,
    step: Step,
) -> Result<VolumesCopied, Refusal> {
    let VolumeKey { job, index } = volume_key.clone();
    let request = step_request(volume_key, step, Some(by));
    let BackupResponse::Copied { backup, warning } = ask(backups, node, request).await? else {
        return Err(unexpected());
    };
    let node = backups.cell.name(node);
    Ok(VolumesCopied { owner: job.owner, job: job.name, index, node, backup, stopped_ms: None, warning })
}

/// Runs a step that copies nothing on `node`. Returns whether a task there uses the volumes.
pub(super) async fn query_in_use(
    backups: &Backups,
    volume_key: &VolumeKey,
    node: NodeId,
    step: Step,
) -> Result<bool, Refusal> {
    Ok(ask(backups, node, step_request(volume_key, step, None)).await? != BackupResponse::InUse(false))
}

/// Waits until no task on the node uses the volumes. Fails at once if the task using them has not been
/// stopped.
async fn wait_unused(backups: &Backups, volume_key: &VolumeKey, node: NodeId) -> Result<(), Refusal> {
    let record = backups.cell.state().jobs.get(&volume_key.job).cloned();
    let grace = |job: &Job| job.template(volume_key.index).grace_ms;
    let patience_ms = match record {
        Some(record) if record.desired_indexes().any(|index| index == volume_key.index) => 0,
        record => {
            record.and_then(|record| record.job().ok()).as_deref().map(grace).unwrap_or_default()
                + STOP_MARGIN_MS
        }
    };
    match poll_until(backups, patience_ms, || async {
        Ok(!query_in_use(backups, volume_key, node, Step::Look).await?)
    })
    .await?
    {
        true => Ok(()),
        false => Err(step::in_use(volume_key, &backups.cell.name(node))),
    }
}

/// Checks that the volumes may be written. Returns the live node that has their newest data, if there is one.
pub(super) async fn check_target(
    backups: &Backups,
    volume_key: &VolumeKey,
    replace: bool,
) -> Result<Option<NodeId>, Refusal> {
    for holder in holders(backups, volume_key).await? {
        if backups.cell.peers.is_alive(holder.node) {
            wait_unused(backups, volume_key, holder.node).await?;
        }
    }
    present_holder(backups, volume_key, replace).await
}

/// Returns the live node that has the newest data. Fails if there is one, unless the data may be replaced.
pub(super) async fn present_holder(
    backups: &Backups,
    volume_key: &VolumeKey,
    replace: bool,
) -> Result<Option<NodeId>, Refusal> {
    let mut alive = holders(backups, volume_key).await?;
    alive.retain(|holder| backups.cell.peers.is_alive(holder.node));
    // Like those of a node that is gone, the volumes on a failed disk are set aside when it works again.
    let present = alive.iter().rfind(|holder| !holder.has_failed_disk).map(|holder| holder.node);
    if let (Some(node), false) = (present, replace) {
        return Err(step::already_exists(volume_key, &backups.cell.name(node)));
    }
    Ok(present)
}

/// Runs a step that installs volumes on a node, and makes that node the index's home.
pub(super) async fn restore_on_node(
    backups: &Backups,
    by: &Principal,
    volume_key: &VolumeKey,
    node: NodeId,
    step: impl FnOnce(Generation) -> Step,
) -> Result<VolumesCopied, Refusal> {
    let generation = next_generation(backups, volume_key).await?;
    let copied = copy(backups, by, volume_key, node, step(generation)).await?;
    let is_known = |holder: &Holder| holder.node == node && holder.generation >= generation;
    let reported = poll_until(backups, REPORT_TIMEOUT_MS, || async {
        Ok(holders(backups, volume_key).await.is_ok_and(|all| all.iter().any(is_known)))
    });
    if !reported.await? {
        // The task could start on a node that has the old data.
        let message = format!("{} has not reported the new volumes of {volume_key}", copied.node);
        return Err(Refusal::unreachable(message, "`covey node ls` shows whether the node is alive"));
    }
    Ok(copied)
}

/// Lists or deletes files on the node with the newest volumes.
pub async fn files(
    backups: &Backups,
    by: &Principal,
    volume_key: &VolumeKey,
    request: FilesRequest,
) -> Result<VolumeFiles, Refusal> {
    let volume_key = backups.cell.state().volumes_mounted_by(&volume_key.job, volume_key.index);
    let node = current_holder(backups, &volume_key).await?;
    let request = step_request(&volume_key, Step::Files(request), Some(by));
    match ask(backups, node, request).await? {
        BackupResponse::Files(files) => Ok(VolumeFiles { node: backups.cell.name(node), ..files }),
        _ => Err(unexpected()),
    }
}

/// Makes a dump on the node where the task runs, or backs up the volumes on the node that has their newest copy.
pub async fn save(
    backups: &Backups,
    by: &Principal,
    volume_key: &VolumeKey,
) -> Result<VolumesCopied, Refusal> {
    let node = match dump::find_node(backups, volume_key).await {
        Some(node) => node,
        None => current_holder(backups, volume_key).await.map_err(|mut why| {
            if dump::command_of(backups, volume_key).is_some() {
                why.message = format!("cannot make a dump, because the task is not running; {}", why.message);
            }
            why
        })?,
    };
    copy(backups, by, volume_key, node, Step::Save).await
}
