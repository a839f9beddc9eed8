//! Finds the blobs that a client need not send, because they belong to an image that the client may use.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{FutureExt as _, future::join_all};
use host::own_thread::in_own_thread;
use model::{
    error::Refusal,
    ids::{NodeId, Principal},
};
use oci_image::{
    content::{ImageBlob, Lease},
    digest::Digest,
};
use tokio::sync::watch;
use wire::images::{ImageRequest, ImageResponse, StoredBlob};

use crate::{FetchPhase, Images};

/// The maximum number of images that a node searches for one push.
const MAX_MANIFESTS: usize = 10_000;
/// Stands for the image's name in transfers. It is not a valid reference, so no registry is contacted.
const IMAGE_NAME: &str = "a pushed image";

impl Images {
    /// Brings those of the `wanted` blobs to this node that `reader` may read. `wanted` has the size of each blob.
    pub(super) async fn reuse_blobs(
        &self,
        reader: &Principal,
        wanted: &BTreeMap<Digest, u64>,
    ) -> Result<BTreeMap<Digest, Lease>, Refusal> {
        let phase = watch::Sender::new(FetchPhase::Locating);
        let me = self.inner.cell.me();
        let mut leases = BTreeMap::new();
        for (digest, nodes) in self.locate_readable(reader, wanted).await? {
            let size = wanted[&digest];
            let blob = ImageBlob { what: "layer", digest, size: Some(size) };
            let mut lease = self.inner.store.lease();
            lease.pin(&digest);
            if !nodes.contains(&me)
                && let Err(why) = self.transfer(IMAGE_NAME, blob, nodes, &phase).boxed().await
            {
                tracing::info!("the client must send a layer that the cell has: {why}");
                continue;
            }
            // The client sends a damaged blob again, which repairs it.
            let store = self.inner.store.clone();
            if let Ok(Ok(true)) = in_own_thread(move || store.has_whole_blob(&digest, size)).await {
                leases.insert(digest, lease);
            }
        }
        Ok(leases)
    }

    /// Returns the nodes on which each blob is part of an image whose name `reader` may see.
    async fn locate_readable(
        &self,
        reader: &Principal,
        wanted: &BTreeMap<Digest, u64>,
    ) -> Result<BTreeMap<Digest, Vec<NodeId>>, Refusal> {
        let mut visible = BTreeMap::<NodeId, Vec<String>>::new();
        for image in self.list().await?.names {
            if self.is_visible_to(reader, &image.name) {
                for node in &image.nodes {
                    let manifests = image.name.pinned().manifests().map(|(_, manifest)| manifest.to_owned());
                    visible.entry(*node).or_default().extend(manifests);
                }
            }
        }
        let digests: Vec<String> = wanted.keys().map(ToString::to_string).collect();
        let mut searches = Vec::new();
        for (node, manifests) in visible {
            searches.push(self.search_node(node, manifests, digests.clone()).boxed());
        }
        let mut holders = BTreeMap::<Digest, Vec<NodeId>>::new();
        for (node, blobs) in join_all(searches).await {
            for blob in blobs {
                if let Ok(digest) = blob.digest.parse::<Digest>()
                    && wanted.get(&digest) == Some(&blob.size)
                {
                    holders.entry(digest).or_default().push(node);
                }
            }
        }
        Ok(holders)
    }

    async fn search_node(
        &self,
        node: NodeId,
        manifests: Vec<String>,
        digests: Vec<String>,
    ) -> (NodeId, Vec<StoredBlob>) {
        let response = if node == self.inner.cell.me() {
            self.blobs_in_images(manifests, digests).await
        } else {
            let request = ImageRequest::HaveInImages { manifests, digests };
            self.clone().ask(node, request).await.1.map_err(Refusal::failed)
        };
        match response {
            Ok(ImageResponse::Blobs { blobs, .. }) => (node, blobs),
            other => {
                tracing::debug!("cannot search the images of {}: {other:?}", self.node_name(node));
                (node, Vec::new())
            }
        }
    }

    /// Lists those of `digests` that are stored on this node and belong to one of the manifests.
    pub(crate) async fn blobs_in_images(
        &self,
        manifests: Vec<String>,
        digests: Vec<String>,
    ) -> Result<ImageResponse, Refusal> {
        self.blocking(move |store| {
            let mut wanted: BTreeSet<Digest> = digests.iter().filter_map(|text| text.parse().ok()).collect();
            let mut blobs = Vec::new();
            for manifest in
                manifests.iter().take(MAX_MANIFESTS).filter_map(|text| text.parse::<Digest>().ok())
            {
                for digest in store.blobs_of(&manifest) {
                    if wanted.remove(&digest)
                        && let Some(size) = store.blob_size(&digest)
                    {
                        blobs.push(StoredBlob { digest: digest.to_string(), size });
                    }
                }
            }
            Ok(ImageResponse::Blobs { blobs, coming: Default::default() })
        })
        .await
    }
}
