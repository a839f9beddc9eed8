//! Garbage collection of unused images: by age, under disk pressure, and by `covey image prune`. Each node
//! collects its own images. Images of jobs in the ledger and of runs on this node are kept, and so are running
//! transfers. An image that was loaded from a file may exist nowhere else, so it is removed only on request.
//! The copy of a mounted folder is an exception, because only the release that has uploaded it can use it.
//! The images of stopped jobs, and of each stack's current and previous release, are always kept, except for
//! spent seeds (see `seeds`). Those of its older releases are kept while the disk has room.

use std::{collections::BTreeSet, path::Path, time::Duration};

use agent_core::eviction::log_retention::{DiskNeed, MaxAges};
use agent_member::dir::DirError;
use api::documents::images::NodePruned;
use host::clock;
use model::{
    error::Refusal,
    image::{Pinned, folder},
    util::text::{counted, list},
};
use oci_image::{
    content::{self, Store, StoredImage},
    digest::Digest,
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use wire::images::{ImageRequest, ImageResponse};

use crate::{Images, availability::manifests, format_bytes, push::RESUME_TIMEOUT};

/// Determines when unused images and the leftovers of ended runs are removed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GcPolicy {
    /// Images that no job has used for this time are removed.
    pub max_unused_age: Duration,
    /// The logs and files of a run are kept for this time after its end.
    pub max_ended_age: Duration,
    /// The log of a failed run is kept for this time, but at least as long as other logs.
    pub max_failed_age: Duration,
    /// Usage of the data directory's file system, in percent. Above the high threshold, the images that were
    /// unused for the longest time are removed until usage is below the low one.
    pub high_threshold_percent: u8,
    pub low_threshold_percent: u8,
}

impl Default for GcPolicy {
    fn default() -> GcPolicy {
        GcPolicy {
            max_unused_age: Duration::from_secs(7 * 24 * 3600),
            max_ended_age: Duration::from_secs(24 * 3600),
            max_failed_age: Duration::from_secs(7 * 24 * 3600),
            high_threshold_percent: 85,
            low_threshold_percent: 75,
        }
    }
}

/// The logs and files that ended runs have left on the disk, which the garbage collector deletes after the unused images.
/// Both methods block.
pub trait EndedRuns: Clone + Send + Sync + 'static {
    /// Deletes everything that has reached its maximum age, and logs any failure.
    fn delete_expired(&self, ages: MaxAges);

    /// Deletes files and then logs that are older than `min_age`, until `enough` returns true. Returns the number of runs
    /// whose logs were deleted.
    fn free_space(
        &self,
        need: DiskNeed,
        min_age: Duration,
        enough: impl Fn() -> bool,
    ) -> Result<usize, DirError>;
}

/// The interval between checks of disk usage.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(200);
const MAX_AGE_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Images used within this time are kept even under disk pressure, because they were probably fetched for a
/// task that is about to start.
const MIN_UNUSED_AGE_MS: u64 = 10 * 60_000;

/// Runs the garbage collection, for as long as the agent runs.
pub async fn collect_garbage(images: Images, policy: GcPolicy, ended_runs: impl EndedRuns) {
    let every = (policy.max_unused_age.min(policy.max_ended_age) / 10)
        .clamp(Duration::from_secs(1), MAX_AGE_CHECK_INTERVAL);
    let mut last_check = Instant::now();
    let mut is_full = false;
    let mut changed = images.changed();
    loop {
        // A few releases in a row can fill the disk within one interval, and each lets go of an older image.
        let cell = &images.inner.cell;
        let stacks = cell.state().stacks.clone();
        tokio::select! {
            _ = changed.changed() => {}
            () = cell.wait_until(|| !cell.state().stacks.changes_since(&stacks).is_empty()), if is_full => {}
            () = sleep(every.min(DISK_CHECK_INTERVAL)) => {}
        }
        sleep(MIN_CHECK_INTERVAL).await;
        images.inner.pushed.expire(RESUME_TIMEOUT);
        if images.inner.cell.state().cell.is_none() {
            // It is not known yet which images the cell's jobs use.
            continue;
        }
        if last_check.elapsed() >= every {
            last_check = Instant::now();
            images.collect_unused(&policy, &ended_runs).await;
        }
        is_full = images.collect_under_disk_pressure(&policy, is_full, &ended_runs).await;
    }
}

impl Images {
    /// Removes images that no job has used for `unused_ms` from all nodes that respond. With `loaded`, this
    /// includes images that were loaded from files.
    pub async fn prune(&self, unused_ms: u64, loaded: bool) -> (Vec<NodePruned>, Vec<String>) {
        let others = self.request_each(self.other_members(), ImageRequest::Prune { unused_ms, loaded });
        let (here, others) = tokio::join!(self.prune_local(unused_ms, loaded), others);
        let mut all = vec![here];
        let mut unanswered = Vec::new();
        for (node, answer) in others {
            let node = self.node_name(node);
            match answer
                .inspect_err(|error| tracing::warn!("cannot remove unused images from {node}: {error}"))
            {
                Ok(ImageResponse::Collected { images, freed_bytes, trouble, kept }) => {
                    all.push(NodePruned { node, images, freed_bytes, trouble, kept });
                }
                _ => unanswered.push(node),
            }
        }
        all.sort_by(|a, b| a.node.cmp(&b.node));
        unanswered.sort();
        (all, unanswered)
    }

    pub(crate) async fn prune_local(&self, unused_ms: u64, loaded: bool) -> NodePruned {
        let until = clock::machine_now().wall_ms.saturating_sub(unused_ms);
        let select = move |all: &mut Vec<StoredImage>| {
            all.retain(|held| held.used_ms <= until && (loaded || !held.loaded))
        };
        let pruned = self.collect(select, unused_ms == 0).await;
        let node = self.node_name(self.inner.cell.me());
        let pruned = match pruned {
            Ok(pruned) => NodePruned { node, ..pruned },
            Err(refusal) => NodePruned { node, trouble: Some(refusal.message), ..NodePruned::default() },
        };
        self.log_pruned(&pruned, "on request");
        pruned
    }

    async fn collect_unused(&self, policy: &GcPolicy, ended_runs: &impl EndedRuns) {
        // Running images count as used until now.
        self.mark_images_in_use().await;
        let until = clock::file_cutoff_ms(clock::millis(policy.max_unused_age));
        let store = self.inner.store.clone();
        let history = self.history_images();
        let expired = move |all: &mut Vec<StoredImage>| {
            // A date in the future comes from a wrong clock, and would keep the image until then.
            let now_ms = clock::machine_now().wall_ms;
            all.iter().filter(|held| held.used_ms > now_ms).for_each(|held| store.mark_used(&held.digest));
            all.retain(|held| {
                held.used_ms <= until && is_expendable(held) && !history.contains(&held.digest)
            });
        };
        match self.collect(expired, false).await {
            Ok(pruned) => self.log_pruned(&pruned, "unused for a long time"),
            Err(refusal) => tracing::warn!("cannot remove unused images: {refusal}"),
        }
        let ages = MaxAges { normal: policy.max_ended_age, failed: policy.max_failed_age };
        let ended_runs = ended_runs.clone();
        if let Err(error) = spawn_blocking(move || ended_runs.delete_expired(ages)).await {
            tracing::warn!("the deletion of old logs and files was interrupted: {error}");
        }
    }

    /// Frees space if disk usage is above the high threshold. Returns whether the disk is still too full.
    async fn collect_under_disk_pressure(
        &self,
        policy: &GcPolicy,
        was_full: bool,
        ended_runs: &impl EndedRuns,
    ) -> bool {
        let used = async || self.blocking(|store| Ok(disk_usage_percent(store.root()))).await.ok().flatten();
        let Some(before) = used().await.filter(|used| *used > policy.high_threshold_percent) else {
            return false;
        };
        let below = policy.low_threshold_percent;
        let root = self.inner.store.root().to_path_buf();
        let enough = move || disk_usage_percent(&root).is_none_or(|used| used <= below);
        let removed = self.free_until(enough, ended_runs, DiskNeed::Tidy).await;
        let now = used().await.unwrap_or(before);
        self.log_pruned(&removed, &format!("because the disk was {before} % full; now it is {now} % full"));
        if now > policy.high_threshold_percent && !was_full {
            let text = format!(
                "the disk of {} is {now} % full, and only images that are in use or were loaded from files are left: free some space",
                self.inner.store.root().display()
            );
            tracing::warn!("{text}");
            self.inner.journal.node("disk_full", text);
        }
        now > policy.high_threshold_percent
    }

    /// Frees disk space so that no task needs to be evicted: removes unused images, and retained files and logs
    /// of ended runs.
    pub async fn free_disk_space(
        &self,
        ended_runs: &impl EndedRuns,
        enough: impl Fn() -> bool + Send + Sync + 'static,
    ) {
        let removed = self.free_until(enough, ended_runs, DiskNeed::Urgent).await;
        self.log_pruned(&removed, "because of disk pressure");
    }

    /// Removes unused images, the oldest first, then retained files, then expendable logs, until `enough`.
    async fn free_until(
        &self,
        enough: impl Fn() -> bool + Send + Sync + 'static,
        ended_runs: &impl EndedRuns,
        need: DiskNeed,
    ) -> NodePruned {
        self.mark_images_in_use().await;
        let mut removed = NodePruned::default();
        // Until the ledger arrives, we do not know which images the cell's jobs use.
        while self.inner.cell.state().cell.is_some() && !enough() {
            match self.collect_oldest().await {
                Ok(one) if one.images.is_empty() && one.freed_bytes == 0 => break,
                Ok(one) => {
                    removed.images.extend(one.images);
                    removed.freed_bytes += one.freed_bytes;
                }
                Err(refusal) => {
                    tracing::warn!("disk pressure: cannot remove unused images: {refusal}");
                    break;
                }
            }
        }
        if !enough() {
            let min_age = match need {
                DiskNeed::Tidy => Duration::from_millis(MIN_UNUSED_AGE_MS),
                DiskNeed::Urgent => Duration::ZERO,
            };
            let ended_runs = ended_runs.clone();
            let deleted = spawn_blocking(move || ended_runs.free_space(need, min_age, enough));
            match deleted.await {
                Ok(Ok(count @ 1..)) => {
                    let text =
                        format!("deleted the logs of {} to free disk space", counted(count, "ended run"));
                    self.inner.journal.node("logs_deleted", text);
                }
                Ok(Err(error)) => tracing::warn!("cannot delete logs of ended runs: {error}"),
                Ok(Ok(0)) | Err(_) => {}
            }
        }
        removed
    }

    /// The manifests that any release of a stack names.
    fn history_images(&self) -> BTreeSet<Digest> {
        let ledger = self.inner.cell.state();
        let images = ledger.stacks.values().flat_map(|stack| stack.history_images());
        images.flat_map(|image| manifests(Pinned(image))).collect()
    }

    /// Removes the image that was unused for the longest time, if there is one. Those of old releases go last.
    async fn collect_oldest(&self) -> Result<NodePruned, Refusal> {
        let fresh = clock::machine_now().wall_ms.saturating_sub(MIN_UNUSED_AGE_MS);
        let history = self.history_images();
        let oldest = move |all: &mut Vec<StoredImage>| {
            // An image of an old release was not fetched for a task that is about to start.
            all.retain(|held| {
                is_expendable(held) && (held.used_ms < fresh || history.contains(&held.digest))
            });
            all.sort_by_key(|held| (history.contains(&held.digest), held.used_ms));
            all.truncate(1);
        };
        self.collect(oldest, false).await
    }

    /// Removes the unused images that remain in the list after `select` has filtered it.
    pub(crate) async fn collect(
        &self,
        select: impl FnOnce(&mut Vec<StoredImage>) + Send + 'static,
        all_partial: bool,
    ) -> Result<NodePruned, Refusal> {
        if all_partial {
            self.inner.pushed.expire(Duration::ZERO);
        }
        let in_use = self.in_use().await?;
        self.blocking(move |store| {
            let unused = candidates(store, &in_use)?;
            let mut held = unused.clone();
            select(&mut held);
            let (went, collected) = store.collect_images(&held, &in_use)?;
            let kept = unused.iter().filter(|image| image.loaded && !held.contains(image));
            let kept = kept.flat_map(|image| &image.names).map(ToString::to_string).collect();
            Ok(NodePruned { kept, ..pruned(&went, collected.bytes() + store.collect_partial(all_partial)?) })
        })
        .await
    }

    /// Updates the time of last use of all images that are in use.
    async fn mark_images_in_use(&self) {
        let Ok(in_use) = self.in_use().await else { return };
        let noted = self.blocking(move |store| {
            in_use.iter().for_each(|digest| store.mark_used(digest));
            Ok(())
        });
        // The closure returns no error, so this fails only when the agent is shutting down.
        drop(noted.await);
    }

    pub(crate) fn log_pruned(&self, pruned: &NodePruned, why: &str) {
        if pruned.images.is_empty() && pruned.freed_bytes == 0 {
            return;
        }
        let what = match pruned.images.as_slice() {
            [] => "partial and unnamed image content".to_string(),
            images => list(images),
        };
        let text = format!("removed {what}, {why}; freed {}", format_bytes(pruned.freed_bytes));
        // The list can have the private names of several users, so none of them may own the event.
        let is_private = pruned.images.iter().any(|name| crate::names::private_names::is_private(name));
        self.inner.journal.node_for(is_private.then(|| ledger::ROOT.to_owned()), "images_collected", text);
        self.notify_changed();
    }
}

/// Images that no job and no run uses. Images built on this node are kept: a restart would not create them
/// again.
fn candidates(store: &Store, in_use: &[Digest]) -> Result<Vec<StoredImage>, content::Error> {
    let in_use: BTreeSet<&Digest> = in_use.iter().collect();
    let held = store.stored_images()?.into_iter();
    Ok(held.filter(|held| !held.built_here && !in_use.contains(&held.digest)).collect())
}

/// Whether an unused image may be removed without a request.
fn is_expendable(image: &StoredImage) -> bool {
    !image.loaded || image.names.iter().all(|name| folder::upload_name(&name.to_string()).is_some())
}

fn pruned(went: &[StoredImage], freed_bytes: u64) -> NodePruned {
    let shown = |held: &StoredImage| match held.names.as_slice() {
        [] => vec![held.digest.to_string()],
        names => names.iter().map(ToString::to_string).collect(),
    };
    let images = went.iter().flat_map(shown).collect();
    NodePruned { images, freed_bytes, ..NodePruned::default() }
}

/// Usage of the file system's blocks or inodes in percent, whichever is higher. Like `df`, it leaves out the blocks reserved for root.
fn disk_usage_percent(path: &Path) -> Option<u8> {
    let stat = nix::sys::statvfs::statvfs(path).ok()?;
    let used = stat.blocks().saturating_sub(stat.blocks_free());
    let all = used + stat.blocks_available();
    // A file system that allocates inodes on demand reports none.
    let of_inodes = (stat.files().saturating_sub(stat.files_free()) * 100).checked_div(stat.files());
    u8::try_from((used * 100).checked_div(all)?.max(of_inodes.unwrap_or(0))).ok()
}
