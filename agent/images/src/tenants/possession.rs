//! Makes a tenant's registry prove that it has the blobs of an image. Otherwise, the digest of a private layer would be
//! enough to publish an image that contains the layer, and the cell would supply the content. A blob that the cell
//! lacks needs the proof too, because it may arrive before the image is fetched.

use std::{collections::BTreeSet, io::Write as _};

use futures_util::{FutureExt, future::try_join_all};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
};
use oci_image::{
    digest::{Digest, Hasher},
    manifest::blob_sizes,
    reference::Reference,
};
use tokio::time::timeout;

use crate::{
    Images, invalid, locked,
    names::variants::own_manifest,
    registry::{DOCKER_HUB, Order, Resolved},
};

/// The maximum number of remembered proofs.
const MAX_PROVEN: usize = 4_096;
/// No runnable image has more blobs.
const MAX_BLOBS: usize = 501;
/// No tenant controls how these registries respond, so a successful response is proof enough.
const TRUSTED_REGISTRIES: [&str; 5] =
    [DOCKER_HUB, "ghcr.io", "mcr.microsoft.com", "public.ecr.aws", "registry.k8s.io"];
/// How many blobs a trusted registry is asked for at once.
const MAX_TRUSTED_REQUESTS: usize = 8;

impl Images {
    /// Checks all variants of an image, with a timeout that suits a user who submits a job.
    pub(crate) async fn check_possession_promptly(
        &self,
        reference: &Reference,
        resolved: &Resolved,
    ) -> Result<(), Refusal> {
        let manifests = match resolved {
            Resolved::Manifest(digest) => BTreeSet::from([*digest]),
            Resolved::Index(variants) => variants.manifests.values().copied().collect(),
        };
        let checking = self.check_possession(reference, manifests).boxed();
        timeout(self.inner.registries.response_timeout(), checking).await.unwrap_or_else(|_| {
            let message = format!("the registry of {reference} did not deliver the layers to verify in time");
            let hint = format!("pull the image first: covey image pull {reference}");
            Err(Refusal::new(ErrorCode::Unreachable, message, Some(hint.as_str())))
        })
    }

    /// Checks that the registry has each blob of these manifests, unless the tenant can read the
    /// blob anyway. Does nothing for an admin.
    pub(crate) async fn check_possession(
        &self,
        reference: &Reference,
        manifests: BTreeSet<Digest>,
    ) -> Result<(), Refusal> {
        let Some(owner) = self.owner.as_deref() else { return Ok(()) };
        let readable = self.readable_blobs(owner).await?;
        for manifest in manifests {
            let document = self.inner.registries.manifest(&reference.with_digest(manifest)).await?;
            let mut blobs = blob_sizes(&document).map_err(invalid)?;
            if blobs.len() > MAX_BLOBS {
                return Err(invalid(format!("{reference} has too many layers")));
            }
            blobs.retain(|digest, _| !readable.contains(digest));
            let digests: Vec<Digest> = blobs.keys().copied().collect();
            let at_once = if self.is_trusted_registry(reference) { MAX_TRUSTED_REQUESTS } else { 1 };
            for batch in digests.chunks(at_once) {
                let _place = self.inner.proofs.enter(owner).await;
                let mut demands = Vec::new();
                for digest in batch {
                    demands.push(self.demand_blob(reference, *digest, blobs[digest]).boxed());
                }
                try_join_all(demands).await?;
            }
        }
        Ok(())
    }

    fn is_trusted_registry(&self, reference: &Reference) -> bool {
        let host = self.inner.registries.registry_host(reference);
        TRUSTED_REGISTRIES.into_iter().any(|trusted| host == trusted)
    }

    /// The blobs of the named images that `owner` may use, as far as this node has their manifests.
    async fn readable_blobs(&self, owner: &str) -> Result<BTreeSet<Digest>, Refusal> {
        let reader = Principal(owner.into());
        let mut manifests: BTreeSet<Digest> = BTreeSet::new();
        for image in self.list().await?.names {
            if self.is_visible_to(&reader, &image.name) {
                manifests.extend(own_manifest(&image.name.reference, image.name.pinned()).ok());
            }
        }
        self.blocking(move |store| {
            Ok(manifests.iter().flat_map(|manifest| store.blobs_of(manifest)).collect())
        })
        .await
    }

    /// Downloads a blob and verifies its digest, without storing it.
    async fn demand_blob(&self, reference: &Reference, digest: Digest, size: u64) -> Result<(), Refusal> {
        let key = (reference.name().to_owned(), digest);
        if locked(&self.inner.proven).contains(&key) {
            return Ok(());
        }
        let mut download = self.inner.registries.blob(reference, &digest, 0, Order::MirrorsFirst).await?;
        if self.is_trusted_registry(reference) {
            return Ok(());
        }
        if self.payer().is_some_and(|payer| size > payer.limit_bytes) {
            let message = format!("a layer of {reference} is larger than your limit for images");
            return Err(Refusal::over_quota(
                message,
                "an admin can pull the image, or raise the quota `node-images`",
            ));
        }
        let mut hasher = Hasher::default();
        let mut received = 0;
        while received < size {
            let Some(chunk) = download.next_chunk().await? else { break };
            hasher.write_all(&chunk).map_err(invalid)?;
            received += chunk.len() as u64;
        }
        if hasher.finish() != (digest, size) {
            return Err(invalid(format!("the registry of {reference} sent other content for {digest}")));
        }
        let mut proven = locked(&self.inner.proven);
        if proven.len() >= MAX_PROVEN {
            proven.clear();
        }
        proven.insert(key);
        Ok(())
    }
}
