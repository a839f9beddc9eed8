//! Images and workers: a worker gets the blobs and the registry passwords of its own tasks' images, and no
//! others (PROTOCOL need-to-know).

use std::collections::BTreeSet;

use gossip::transport::Stream;
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
    image::Pinned,
};
use oci_image::digest::Digest;
use tokio::task::spawn_blocking;
use wire::{
    images::{Credential, ImageRequest},
    peer_request::{PeerResponse, worker},
};

use crate::{Images, handle_request};

/// Handles a request from the worker `from` as if this node had only the images of that worker's tasks.
pub async fn handle_for_worker(from: NodeId, request: ImageRequest, mut stream: Stream, images: &Images) {
    let allowed = images.blobs_for(from).await;
    let is_allowed = |digest: &String| digest.parse().is_ok_and(|digest| allowed.contains(&digest));
    match request {
        ImageRequest::Have { mut digests } => {
            digests.retain(is_allowed);
            handle_request(ImageRequest::Have { digests }, stream, images).await
        }
        ImageRequest::Blob { ref digest, .. } | ImageRequest::IsShared { ref digest, .. }
            if is_allowed(digest) =>
        {
            handle_request(request, stream, images).await
        }
        _ => {
            let refusal = Refusal::new(ErrorCode::Worker, "no task of this worker needs that", None);
            if stream.write(&PeerResponse::Refused(refusal)).await.is_ok() {
                stream.finish().await;
            }
        }
    }
}

impl Images {
    /// The images of a worker's tasks: each name with the text of a `Pinned`.
    fn entrusted_to(&self, worker: NodeId) -> BTreeSet<(String, String)> {
        let entrusted = self.inner.cell.state().entrusted_to(worker);
        entrusted.tasks.values().flat_map(|task| &task.images).cloned().collect()
    }

    async fn blobs_for(&self, worker: NodeId) -> BTreeSet<Digest> {
        let images = self.entrusted_to(worker);
        let store = self.inner.store.clone();
        let blobs = spawn_blocking(move || {
            let manifests = images.iter().flat_map(|(_, pinned)| Pinned(pinned).manifests());
            let manifests = manifests.filter_map(|(_, manifest)| manifest.parse::<Digest>().ok());
            manifests.flat_map(|manifest| store.blobs_of(&manifest).into_iter().chain([manifest])).collect()
        });
        blobs.await.unwrap_or_default()
    }

    /// The cell's credentials for the registries of a worker's tasks.
    pub fn credentials_for(&self, worker: NodeId) -> Vec<Credential> {
        let registries = &self.inner.registries;
        let hosts: BTreeSet<String> =
            self.entrusted_to(worker).iter().flat_map(|(name, _)| registries.hosts_of(name)).collect();
        registries
            .credentials()
            .into_iter()
            .filter(|credential| hosts.contains(&credential.registry))
            .collect()
    }

    /// On a worker, requests the credentials that its tasks currently need from the placer, and keeps them in
    /// memory only. If there is no response, the earlier credentials are used.
    pub(crate) async fn borrow_credentials(&self, image: &str) {
        let cell = &self.inner.cell;
        let is_needed = cell.peers.is_worker_here() && self.inner.registries.reference(image).is_some();
        let Some(placer) = cell.placer().filter(|_| is_needed) else { return };
        if let Ok(lent) = cell.peers.ask(placer, &worker::ask::Credentials).await {
            self.inner.registries.replace_credentials(lent);
        }
    }
}
