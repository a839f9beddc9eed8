//! What a move needs from the node that has the volumes, and what it asks the placer.

use std::{sync::Arc, time::SystemTime};

use api::calls;
use ledger::{Ledger, VolumeCopy};
use model::{
    error::Refusal,
    ids::{Generation, NodeId, Principal},
    volume::VolumeKey,
};
use placement::{
    view::{NodeStatus, NodeView},
    volume_affinity::KnownVolumes,
};
use wire::backups::{Holder, Step};

use super::Switch;
use crate::place::PlacerCore;

const POLL_INTERVAL_MS: u64 = 50;

/// The result of an operation of a [`Source`].
pub trait Pending<T>: Future<Output = Result<T, Refusal>> + Send {}

impl<T, F: Future<Output = Result<T, Refusal>> + Send> Pending<T> for F {}

/// What the source's disk has of the volumes of an index.
#[derive(Debug, Clone, Copy)]
pub struct LocalVolumes {
    pub exist: bool,
    /// They exist, or their pool is not mounted.
    pub may_exist: bool,
    /// When a task last started with them.
    pub last_start: Option<SystemTime>,
}

/// The node that leads a move. Each change of its disk is durable when the method returns.
pub trait Source: Sync {
    fn me(&self) -> NodeId;
    fn name(&self) -> String;
    fn is_alive(&self, node: NodeId) -> bool;
    /// The time of a monotonic clock.
    fn now_ms(&self) -> u64;
    fn sleep(&self, millis: u64) -> impl Future<Output = ()> + Send;

    /// The node's copy of the ledger, which may be old or empty.
    fn ledger(&self) -> Arc<Ledger>;
    /// Waits briefly until that copy has all that the placer's has.
    fn catch_up(&self) -> impl Future<Output = ()> + Send;
    /// Asks the placer for the result of [`holders`].
    fn holders(&self, key: &VolumeKey) -> impl Pending<Vec<Holder>>;
    /// Stops a task on behalf of a user. Returns when the change is committed.
    fn stop(&self, by: &Principal, call: calls::Stop) -> impl Pending<()>;
    /// Starts a task again on behalf of a user. Returns when the change is committed.
    fn restart(&self, by: &Principal, call: calls::Restart) -> impl Pending<()>;
    /// Runs a step that copies nothing on another node. Returns whether a task there uses or has used the volumes.
    fn ask_in_use(
        &self,
        node: NodeId,
        key: &VolumeKey,
        step: Step,
        timeout_ms: Option<u64>,
    ) -> impl Pending<bool>;

    /// Whether a task on this node uses the volumes.
    fn is_in_use(&self, key: &VolumeKey) -> impl Pending<bool>;
    fn local_volumes(&self, key: &VolumeKey) -> impl Pending<LocalVolumes>;
    /// Raises the generation of the volumes, and reports it.
    fn mark_used(&self, key: &VolumeKey, generation: Generation) -> impl Pending<()>;
    /// Fails if a task uses the volumes.
    fn delete_volumes(&self, key: &VolumeKey) -> impl Pending<()>;
    /// Stores the record from which a later agent concludes the move.
    fn write_move(&self, switch: Switch) -> impl Pending<()>;
    fn delete_move(&self, key: &VolumeKey) -> impl Pending<()>;
}

/// Lists the nodes that hold the volumes of an index, with the newest data last. Returns `None` unless this node is
/// the placer, and has the nodes' reports.
pub fn holders(core: &PlacerCore, key: &VolumeKey) -> Option<Vec<Holder>> {
    let (intent, view) = core.view().filter(|(_, view)| !view.gathering)?;
    let known = KnownVolumes::new(key, &intent.volumes, view, view.nodes.keys().copied());
    let is_away = |node| view.nodes.get(node).is_some_and(|node| node.status != NodeStatus::Live);
    // The placer may never have seen the report of a node that is away, and a primary reports only a mounted mirror.
    let is_mirrored = intent.volumes.get(key).is_some_and(|record| record.mirror.is_some());
    let recorded = intent.volumes.get(key).map(|record| &record.copy).filter(|copy| {
        (is_mirrored || is_away(&copy.node))
            && known.reported.iter().all(|reported| reported.node != copy.node)
    });
    let copies = known.reported.iter().chain(recorded);
    // Only the ledger stores the generation of a mirror.
    let current = known.current().filter(|_| is_mirrored);
    let copies = copies.map(|copy| current.as_ref().filter(|it| it.node == copy.node).unwrap_or(copy));
    let holder = |copy: &VolumeCopy| Holder {
        generation: copy.generation,
        node: copy.node,
        has_failed_disk: view.nodes.get(&copy.node).is_some_and(NodeView::has_failed_disk),
    };
    let mut holders: Vec<Holder> = copies.map(holder).collect();
    holders.sort();
    Some(holders)
}

/// Returns the generation just above those of all existing copies. If a task later starts with an older copy,
/// that copy reaches this generation too, and so remains the current one.
pub async fn next_generation(source: &impl Source, key: &VolumeKey) -> Result<Generation, Refusal> {
    let reported = source.holders(key).await?.pop().map(|holder| holder.generation);
    source.catch_up().await;
    let recorded = source.ledger().volumes.get(key).map(|record| record.copy.generation);
    let newest = reported.max(recorded).unwrap_or_default();
    Ok(Generation { seq: newest.seq.saturating_add(1), ..newest })
}

/// Polls `holds` until it returns true. Returns false if `patience_ms` runs out first.
pub async fn poll_until<F>(
    source: &impl Source,
    patience_ms: u64,
    holds: impl Fn() -> F,
) -> Result<bool, Refusal>
where
    F: Future<Output = Result<bool, Refusal>>,
{
    let deadline_ms = source.now_ms().saturating_add(patience_ms);
    while !holds().await? {
        if source.now_ms() >= deadline_ms {
            return Ok(false);
        }
        source.sleep(POLL_INTERVAL_MS).await;
    }
    Ok(true)
}
