//! Fetches all blobs of an image.

pub(crate) mod pull_claims;
pub(crate) mod shared_fetch;
pub(crate) mod transfer;
pub(crate) mod turns;

use agent_core::cell::allowance::is_distant;
use futures_util::future::join_all;
use host::sync::locked;
use model::{ids::NodeId, task::symptom::PullFailure, util::text::list};
use oci_image::{
    content::{ImageBlob, Lease},
    digest::Digest,
};
use tokio::{
    sync::watch,
    task::{JoinSet, spawn_blocking},
    time::sleep,
};
use tracing::Instrument;
use wire::images::ImageName;

use self::{
    shared_fetch::{FetchPhase, FetchProgress},
    transfer::update_progress,
};
use crate::{Fetched, Images, peer_requests::BlobLocations};

/// The maximum delay between two attempts, as a multiple of `Timing::retry_interval`.
const MAX_RETRY_FACTOR: u32 = 32;
/// A holder is needed only until the request that found it has read the image's config.
const MAX_DISTANT_HOLDERS: usize = 64;

/// A distant node that has an image's manifest and config.
pub(crate) struct DistantHolder {
    node: NodeId,
    config: Digest,
}

impl Images {
    /// Retries until the image is complete or the error is permanent. `leases` protects the completed blobs,
    /// even between attempts.
    pub(crate) async fn fetch_with_retry(
        &self,
        name: &str,
        digest: Digest,
        phase: &watch::Sender<FetchPhase>,
        leases: &mut Vec<Lease>,
    ) -> Result<Fetched, FetchError> {
        let mut lease = self.inner.store.lease();
        lease.pin(&digest);
        leases.push(lease);
        let mut members = self.inner.cell.peers.watch();
        let mut changed = self.changed();
        let mut progress = FetchProgress::default();
        let mut pause = 1;
        loop {
            members.mark_unchanged();
            changed.mark_unchanged();
            let before = progress.bytes_done;
            match self.fetch_once(name, digest, phase, leases, &mut progress).await {
                Ok(()) => {
                    let FetchProgress { sources, from_registry, bytes_done: bytes, .. } = progress;
                    return Ok(Fetched { sources: sources.into_iter().collect(), from_registry, bytes });
                }
                Err(error) if error.is_permanent() => return Err(error),
                Err(error) => {
                    tracing::debug!("{error}");
                    phase.send_replace(FetchPhase::Waiting(error));
                }
            }
            pause = if progress.bytes_done > before { 1 } else { (pause * 2).min(MAX_RETRY_FACTOR) };
            tokio::select! {
                () = sleep(self.inner.timing.retry_interval * pause) => {}
                // This cannot fail, because `self` keeps the sender alive.
                _ = changed.changed() => {}
                Ok(()) = members.changed() => {}
            }
        }
    }

    /// Returns an image's metadata. Fetches its manifest and config if they are missing, but no layers.
    pub async fn describe(
        &self,
        name: &str,
        digest: Digest,
    ) -> Result<oci_image::content::Image, FetchError> {
        if let Ok(image) = self.inner.store.image(&digest) {
            return Ok(image);
        }
        let images = self.free_if_shared(name, digest).await;
        let phase = watch::Sender::new(FetchPhase::Locating);
        let mut leases = images.fetch_from_distant_holder(name, digest, &phase).await;
        // Fetch the manifest and then the config, which is listed before the layers.
        for _ in 0..2 {
            if self.inner.store.image(&digest).is_ok() {
                break;
            }
            let Some(blob) = self.missing_blobs(name, digest).await?.into_iter().next() else { break };
            if blob.size.is_some_and(|size| size > ImageBlob::MAX_MANIFEST_BYTES) {
                // No valid config is this large.
                break;
            }
            let nodes =
                self.locate_blobs(&[blob.digest]).await.nodes.remove(&blob.digest).unwrap_or_default();
            leases.push(images.transfer(name, blob, nodes, &phase).await?);
        }
        let image = self.inner.store.image(&digest);
        image.map_err(|error| FetchError::NotAnImage {
            image: name.to_string(),
            digest,
            why: error.to_string(),
        })
    }

    /// Remembers the nearest of the nodes that have reported an image name, unless that node is close.
    pub(crate) fn note_distant_holder(&self, names: &[(NodeId, ImageName)]) {
        let peers = &self.inner.cell.peers;
        let holders = names.iter().filter_map(|(node, name)| {
            let manifest: Digest = name.digest.parse().ok()?;
            let config: Digest = name.config.as_ref()?.parse().ok()?;
            Some((manifest, DistantHolder { node: *node, config }))
        });
        if let Some((manifest, holder)) = holders.min_by_key(|(_, holder)| peers.round_trip(holder.node))
            && is_distant(peers.round_trip(holder.node))
        {
            let mut known = locked(&self.inner.distant_holders);
            if known.len() >= MAX_DISTANT_HOLDERS {
                known.clear();
            }
            known.insert(manifest, holder);
        }
    }

    /// Fetches a manifest and its config in one round trip instead of four, if a holder is known. Errors are
    /// ignored, because the caller then locates whatever is still missing.
    async fn fetch_from_distant_holder(
        &self,
        name: &str,
        manifest: Digest,
        phase: &watch::Sender<FetchPhase>,
    ) -> Vec<Lease> {
        let holder = locked(&self.inner.distant_holders).remove(&manifest);
        let Some(DistantHolder { node, config }) = holder else { return Vec::new() };
        let mut transfers = Vec::new();
        for (what, digest) in [("manifest", manifest), ("image config", config)] {
            transfers.push(self.transfer(name, ImageBlob { what, digest, size: None }, vec![node], phase));
        }
        join_all(transfers).await.into_iter().flatten().collect()
    }

    async fn fetch_once(
        &self,
        name: &str,
        digest: Digest,
        phase: &watch::Sender<FetchPhase>,
        leases: &mut Vec<Lease>,
        progress: &mut FetchProgress,
    ) -> Result<(), FetchError> {
        // The first round fetches the manifest, which lists the other blobs.
        loop {
            let blobs = self.missing_blobs(name, digest).await?;
            if blobs.is_empty() {
                return Ok(());
            }
            self.borrow_credentials(name).await;
            let digests: Vec<Digest> = blobs.iter().map(|blob| blob.digest).collect();
            let locations = self.locate_blobs(&digests).await;
            let nowhere = blobs.iter().find(|blob| !locations.nodes.contains_key(&blob.digest));
            if let Some(blob) = nowhere
                && self.inner.registries.reference(name).is_none()
            {
                return Err(self.not_found(name, blob, &locations));
            }
            progress.blobs_total = progress.blobs_done + blobs.len();
            progress.bytes_total =
                progress.bytes_done + blobs.iter().filter_map(|blob| blob.size).sum::<u64>();
            phase.send_replace(FetchPhase::Fetching(progress.clone()));
            let (new_leases, failed) = self.fetch_blobs(name, blobs, locations, phase).await;
            leases.extend(new_leases);
            if let FetchPhase::Fetching(now) = &*phase.borrow() {
                *progress = now.clone();
            }
            if let Some(error) = failed {
                return Err(error);
            }
        }
    }

    /// Transfers several blobs at a time. Each complete one has a lease. After a failure the others continue,
    /// so that they need not be transferred again.
    async fn fetch_blobs(
        &self,
        name: &str,
        blobs: Vec<ImageBlob>,
        mut locations: BlobLocations,
        phase: &watch::Sender<FetchPhase>,
    ) -> (Vec<Lease>, Option<FetchError>) {
        let mut transfers = JoinSet::new();
        for blob in blobs {
            let from = locations.nodes.remove(&blob.digest).unwrap_or_default();
            let images = self.clone();
            let name = name.to_string();
            let phase = phase.clone();
            transfers
                .spawn(async move { images.transfer(&name, blob, from, &phase).await }.in_current_span());
        }
        let mut leases = Vec::new();
        let mut failed = None;
        while let Some(result) = transfers.join_next().await {
            match result {
                Ok(Ok(lease)) => {
                    update_progress(phase, |progress| progress.blobs_done += 1);
                    leases.push(lease);
                }
                Ok(Err(error)) => failed = failed.or(Some(error)),
                Err(_) => failed = failed.or(Some(FetchError::Aborted { image: name.to_string() })),
            }
        }
        (leases, failed)
    }

    pub(crate) async fn missing_blobs(
        &self,
        name: &str,
        digest: Digest,
    ) -> Result<Vec<ImageBlob>, FetchError> {
        let store = self.inner.store.clone();
        let image = || name.to_string();
        match spawn_blocking(move || store.missing_blobs(&digest)).await {
            Ok(Ok(blobs)) => Ok(blobs),
            // The digest is right, but the content is not a manifest.
            Ok(Err(
                error @ (oci_image::content::Error::Document { .. }
                | oci_image::content::Error::LargeDocument { .. }),
            )) => Err(FetchError::NotAnImage { image: image(), digest, why: error.to_string() }),
            Ok(Err(error)) => Err(FetchError::Store { image: image(), why: error.to_string() }),
            Err(_) => Err(FetchError::Aborted { image: image() }),
        }
    }

    fn not_found(&self, name: &str, blob: &ImageBlob, locations: &BlobLocations) -> FetchError {
        FetchError::NotFound {
            image: name.to_string(),
            what: blob.what,
            digest: blob.digest,
            answered: self.node_names(locations.answered.iter().copied()),
            unanswered: self.node_names(locations.unanswered.iter().copied()),
        }
    }
}

// Why an image could not be fetched.

/// Why an image was not fetched.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    #[error(
        "image {image} is on no node that answers: {what} {digest} was requested{}; \
         load it on any node: covey image load FILE --name {image}",
        describe_queried_nodes(answered, unanswered)
    )]
    NotFound {
        image: String,
        what: &'static str,
        digest: Digest,
        answered: Vec<String>,
        unanswered: Vec<String>,
    },
    #[error("a {what} of {image} cannot be fetched: {}", why.join("; "))]
    AllSourcesFailed {
        image: String,
        what: &'static str,
        digest: Digest,
        why: Vec<String>,
        failure: Box<PullFailure>,
    },
    #[error("image {image} cannot be stored: {why}")]
    Store { image: String, why: String },
    #[error("{digest} is not an image, and cannot run as {image}: {why}")]
    NotAnImage { image: String, digest: Digest, why: String },
    #[error("the fetch of image {image} was aborted")]
    Aborted { image: String },
}

impl FetchError {
    /// Classifies the error for `covey why`.
    pub fn pull_failure(&self) -> PullFailure {
        match self {
            FetchError::NotFound { .. } => PullFailure::NoSource,
            FetchError::AllSourcesFailed { failure, .. } => PullFailure::clone(failure),
            FetchError::Store { .. } | FetchError::NotAnImage { .. } | FetchError::Aborted { .. } => {
                PullFailure::Other
            }
        }
    }

    pub(crate) fn is_permanent(&self) -> bool {
        matches!(self, FetchError::NotAnImage { .. })
    }
}

pub(crate) fn describe_queried_nodes(answered: &[String], unanswered: &[String]) -> String {
    match (answered, unanswered) {
        ([], []) => ", but this node sees no others".into(),
        ([], unanswered) => format!("; {} did not answer", list(unanswered)),
        (answered, []) => format!(" from {}", list(answered)),
        (answered, unanswered) => {
            format!(" from {}; {} did not answer", list(answered), list(unanswered))
        }
    }
}
