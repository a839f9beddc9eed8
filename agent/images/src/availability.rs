//! Finds out whether an image can still be fetched, before a rollback stops the tasks that run another one.

use std::collections::BTreeSet;

use model::{error::Refusal, image::Pinned};
use oci_image::digest::Digest;

use crate::Images;

impl Images {
    /// Checks that a node has the image, or else its registry. An image that was built or uploaded has no registry.
    ///
    /// # Errors
    /// Says where the image was looked for.
    pub async fn check_available(
        &self,
        name: &str,
        pinned: Pinned<'_>,
        was_built: bool,
    ) -> Result<(), Refusal> {
        let manifests: Vec<Digest> = manifests(pinned).collect();
        for manifest in &manifests {
            if self.is_in_cell(name, *manifest).await {
                return Ok(());
            }
        }
        let is_own = was_built || self.admin_upload(name).await.is_some();
        let why = match self.inner.registries.reference(name).filter(|_| !is_own).zip(manifests.first()) {
            None => "it was built or uploaded, so no registry has it".to_owned(),
            Some((reference, manifest)) => {
                match self.inner.registries.manifest(&reference.with_digest(*manifest)).await {
                    Ok(_) => return Ok(()),
                    Err(error) => format!("its registry does not provide it: {error}"),
                }
            }
        };
        let message =
            format!("no node that responds has the image {name} ({}), and {why}", pinned.short_digest());
        Err(Refusal::not_found(
            message,
            "nothing was changed; deploy that version again, or choose a later one",
        ))
    }

    /// Whether this node and the others have all blobs of an image among them.
    async fn is_in_cell(&self, name: &str, manifest: Digest) -> bool {
        // The first round may find only the manifest, which lists the other blobs.
        for _ in 0..2 {
            let Ok(missing) = self.missing_blobs(name, manifest).await else { return false };
            let digests: Vec<Digest> = missing.iter().map(|blob| blob.digest).collect();
            if !digests.is_empty() && self.locate_blobs(&digests).await.nodes.len() < digests.len() {
                return false;
            }
            if !digests.contains(&manifest) {
                return true;
            }
            if self.describe_promptly(name, manifest).await.is_err() {
                return false;
            }
        }
        false
    }

    /// Returns those of the pinned images that no responding node has any manifest of.
    pub async fn gone<'a>(&self, images: BTreeSet<&'a str>) -> BTreeSet<&'a str> {
        let is_here =
            |image: &str| manifests(Pinned(image)).any(|it| self.inner.store.blob_size(&it).is_some());
        let mut elsewhere: BTreeSet<&str> = images.into_iter().filter(|image| !is_here(image)).collect();
        let digests: Vec<Digest> = elsewhere.iter().flat_map(|image| manifests(Pinned(image))).collect();
        if !digests.is_empty() {
            let found = self.locate_blobs(&digests).await.nodes;
            elsewhere.retain(|image| !manifests(Pinned(image)).any(|manifest| found.contains_key(&manifest)));
        }
        elsewhere
    }
}

pub(crate) fn manifests(pinned: Pinned<'_>) -> impl Iterator<Item = Digest> {
    pinned.manifests().filter_map(|(_, manifest)| manifest.parse().ok())
}
