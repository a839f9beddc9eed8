//! Contacts a registry for a node that cannot reach it. The response is streamed and not stored. A request is
//! never passed on to a third node, so there are no loops.

use gossip::{frame::FrameError, transport::Stream};
use model::error::{ErrorCode, Refusal};
use oci_image::digest::Digest;
use tokio::time::timeout;
use wire::images::{ImageResponse, ProxyRequest, ProxyTarget};

use super::{QUEUE_TIMEOUT, STREAM_PRIORITY, respond, write};
use crate::{
    Images, invalid,
    registry::{BlobDownload, Order, RegistryError},
};

/// No image may be larger than this, so a blob is cut off here.
const MAX_BLOB_BYTES: u64 = 32 << 30;

enum Content {
    Reachable,
    Manifest(Vec<u8>),
    Blob(BlobDownload),
}

pub(super) async fn answer(
    request: &ProxyRequest,
    stream: &mut Stream,
    images: &Images,
) -> Result<(), FrameError> {
    let place = match &request.tenant {
        Some(tenant) => timeout(QUEUE_TIMEOUT, images.inner.proxied_per_tenant.enter(tenant)).await.map(Some),
        None => Ok(None),
    };
    let Ok(_place) = place else {
        let refusal = Refusal::new(ErrorCode::Busy, "it handles too many pulls for this owner", None);
        return respond(stream, Err(refusal)).await;
    };
    let Ok(_permit) = images.inner.proxied.try_acquire() else {
        let refusal = Refusal::new(ErrorCode::Busy, "it handles too many pulls for other nodes", None);
        return respond(stream, Err(refusal)).await;
    };
    match ask_registry(request, images).await {
        Err(refusal) => respond(stream, Err(refusal)).await,
        Ok(Content::Reachable) => respond(stream, Ok(ImageResponse::Reachable)).await,
        Ok(Content::Manifest(bytes)) => {
            let size = Some(bytes.len() as u64);
            respond(stream, Ok(ImageResponse::Proxied { size, from_mirror: false })).await?;
            write(stream, &bytes).await
        }
        Ok(Content::Blob(download)) => forward_blob(download, stream).await,
    }
}

async fn ask_registry(request: &ProxyRequest, images: &Images) -> Result<Content, Refusal> {
    let registries = &images.inner.registries;
    let reference = registries.check_proxy_request(request).map_err(invalid)?;
    let refused = |error: RegistryError| Refusal::new(error.code(), error, None);
    match &request.target {
        ProxyTarget::Probe => match registries.probe(&reference).await {
            Ok(()) => Ok(Content::Reachable),
            Err(error) if error.is_unreachable() => {
                Err(Refusal::new(ErrorCode::Unreachable, "it cannot reach the registry", None))
            }
            Err(error) => Err(refused(error)),
        },
        ProxyTarget::Manifest => {
            registries.manifest(&reference, None).await.map(Content::Manifest).map_err(refused)
        }
        ProxyTarget::Blob { digest, from, registry_first } => {
            let digest = digest.parse::<Digest>().map_err(invalid)?;
            if *from > MAX_BLOB_BYTES {
                return Err(invalid("the offset is beyond the maximum size of a blob"));
            }
            let order = if *registry_first { Order::RegistryFirst } else { Order::MirrorsFirst };
            registries.blob(&reference, &digest, *from, order).await.map(Content::Blob).map_err(refused)
        }
    }
}

/// If the download fails, the receiver notices the early end and requests the rest.
async fn forward_blob(mut download: BlobDownload, stream: &mut Stream) -> Result<(), FrameError> {
    // This fails only on a closed stream, which the next write reports.
    let _ = stream.outgoing.set_priority(STREAM_PRIORITY);
    let response = ImageResponse::Proxied { size: download.size, from_mirror: download.is_from_mirror };
    respond(stream, Ok(response)).await?;
    let mut sent = 0;
    while sent < MAX_BLOB_BYTES {
        let next = download.next_chunk().await;
        let next = next.map_err(|error| FrameError::Broken(std::io::Error::other(error)))?;
        let Some(chunk) = next else { break };
        write(stream, &chunk).await?;
        sent += chunk.len() as u64;
    }
    Ok(())
}
