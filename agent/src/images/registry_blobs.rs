//! Blobs from the image's registry, if no node has them. `pull_claims` decides which node pulls a blob.

use oci::{
    content::{ImageBlob, IncomingBlob},
    reference::Reference,
};
use tokio::{sync::watch, time::Instant};

use super::{
    FetchPhase, Images,
    pull_claims::PullClaim,
    registry::{BlobDownload, Order, RegistryError},
    transfer::{TransferEnd, received, update_progress, write_chunk},
};

/// Bytes that are written at once.
const CHUNK_BYTES: usize = 256 << 10;
/// A slow pull writes smaller chunks, so many in each `Timing::chunk_timeout`. Otherwise it would look stopped to other nodes.
const MIN_WRITES_PER_TIMEOUT: u32 = 8;
/// After a failure, the registry is asked for the same blob again after `Timing::retry_interval` times this.
const FAILURE_RETRY_FACTOR: u32 = 60;

/// One attempt to pull a blob.
pub(super) struct RegistryPull {
    pub(super) reference: Reference,
    pub(super) order: Order,
    /// It lasts until the blob is stored: other nodes could not know earlier that it is here.
    pub(super) claim: PullClaim,
}

impl Images {
    /// Downloads the rest of the blob from the registry, as far as it sends it.
    pub(super) async fn pull_from_registry(
        &self,
        pull: &RegistryPull,
        wanted: &ImageBlob,
        incoming: &mut Option<IncomingBlob>,
        phase: &watch::Sender<FetchPhase>,
    ) -> TransferEnd {
        let registries = &self.0.registries;
        if let Some(error) = registries.recent_failure(&wanted.digest) {
            return TransferEnd::Interrupted(error.to_string());
        }
        let before = received(incoming);
        let end = match wanted.size {
            None => self.pull_manifest(&pull.reference, wanted, incoming, phase).await,
            Some(size) => self.pull_blob(pull, wanted, size, incoming, phase).await,
        };
        match end {
            Ok(end) => end,
            Err(error) => {
                if received(incoming) == before {
                    registries.note_failure(
                        &wanted.digest,
                        &error,
                        self.0.timing.retry_interval * FAILURE_RETRY_FACTOR,
                    );
                }
                TransferEnd::Interrupted(error.to_string())
            }
        }
    }

    async fn pull_manifest(
        &self,
        reference: &Reference,
        wanted: &ImageBlob,
        incoming: &mut Option<IncomingBlob>,
        phase: &watch::Sender<FetchPhase>,
    ) -> Result<TransferEnd, RegistryError> {
        let bytes = self.0.registries.manifest(&reference.with_digest(wanted.digest)).await?;
        let size = bytes.len() as u64;
        if size > ImageBlob::MAX_MANIFEST_BYTES {
            return Ok(TransferEnd::Invalid(format!("has {size} bytes under that digest")));
        }
        let made = self.0.store.receive_blob(wanted, size).and_then(|mut blob| {
            blob.write(&bytes)?;
            Ok(blob)
        });
        match made {
            Ok(blob) => *incoming = Some(blob),
            Err(error) => return Ok(TransferEnd::LocalError(error.to_string())),
        }
        self.add_progress(reference, bytes.len(), phase);
        Ok(TransferEnd::Complete)
    }

    async fn pull_blob(
        &self,
        pull: &RegistryPull,
        wanted: &ImageBlob,
        size: u64,
        incoming: &mut Option<IncomingBlob>,
        phase: &watch::Sender<FetchPhase>,
    ) -> Result<TransferEnd, RegistryError> {
        let from =
            self.0.registries.blob(&pull.reference, &wanted.digest, received(incoming), pull.order).await?;
        let is_from_mirror = from.is_from_mirror;
        match self.write_download(from, pull, (wanted, size), incoming, phase).await {
            Ok(TransferEnd::Interrupted(why) | TransferEnd::Invalid(why)) if is_from_mirror => {
                Ok(TransferEnd::MirrorFailed(format!("a mirror {why}")))
            }
            Err(error) if is_from_mirror => Ok(TransferEnd::MirrorFailed(error.to_string())),
            end => end,
        }
    }

    async fn write_download(
        &self,
        mut from: BlobDownload,
        pull: &RegistryPull,
        (wanted, size): (&ImageBlob, u64),
        incoming: &mut Option<IncomingBlob>,
        phase: &watch::Sender<FetchPhase>,
    ) -> Result<TransferEnd, RegistryError> {
        if let Some(said) = from.size.filter(|said| *said != size) {
            return Ok(TransferEnd::Invalid(format!("has {said} bytes under that digest")));
        }
        let mut blob = match incoming.take() {
            Some(blob) => blob,
            None => match self.0.store.receive_blob(wanted, size) {
                Ok(blob) => blob,
                Err(error) => return Ok(TransferEnd::LocalError(error.to_string())),
            },
        };
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let write_interval = self.0.timing.chunk_timeout / MIN_WRITES_PER_TIMEOUT;
        let mut written_at = Instant::now();
        loop {
            let left = usize::try_from(size - blob.received()).unwrap_or(usize::MAX);
            let next = match chunk.len() < left {
                true => from.next_chunk().await,
                false => Ok(None),
            };
            let over = !matches!(next, Ok(Some(_)));
            if let Ok(Some(bytes)) = &next {
                chunk.extend_from_slice(bytes);
            }
            // Bytes beyond the size are ignored.
            chunk.truncate(left);
            let is_due = chunk.len() >= CHUNK_BYTES.min(left) || written_at.elapsed() >= write_interval;
            if !chunk.is_empty() && (over || is_due) {
                let filled = chunk.len();
                let result;
                (blob, chunk, result) = write_chunk(blob, chunk, filled).await;
                chunk.clear();
                if let Err(error) = result {
                    return Ok(TransferEnd::LocalError(error.to_string()));
                }
                written_at = Instant::now();
                pull.claim.advance(&blob);
                self.add_progress(&pull.reference, filled, phase);
            }
            let got = blob.received();
            if got == size || over {
                *incoming = Some(blob);
                return match next {
                    _ if got == size => Ok(TransferEnd::Complete),
                    Ok(_) => Ok(TransferEnd::Interrupted(format!("ended after {got} of {size} bytes"))),
                    Err(error) => Err(error),
                };
            }
        }
    }

    fn add_progress(&self, reference: &Reference, bytes: usize, phase: &watch::Sender<FetchPhase>) {
        let name = self.registry_name(reference);
        update_progress(phase, |progress| {
            progress.bytes_done += bytes as u64;
            progress.bytes_total = progress.bytes_total.max(progress.bytes_done);
            progress.sources.insert(name);
            progress.from_registry = true;
        });
    }

    /// The registry's name for messages, where nodes have theirs.
    pub(super) fn registry_name(&self, reference: &Reference) -> String {
        format!("registry {}", self.0.registries.registry_host(reference))
    }
}
