//! Blobs from the image's registry, if no node has them. `pull_claims` decides which node pulls a blob.

use oci_image::{
    content::{self, ImageBlob},
    reference::Reference,
};
use tokio::time::Instant;

use super::{
    Source, Transfer, TransferEnd,
    download::{CHUNK_BYTES, write_chunk},
};
use crate::{
    fetch::pull_claims::PullClaim,
    registry::{BlobDownload, Order},
};

/// A slow pull writes partial chunks this many times per `Timing::chunk_timeout`, so that it does not look
/// stalled to other nodes.
const MIN_WRITES_PER_TIMEOUT: u32 = 8;

/// One attempt to pull a blob.
pub(super) struct RegistryPull {
    pub(super) reference: Reference,
    pub(super) order: Order,
    /// The claim is held until the blob is stored, because until then it is how other nodes find the blob
    /// here.
    pub(super) claim: PullClaim,
}

impl Transfer<'_> {
    /// Downloads the rest of the blob from the registry, as far as it sends it.
    pub(super) async fn pull(&mut self, pull: &RegistryPull) -> Result<TransferEnd, content::Error> {
        let registries = &self.images.inner.registries;
        if let Some(error) = registries.recent_failure(self.image, &self.blob.digest) {
            self.registry_error = Some(error.code());
            return Ok(TransferEnd::Interrupted(error.to_string()));
        }
        let Some(size) = self.blob.size else { return self.pull_manifest(&pull.reference).await };
        let from = match self
            .images
            .inner
            .registries
            .blob(&pull.reference, &self.blob.digest, self.received(), pull.order)
            .await
        {
            Ok(from) => from,
            Err(error) => return Ok(TransferEnd::RegistryFailed(error)),
        };
        let is_from_mirror = from.is_from_mirror;
        Ok(match self.write_download(from, &pull.claim, size).await? {
            TransferEnd::Interrupted(why) | TransferEnd::Invalid(why) if is_from_mirror => {
                TransferEnd::MirrorFailed(format!("a mirror {why}"))
            }
            TransferEnd::RegistryFailed(error) if is_from_mirror => {
                TransferEnd::MirrorFailed(error.to_string())
            }
            end => end,
        })
    }

    async fn pull_manifest(&mut self, reference: &Reference) -> Result<TransferEnd, content::Error> {
        let bytes =
            match self.images.inner.registries.manifest(&reference.with_digest(self.blob.digest)).await {
                Ok(bytes) => bytes,
                Err(error) => return Ok(TransferEnd::RegistryFailed(error)),
            };
        let size = bytes.len() as u64;
        if size > ImageBlob::MAX_MANIFEST_BYTES {
            return Ok(TransferEnd::Invalid(format!("has {size} bytes under that digest")));
        }
        let mut blob = self.images.inner.store.receive_blob(&self.blob, size)?;
        blob.write(&bytes)?;
        self.incoming = Some(blob);
        self.add_progress(Source::Registry, bytes.len());
        Ok(TransferEnd::Complete)
    }

    async fn write_download(
        &mut self,
        mut from: BlobDownload,
        claim: &PullClaim,
        size: u64,
    ) -> Result<TransferEnd, content::Error> {
        if let Some(announced) = from.size.filter(|announced| *announced != size) {
            return Ok(TransferEnd::Invalid(format!("has {announced} bytes under that digest")));
        }
        let mut blob = self.take_incoming(size)?;
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let write_interval = self.images.inner.timing.chunk_timeout / MIN_WRITES_PER_TIMEOUT;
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
                (blob, chunk) = write_chunk(self.lock, blob, chunk, filled).await?;
                chunk.clear();
                written_at = Instant::now();
                claim.advance(&blob);
                self.add_progress(Source::Registry, filled);
            }
            let got = blob.received();
            if got == size || over {
                self.incoming = Some(blob);
                return match next {
                    _ if got == size => Ok(TransferEnd::Complete),
                    Ok(_) => Ok(TransferEnd::Interrupted(format!("ended after {got} of {size} bytes"))),
                    Err(error) => Ok(TransferEnd::RegistryFailed(error)),
                };
            }
        }
    }
}
