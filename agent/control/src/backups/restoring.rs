//! Checks a restore before anything stops, and later carries out its parts for the placer.

use std::collections::BTreeSet;

use api::documents::backups::VolumesCopied;
use host::clock;
use ledger::operations::Fill;
use model::{
    error::Refusal,
    ids::{NodeId, Principal},
    volume::{STAY_VOLUME, VolumeKey},
};
use wire::backups::Step;

use super::{
    Backups,
    filling::{self, Offer, Supply},
    owned, unexpected, volumes,
};
use crate::roster::find_node;

/// What a user wants to restore into the volumes of one task.
#[derive(Debug, Clone)]
pub struct Wanted<'a> {
    pub task: VolumeKey,
    /// Another task whose data is used, and whether it comes straight from its volumes.
    pub from: Option<(VolumeKey, bool)>,
    /// A prefix of the backup's id. Defaults to the newest backup.
    pub backup: Option<&'a str>,
    /// The name of a node.
    pub on: Option<&'a str>,
}

/// Chooses the data and checks that a node can take it. Changes nothing.
///
/// # Errors
/// Says why the restore would fail or lose a volume. Existing volumes are refused without `replace`.
pub async fn plan(
    backups: &Backups,
    by: &Principal,
    wanted: Wanted<'_>,
    replace: bool,
) -> Result<Fill, Refusal> {
    let Wanted { task, from, backup, on } = wanted;
    let ledger = backups.cell.state();
    let (key, offer) = match &from {
        Some((source, live)) => {
            let key = ledger.volumes_mounted_by(&task.job, task.index);
            let offer = filling::find(backups, by, source, *live, backup).await?;
            filling::check_offer(&ledger, &offer, &key)?;
            (key, offer)
        }
        None => {
            let chosen = owned::choose(backups, by, &task, backup).await?;
            let time_ms = clock::parse_rfc3339(&chosen.time).ok_or_else(unexpected)?;
            let supply = Supply::Backup(chosen.id);
            (task.clone(), Offer { source: task, supply, names: chosen.names, bytes: chosen.bytes, time_ms })
        }
    };
    let present = volumes::present_holder(backups, &key, replace).await?;
    let node = choose_node(backups, &key, &offer.supply, on, present).await?;
    if from.is_none() && present.is_some_and(|present| present != node) {
        let recorded = ledger.volumes.get(&key).map(|record| record.copy.names.clone()).unwrap_or_default();
        check_nothing_is_left(&key, &recorded, &offer)?;
    }
    let backup = if let Supply::Backup(id) = offer.supply { Some(id) } else { None };
    let from = from.map(|(source, _)| source);
    Ok(Fill { key, from, backup, data_ms: offer.time_ms, on: on.map(String::from), is_done: false })
}

/// A volume that the backup lacks stays as it is, which is possible only on its own node.
fn check_nothing_is_left(key: &VolumeKey, recorded: &BTreeSet<String>, offer: &Offer) -> Result<(), Refusal> {
    let Some(name) = recorded.iter().find(|name| *name != STAY_VOLUME && !offer.names.contains(name)) else {
        return Ok(());
    };
    let message = format!("the backup lacks the volume {name} of {key}, which would stay behind on its node");
    Err(Refusal::conflict(message, "leave out --on, and use `covey volume move` afterwards"))
}

/// Returns the node `on`. The default is the only one that can make the copy, then the one with the volumes, and then one that the
/// job may use.
async fn choose_node(
    backups: &Backups,
    key: &VolumeKey,
    supply: &Supply,
    on: Option<&str>,
    present: Option<NodeId>,
) -> Result<NodeId, Refusal> {
    let on = on.map(|name| find_node(&backups.cell.state(), name)).transpose()?;
    if let Some(node) = on.filter(|node| !backups.cell.peers.is_alive(*node)) {
        let message = format!("{} is gone", backups.cell.name(node));
        return Err(Refusal::unreachable(message, "choose another node, or leave out --on"));
    }
    let usual = if let Supply::Live(node) = supply { Some(*node) } else { present };
    volumes::home(backups, on.or(usual), &key.job).await
}

/// Replaces the volumes of one task. Repeating it is harmless for as long as the restore is open.
///
/// # Errors
/// The old data is still in place, unless the error says that a node has not responded or is `internal`.
pub async fn carry_out(backups: &Backups, by: &Principal, fill: &Fill) -> Result<VolumesCopied, Refusal> {
    let Fill { key, from, backup, on, .. } = fill;
    let present = volumes::check_target(backups, key, true).await?;
    let Some(source) = from else {
        // Looking the backup up again checks that `by` may still use it.
        let id = owned::choose(backups, by, key, backup.as_deref()).await?.id;
        let node = choose_node(backups, key, &Supply::Backup(id.clone()), on.as_deref(), present).await?;
        let step = |generation| Step::Restore { backup: Some(id), generation, replace: true };
        return volumes::restore_on_node(backups, by, key, node, step).await;
    };
    let offer = filling::find(backups, by, source, backup.is_none(), backup.as_deref()).await?;
    let renamed = filling::check_offer(&backups.cell.state(), &offer, key)?;
    let node = choose_node(backups, key, &offer.supply, on.as_deref(), present).await?;
    filling::install(backups, by, &offer, key, node, renamed, true).await
}
