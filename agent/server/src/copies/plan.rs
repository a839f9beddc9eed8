//! Decides, before anything is copied, where the data of a copy comes from and which nodes get it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use agent_control::{
    backups::filling::{self, Offer, Supply},
    doctor,
};
use api::calls;
use ledger::{Ledger, stacks::StackKey};
use model::{
    error::Refusal,
    ids::{NodeId, Principal},
    job::confine::{Confinement, confine},
    obstacle::format_amount,
    resources::DISK,
    volume::{STAY_VOLUME, VolumeKey},
};
use wire::{diagnosis::NodeDiagnosis, peer_request::ask};

use super::Copies;
use crate::request::context::Context;

/// How long a node may need to report the volumes that it has just created.
const MAX_REPORT_DELAY: Duration = Duration::from_secs(15);

/// How many nodes are considered besides those that have the original's volumes.
const MAX_OTHER_NODES: usize = 16;
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(6);
/// A copy leaves a tenth of each disk free, but no more than this.
const MAX_RESERVE_BYTES: u64 = 2 << 30;

/// The data that a copy gets.
pub(super) struct Plan {
    /// The data of each task, and the node that gets it.
    pub(super) fills: Vec<(Offer, NodeId)>,
    /// Sentences that name the data that the copy lacks.
    pub(super) left_out: Vec<String>,
}

impl Plan {
    /// Changes nothing.
    ///
    /// # Errors
    /// Names a task whose data cannot be copied, or for which no node has room.
    pub(super) async fn new(
        cx: &Context<'_>,
        copies: &Copies,
        original: &StackKey,
        call: &calls::CopyStack,
    ) -> Result<Plan, Refusal> {
        let are_reported = || {
            let ledger = cx.cell.state();
            let keys = ledger.volumes_to_copy(original);
            keys.iter().filter_map(|key| ledger.volumes.get(key)).all(|record| !record.copy.names.is_empty())
        };
        // After the timeout, the task has probably never started, and has no data.
        let _ = tokio::time::timeout(MAX_REPORT_DELAY, cx.cell.wait_until(are_reported)).await;
        let ledger = cx.cell.state();
        let left_out = data_outside_volumes(&ledger, original);
        if let Some(first) = left_out.first().filter(|_| call.at_current_release) {
            let hint = "keep that data in a named volume, or deploy without a rehearsal";
            return Err(Refusal::conflict(first, hint));
        }
        let keys = ledger.volumes_to_copy(original);
        let mut offers: Vec<Offer> = Vec::new();
        for key in &keys {
            let Some(record) = ledger.volumes.get(key) else { continue };
            let mut names = record.copy.names.clone();
            names.remove(STAY_VOLUME);
            if names.is_empty() {
                continue;
            }
            let mounted: Vec<String> = names.intersection(&ledger.mounted_volumes(key)).cloned().collect();
            let offer = find_data(copies, &cx.stamp.principal, key, &mounted, call.live).await;
            let offer = offer.map_err(|why| cannot_copy(key, why))?;
            if keys.contains(&offer.source) && offers.iter().all(|known| known.source != offer.source) {
                offers.push(offer);
            }
        }
        let home = |offer: &Offer| ledger.volumes.get(&offer.source).map(|record| record.copy.node);
        let homes: BTreeSet<NodeId> = offers.iter().filter_map(home).collect();
        let mut room = if offers.is_empty() { BTreeMap::new() } else { find_room(cx, copies, homes).await };
        let mut fills = Vec::new();
        for offer in offers {
            let node = take_room(&mut room, &offer, home(&offer))?;
            fills.push((offer, node));
        }
        Ok(Plan { fills, left_out })
    }

    /// The time of the oldest backup. A step that has succeeded after it has not changed the copy's data.
    pub(super) fn oldest_data_ms(&self) -> u64 {
        let backups = self.fills.iter().filter(|(offer, _)| matches!(offer.supply, Supply::Backup(_)));
        backups.map(|(offer, _)| offer.time_ms).min().unwrap_or(u64::MAX)
    }
}

pub(super) fn cannot_copy(source: &VolumeKey, why: Refusal) -> Refusal {
    Refusal { message: format!("the data of {source} cannot be copied: {}", why.message), ..why }
}

/// Describes the places where the original may keep data, and which a copy does not get.
fn data_outside_volumes(ledger: &Ledger, original: &StackKey) -> Vec<String> {
    let jobs: BTreeSet<String> = ledger.members(original).map(|(job, _)| job.name.clone()).collect();
    let confinement =
        Confinement { stack: &original.name, original: &original.name, allow: &[], jobs: &jobs };
    let mut sentences = Vec::new();
    for (job, record) in ledger.members(original) {
        let mut document = serde_json::Value::clone(&record.document);
        for lost in confine(&mut document, &confinement).into_iter().filter(|it| it.is_data) {
            sentences.push(format!("the data of {job} cannot be copied: a copy does not get {}", lost.what));
        }
    }
    sentences
}

/// Prefers the newest backup, if it has all the `mounted` volumes.
async fn find_data(
    copies: &Copies,
    by: &Principal,
    key: &VolumeKey,
    mounted: &[String],
    live: bool,
) -> Result<Offer, Refusal> {
    if live {
        return filling::inspect(&copies.backups, by, key, true).await;
    }
    let no_backup = match filling::inspect(&copies.backups, by, key, false).await {
        Ok(offer) if mounted.iter().all(|name| offer.names.contains(name)) => return Ok(offer),
        Ok(_) => "its newest backup lacks a volume".to_owned(),
        Err(why) => why.message,
    };
    let offer = filling::inspect(&copies.backups, by, key, true).await;
    offer.map_err(|why| Refusal { message: format!("{no_backup}; and {}", why.message), ..why })
}

/// Returns how many bytes a copy may use on each of some nodes that respond.
async fn find_room(cx: &Context<'_>, copies: &Copies, mut nodes: BTreeSet<NodeId>) -> BTreeMap<NodeId, u64> {
    nodes.extend(cx.cell.full_nodes_alive().into_iter().take(MAX_OTHER_NODES));
    let me = cx.cell.me();
    let others: Vec<NodeId> =
        nodes.into_iter().filter(|node| *node != me && cx.cell.peers.is_alive(*node)).collect();
    let mut asked = cx.cell.peers.ask_each(others, &ask::Diagnose, DIAGNOSIS_TIMEOUT);
    let mut room = BTreeMap::from([(me, room_of(&doctor::examine(&copies.examiner).await))]);
    while let Some((node, answer)) = asked.next().await {
        if let Ok(diagnosis) = answer {
            room.insert(node, room_of(&diagnosis));
        }
    }
    room
}

fn room_of(node: &NodeDiagnosis) -> u64 {
    let disk = node.disk.filter(|_| !node.disk_failed && node.min_free_disk.is_none());
    disk.map_or(0, |disk| disk.free_bytes.saturating_sub((disk.size_bytes / 10).min(MAX_RESERVE_BYTES)))
}

/// Chooses the node for some data, and subtracts the data from its room. The original's node comes first, because it meets
/// the job's constraints.
fn take_room(
    room: &mut BTreeMap<NodeId, u64>,
    offer: &Offer,
    home: Option<NodeId>,
) -> Result<NodeId, Refusal> {
    let roomiest = room.iter().max_by_key(|(_, bytes)| **bytes).map(|(node, _)| *node);
    let (candidates, needed) = match offer.supply {
        Supply::Live(node) => ([Some(node), None], offer.bytes.saturating_mul(2)),
        Supply::Backup(_) => ([home, roomiest], offer.bytes),
    };
    let mut most = 0;
    for node in candidates.into_iter().flatten() {
        let Some(free) = room.get_mut(&node) else { continue };
        if *free >= needed {
            *free -= offer.bytes;
            return Ok(node);
        }
        most = most.max(*free);
    }
    let message = format!(
        "not enough disk space to copy the data of {}: it needs {}, and only {} can be used; nothing was copied",
        offer.source,
        format_amount(DISK, needed),
        format_amount(DISK, most),
    );
    Err(Refusal::conflict(message, "free some space; `covey cell doctor` shows the disk of each node"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(supply: Supply, bytes: u64) -> Offer {
        Offer { source: VolumeKey::default(), supply, names: Vec::new(), bytes, time_ms: 0 }
    }

    #[test]
    fn backups_go_to_the_original_node_until_it_is_full_and_live_data_needs_twice_its_size() {
        let home = NodeId(1);
        let other = NodeId(2);
        let mut room = BTreeMap::from([(home, 100), (other, 110)]);
        let mut take = |supply, bytes| take_room(&mut room, &offer(supply, bytes), Some(home)).ok();
        assert_eq!(take(Supply::Live(home), 60), None);
        assert_eq!(take(Supply::Backup("a".into()), 60), Some(home));
        assert_eq!(take(Supply::Backup("b".into()), 60), Some(other));
        assert_eq!(take(Supply::Backup("c".into()), 60), None);
    }
}
