//! Images and workers: a worker gets the blobs and the registry passwords of its own tasks' images, and no
//! others (PROTOCOL need-to-know).

use std::collections::BTreeSet;

use gossip::transport::Stream;
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
    image::Pinned,
};
use oci_image::{digest::Digest, reference::Reference};
use tokio::task::spawn_blocking;
use wire::{
    images::{Credential, ImageRequest, ProxyRequest, ProxyTarget},
    peer_request::{PeerRequest, PeerResponse, worker::WorkerRequest},
};

use crate::{Images, handle_request};

/// Handles a request from the worker `from` as if this node had only the images of that worker's tasks.
pub async fn handle_for_worker(from: NodeId, request: ImageRequest, mut stream: Stream, images: &Images) {
    if let ImageRequest::Proxy(proxied) = &request
        && images.may_proxy_for(from, proxied).await
    {
        return handle_request(request, stream, images).await;
    }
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

    /// Whether a worker's request concerns an image of its tasks, in the repository that the task names.
    async fn may_proxy_for(&self, worker: NodeId, request: &ProxyRequest) -> bool {
        let Ok(reference) = request.reference.parse::<Reference>() else { return false };
        let manifests = manifests_in_repository(&self.entrusted_to(worker), &reference);
        match &request.target {
            ProxyTarget::Probe => !manifests.is_empty(),
            ProxyTarget::Manifest => reference.digest().is_some_and(|digest| manifests.contains(digest)),
            ProxyTarget::Blob { digest, .. } => {
                let Ok(blob) = digest.parse::<Digest>() else { return false };
                self.inner.registries.check_proxy_request(request).is_ok()
                    && self.is_blob_of(&request.reference, manifests, blob).await
            }
        }
    }

    /// Whether one of the manifests lists the blob. Fetches the manifests that this node lacks.
    async fn is_blob_of(&self, name: &str, manifests: Vec<Digest>, blob: Digest) -> bool {
        for manifest in manifests {
            if self.inner.store.blob_size(&manifest).is_none()
                && let Err(refusal) = self.describe_promptly(name, manifest).await
            {
                tracing::debug!("cannot fetch a manifest of {name} for a worker: {refusal}");
            }
            let listed = self.blocking(move |store| Ok(store.blobs_of(&manifest))).await;
            if listed.is_ok_and(|listed| listed.contains(&blob)) {
                return true;
            }
        }
        false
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
        if let Ok(PeerResponse::Credentials(lent)) =
            cell.peers.ask(placer, &PeerRequest::Worker(WorkerRequest::Credentials)).await
        {
            self.inner.registries.replace_credentials(lent);
        }
    }
}

/// The manifests, for all architectures, of the entrusted images that have the registry and repository of `wanted`.
fn manifests_in_repository(entrusted: &BTreeSet<(String, String)>, wanted: &Reference) -> Vec<Digest> {
    entrusted
        .iter()
        .filter(|(name, _)| name.parse::<Reference>().is_ok_and(|named| named.name() == wanted.name()))
        .flat_map(|(_, pinned)| Pinned(pinned).manifests())
        .filter_map(|(_, manifest)| manifest.parse::<Digest>().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_proxy_serves_a_worker_only_from_the_repositories_of_its_tasks() {
        let index = Digest::of(b"index");
        let manifest = Digest::of(b"manifest");
        let entrusted = BTreeSet::from([("quay.io/web:1".to_owned(), format!("{index} arm64={manifest}"))]);
        let manifests = |name: &str| manifests_in_repository(&entrusted, &name.parse().unwrap());
        assert_eq!(manifests(&format!("quay.io/web:1@{manifest}")), [manifest]);
        assert!(manifests("quay.io/other:1").is_empty());
        assert!(manifests("10.0.0.1/web:1").is_empty());
    }
}
