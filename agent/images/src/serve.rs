//! Handles image requests from other nodes.

use std::{os::unix::fs::FileExt, sync::Arc, time::Duration};

use api::documents::images::NodePruned;
use gossip::{frame::FrameError, transport::Stream};
use model::error::{ErrorCode, Refusal};
use oci_image::digest::Digest;
use tokio::{
    io::AsyncWriteExt,
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use wire::{
    images::{ImageRequest, ImageResponse, StoredBlob},
    peer_request::PeerResponse,
};

use crate::{Images, fetch::pull_claims::Readable, invalid};

/// How long a request for a blob waits for a free slot. Then it is refused as busy.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);
/// A receiver that accepts no chunk for this time counts as gone.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of the buffer for each outgoing blob, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// The maximum number of digests in one request.
const MAX_DIGESTS: usize = 10_000;
/// The priority of blob streams, which is lower than that of any other stream on the connection.
const STREAM_PRIORITY: i32 = -1;
/// Time between two progress reports of a replica.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Handles one request. If the sender is gone, the response is dropped.
pub async fn handle_request(request: ImageRequest, mut stream: Stream, images: &Images) {
    match answer(request, &mut stream, images).await {
        Ok(()) => stream.finish().await,
        Err(error) => tracing::debug!("an image response was interrupted: {error}"),
    }
}

async fn answer(request: ImageRequest, stream: &mut Stream, images: &Images) -> Result<(), FrameError> {
    let changed = |changed| ImageResponse::Changed { changed };
    let response = match request {
        ImageRequest::Have { digests } => images.held_blobs(&digests),
        ImageRequest::HaveInImages { manifests, digests } => images.blobs_in_images(manifests, digests).await,
        ImageRequest::Blob { digest, from } => return images.send_blob(&digest, from, stream).await,
        ImageRequest::Names { reference } => {
            images.local_names(reference).await.map(|names| ImageResponse::Names { names })
        }
        ImageRequest::Copy { name } => {
            let mut copying = std::pin::pin!(images.store_replica(&name));
            loop {
                tokio::select! {
                    done = &mut copying => break done.map(changed),
                    () = sleep(PROGRESS_INTERVAL) => {}
                }
                let (done, total) = images.fetch_progress(&name.digest);
                respond(stream, Ok(ImageResponse::Copying { done, total })).await?;
            }
        }
        ImageRequest::Remove { reference } => {
            images.remove_local(&reference).await.map(|gone| changed(gone.is_some()))
        }
        ImageRequest::Prune { unused_ms, loaded } => {
            let NodePruned { images, freed_bytes, trouble, kept, .. } =
                images.prune_local(unused_ms, loaded).await;
            Ok(ImageResponse::Collected { images, freed_bytes, trouble, kept })
        }
        ImageRequest::Credentials { registries } => images.merge_credentials(registries).map(changed),
        ImageRequest::Loaded { name } => {
            let removed = images.remove_superseded(&name);
            images.notify_changed();
            images.refund_if_shared(&name).await;
            removed.map(changed)
        }
        ImageRequest::Resolution { reference } => {
            Ok(ImageResponse::Resolution { pinned: images.inner.resolutions.latest(&reference) })
        }
        ImageRequest::IsShared { reference, digest } => {
            images.is_shared_here(&reference, &digest).await.map(|shared| ImageResponse::Shared { shared })
        }
    };
    respond(stream, response).await
}

async fn respond(stream: &mut Stream, response: Result<ImageResponse, Refusal>) -> Result<(), FrameError> {
    let response = response.map_or_else(PeerResponse::Refused, PeerResponse::Image);
    stream.write(&response).await
}

/// Sends raw bytes, unless the receiver is stuck.
async fn write(stream: &mut Stream, bytes: &[u8]) -> Result<(), FrameError> {
    let stuck = |_| FrameError::Broken(std::io::ErrorKind::TimedOut.into());
    let sent = timeout(WRITE_TIMEOUT, stream.outgoing.write_all(bytes)).await.map_err(stuck)?;
    sent.map_err(|error| FrameError::Broken(error.into()))
}

impl Images {
    fn held_blobs(&self, digests: &[String]) -> Result<ImageResponse, Refusal> {
        if digests.len() > MAX_DIGESTS {
            return Err(invalid(format_args!(
                "{} digests in one request; at most {MAX_DIGESTS} are allowed",
                digests.len()
            )));
        }
        let known: Vec<Digest> = digests.iter().filter_map(|digest| digest.parse().ok()).collect();
        // Read the claims first. A claim ends only after its blob is stored, so a blob that completes in
        // between appears in at least one list.
        let coming = self.pulls_under_way(&known);
        let held = digests.iter().filter_map(|digest| {
            let size = self.inner.store.blob_size(&digest.parse().ok()?)?;
            Some(StoredBlob { digest: digest.clone(), size })
        });
        Ok(ImageResponse::Blobs { blobs: held.collect(), coming })
    }

    /// Sends a stored blob, or relays one that this node is still pulling. The receiver verifies it.
    async fn send_blob(&self, digest: &str, from: u64, stream: &mut Stream) -> Result<(), FrameError> {
        // This fails only on a closed stream, which the next write reports.
        let _ = stream.outgoing.set_priority(STREAM_PRIORITY);
        let digest: Digest = match digest.parse() {
            Ok(digest) => digest,
            Err(error) => return respond(stream, Err(invalid(error))).await,
        };
        // A pull has its own slots, because it occupies them for as long as the registry takes.
        let pull = self.pull_of(&digest);
        let slots = pull.as_ref().map_or(&self.inner.outgoing, |pull| &*pull.receivers);
        let Ok(Ok(_permit)) = timeout(QUEUE_TIMEOUT, slots.acquire()).await else {
            let refusal = Refusal::new(ErrorCode::Busy, "too many transfers from this node", None);
            return respond(stream, Err(refusal)).await;
        };
        if let Some(mut readable) = pull.as_ref().map(|pull| pull.readable.clone())
            && let Some(begun) = wait_for(&mut readable, |_| true).await
        {
            return send_chunks(&digest, readable, from, begun.size, stream).await;
        }
        match self.inner.store.blob(&digest) {
            Ok((file, size)) => {
                let (_, whole) = watch::channel(Some(Readable { file: Arc::new(file), size, written: size }));
                send_chunks(&digest, whole, from, size, stream).await
            }
            Err(error) => respond(stream, Err(Refusal::new(ErrorCode::NotFound, error, None))).await,
        }
    }
}

/// Waits until the readable part of a blob satisfies `is_wanted`. Returns `None` if it will no longer change.
async fn wait_for(
    readable: &mut watch::Receiver<Option<Readable>>,
    is_wanted: impl Fn(&Readable) -> bool,
) -> Option<Readable> {
    let found = readable.wait_for(|readable| readable.as_ref().is_some_and(&is_wanted)).await;
    found.ok().and_then(|readable| (*readable).clone())
}

/// Sends the bytes of a blob from the offset `from` on, as they become readable. If its pull fails or its file is truncated, the
/// receiver notices the early end.
async fn send_chunks(
    digest: &Digest,
    mut readable: watch::Receiver<Option<Readable>>,
    mut from: u64,
    size: u64,
    stream: &mut Stream,
) -> Result<(), FrameError> {
    stream.write(&PeerResponse::Image(ImageResponse::Blob { size })).await?;
    let mut chunk = vec![0; CHUNK_BYTES];
    while from < size {
        let more = tokio::select! {
            biased;
            more = wait_for(&mut readable, move |readable| readable.written > from) => more,
            // The receiver has stopped reading; the reason does not matter.
            _ = stream.outgoing.stopped() => None,
        };
        let Some(Readable { file, written, .. }) = more else { return Ok(()) };
        let wanted = usize::try_from(written - from).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        let read;
        (chunk, read) = spawn_blocking(move || {
            let read = file.read_at(&mut chunk[..wanted], from);
            (chunk, read)
        })
        .await
        .map_err(|broken| FrameError::Broken(broken.into()))?;
        let n = match read {
            Ok(0) => return Ok(()),
            Ok(n) => n,
            Err(error) => {
                tracing::warn!("blob {digest} cannot be read: {error}");
                return Err(FrameError::Broken(error));
            }
        };
        write(stream, &chunk[..n]).await?;
        from += n as u64;
    }
    stream.outgoing.flush().await.map_err(FrameError::Broken)
}
