//! Requests that list, move, rename and delete volumes, or access their files.

mod list;
mod mirrors;
pub(crate) mod removal;

use std::{collections::BTreeSet, time::Duration};

use agent_control::backups::{
    Backups,
    moving::{self, Destination},
    volumes,
};
use agent_member::journal::of_job;
use api::{
    EventRecord, calls,
    documents::volumes::{VolumesForgotten, VolumesRenamed},
};
use ledger::{Command, VolumeStep};
use model::{
    error::Refusal,
    ids::{JobKey, NodeId},
    volume::VolumeKey,
};
use placement::{view::NodeStatus, volume_affinity::reported};
use tokio::time::{Instant, sleep};
use wire::peer_request::VolumeSelector;

use crate::{
    request::{
        change::ChangeHandler,
        connection::Decided,
        context::Context,
        handler::{Client, DirectHandler, Responded},
    },
    storage::backups::{volume_key, with_progress},
};

impl DirectHandler for calls::RemoveVolumes {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, _: Client<'_>) -> Responded<Self> {
        let of = VolumeSelector { job: cx.key(&self.job), index: self.index, name: self.name };
        cx.cell.catch_up().await;
        cx.ledger().check_volumes_are_free(&of.job)?;
        let removal = removal::Removal::find(cx, backups, of, self.on.as_deref()).await?;
        Ok(if self.dry_run { removal.preview() } else { removal.carry_out().await? })
    }
}

impl DirectHandler for calls::MoveVolumes {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let task = volume_key(cx, &self.job, self.index).await;
        if mirrors::is_mirrored(cx, &task) {
            return mirrors::move_primary(cx, self, client.out).await;
        }
        with_progress(
            client.out,
            moving::request(backups, &cx.stamp.principal, task, Destination::Node(self.to)),
        )
        .await
    }
}

impl DirectHandler for calls::EvacuateVolumes {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let task = volume_key(cx, &self.job, self.index).await;
        if mirrors::is_mirrored(cx, &task) {
            return Err(Refusal::invalid("the volumes are mirrored, so the drain itself moves them").into());
        }
        with_progress(
            client.out,
            moving::request(backups, &cx.stamp.principal, task, Destination::AwayFrom(self.from)),
        )
        .await
    }
}

impl DirectHandler for calls::AccessFiles {
    type State = Backups;

    async fn respond(self, cx: &Context<'_>, backups: &Backups, client: Client<'_>) -> Responded<Self> {
        let task = volume_key(cx, &self.job, self.index).await;
        with_progress(client.out, volumes::files(backups, &cx.stamp.principal, &task, self.request)).await
    }
}

// The commands that change the ledger's records of volumes. They run on the placer.

/// How long a node may take to report that it has deleted volumes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl ChangeHandler for calls::StartEmpty {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let key = VolumeKey { job: cx.key(&self.job), index: self.index };
        let before = cx.ledger();
        if before.previous_answer(&cx.stamp).is_none() {
            check_needs_other_volumes(cx, &key).await?;
        }
        let remark = cx.remark();
        cx.propose(Command::Volumes(VolumeStep::SetAside(key.clone()))).await?;
        let ledger = cx.ledger();
        // Nothing is set aside on a node that was removed, but a mirror may have another copy.
        let is_kept = before
            .volumes
            .get(&key)
            .is_none_or(|record| record.mirror.is_some() || ledger.roster.contains_key(&record.copy.node));
        let set_aside = ledger.volumes.of_owner(&key.job.owner).filter(|(other, record)| {
            is_kept && record.set_aside_from.as_ref() == Some(&key) && before.volumes.get(other).is_none()
        });
        let kept = set_aside.map(|(other, _)| other).next();
        let node = before.volumes.get(&key).map(|record| record.node_name.clone()).unwrap_or_default();
        let mut text = format!("{} let it start with empty volumes{remark}", cx.by());
        text.extend(kept.map(|kept| format!("; {node} keeps the old ones as {kept}")));
        cx.record(EventRecord { index: Some(key.index), ..of_job("volume_set_aside", &key.job, text) });
        Ok(document(&key, kept, node))
    }
}

/// Checks that the task is still waiting for its volumes. Their node may have returned since the user last
/// looked, in which case the task must keep its data.
async fn check_needs_other_volumes(cx: &Context<'_>, key: &VolumeKey) -> Result<(), Refusal> {
    let ledger = cx.ledger();
    let Some(record) = ledger.volumes.get(key) else { return Ok(()) };
    let Some(user) = ledger.user_of_volumes(key) else { return Ok(()) };
    let wanted = key.clone();
    let waits =
        cx.placer.read(move |core| core.unavailable_volumes().iter().any(|volume| volume.key == wanted));
    if waits.await == Some(true) {
        return Ok(());
    }
    let message = format_args!("{user} is not waiting for its volumes: they are on {}", record.node_name);
    let hint = format!("to give it empty volumes anyway, stop it first: covey stop {user}");
    Err(Refusal::conflict(message, &hint))
}

impl ChangeHandler for calls::RenameVolumes {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let from = VolumeKey { job: cx.key(&self.job), index: self.index };
        let job = JobKey { owner: from.job.owner.clone(), name: self.to_job.clone() };
        let to = VolumeKey { job, index: self.to_index };
        let text = format!("{} gave it the volumes of {from}{}", cx.by(), cx.remark());
        let event = EventRecord { index: Some(to.index), ..of_job("volume_renamed", &to.job, text) };
        cx.commit(Command::Volumes(VolumeStep::Rename { from: from.clone(), to: to.clone() }), event).await?;
        let node = cx.ledger().volumes.get(&to).map(|record| record.node_name.clone()).unwrap_or_default();
        Ok(document(&from, Some(&to), node))
    }
}

fn document(from: &VolumeKey, to: Option<&VolumeKey>, node: String) -> VolumesRenamed {
    VolumesRenamed {
        owner: from.job.owner.clone(),
        job: from.job.name.clone(),
        index: from.index,
        node,
        new_name: to.map(|to| format!("{}/{}", to.job.name, to.index)),
    }
}

impl ChangeHandler for calls::ForgetVolumes {
    type State = ();

    /// Removes deleted volumes from the ledger. Waits for the node's report first, because the placer would
    /// record the volumes again as long as it still sees them.
    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let key = VolumeKey { job: cx.key(&self.job), index: self.index };
        let node = self.node;
        let names = &self.names;
        let deadline = Instant::now() + REPORT_TIMEOUT;
        while !discards_mirror(cx, &key, node, names)?
            && !is_known_deleted(cx, key.clone(), node, names.clone()).await
        {
            if Instant::now() >= deadline {
                let message = format!("{} has not reported that the volumes are deleted", cx.cell.name(node));
                return Err(Refusal::unreachable(message, "repeat the command").into());
            }
            sleep(POLL_INTERVAL).await;
        }
        let (_, changed) =
            cx.propose(Command::Volumes(VolumeStep::Deleted { key, node, names: names.clone() })).await?;
        Ok(VolumesForgotten { changed })
    }
}

/// Whether the deletion empties a mirror. Its nodes delete their copies only after the ledger has changed.
///
/// # Errors
/// Fails if a task needs the volumes, or if the primary has changed since they were found.
fn discards_mirror(
    cx: &Context<'_>,
    key: &VolumeKey,
    node: NodeId,
    names: &BTreeSet<String>,
) -> Result<bool, Refusal> {
    let ledger = cx.ledger();
    let Some(record) = ledger.volumes.get(key) else { return Ok(false) };
    let is_holder = record.mirror.as_ref().is_some_and(|mirror| mirror.holders().any(|it| it == node));
    if !is_holder || !record.copy.names.is_subset(names) {
        return Ok(false);
    }
    if let Some(user) = ledger.user_of_volumes(key) {
        let message = format_args!("{user} still needs the volumes of {key}");
        return Err(Refusal::conflict(message, &format!("stop it first: covey stop {user}")));
    }
    if record.copy.node != node {
        let message = format_args!("the volumes of {key} have failed over to {}", record.node_name);
        return Err(Refusal::conflict(message, "repeat the command"));
    }
    Ok(true)
}

async fn is_known_deleted(cx: &Context<'_>, key: VolumeKey, node: NodeId, names: BTreeSet<String>) -> bool {
    let is_deleted = cx.placer.read(move |core| {
        let (_, view) = core.view()?;
        // A node that is not in the view was removed from the cell.
        Some(view.nodes.get(&node).is_none_or(|node| {
            node.status == NodeStatus::Live
                && reported(node, &key).is_none_or(|held| held.names.is_disjoint(&names))
        }))
    });
    is_deleted.await.flatten() == Some(true)
}
