//! Remembers what registries have said about tags, so that a deployment asks once for the whole cell.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use model::image::Pinned;
use oci_image::reference::Reference;
use tokio::time::Instant;
use wire::images::{ImageRequest, ImageResponse};

use super::variants::{pin_index, variants_of};
use crate::{Images, locked, registry::Resolved};

/// The calls of one `covey up` follow each other within this time.
const REUSE_PERIOD: Duration = Duration::from_secs(10);
const MAX_TAGS: usize = 1_000;

/// The text of the `Pinned` that each tag had at its registry, and the time of that response.
#[derive(Default)]
pub(crate) struct Resolutions(Mutex<BTreeMap<String, (String, Instant)>>);

impl Resolutions {
    pub(crate) fn note(&self, reference: &Reference, resolved: &Resolved) {
        if reference.digest().is_some() {
            return;
        }
        let pinned = match resolved {
            Resolved::Manifest(digest) => digest.to_string(),
            Resolved::Index(variants) => pin_index(variants),
        };
        let mut tags = locked(&self.0);
        if tags.len() >= MAX_TAGS {
            tags.clear();
        }
        tags.insert(reference.to_string(), (pinned, Instant::now()));
    }

    pub(crate) fn latest(&self, tag: &str) -> Option<String> {
        locked(&self.0).get(tag).map(|(pinned, _)| pinned.clone())
    }

    /// Adds the digest to a tag that was resolved a moment ago.
    pub(crate) fn with_recent_digest(&self, reference: &Reference) -> Option<Reference> {
        let tags = locked(&self.0);
        let (pinned, _) = tags.get(&reference.to_string()).filter(|(_, at)| at.elapsed() < REUSE_PERIOD)?;
        Some(reference.with_digest(Pinned(pinned).digest().parse().ok()?))
    }
}

impl Images {
    /// Whether the registry has told this node or another one that the tag means `image`.
    pub(crate) async fn was_resolved_to(&self, tag: &Reference, image: Pinned<'_>) -> bool {
        let is_it = |pinned: &str| {
            Pinned(pinned).digest() == image.digest() && variants_of(Pinned(pinned)) == variants_of(image)
        };
        let reference = tag.to_string();
        if self.inner.resolutions.latest(&reference).is_some_and(|pinned| is_it(&pinned)) {
            return true;
        }
        // A worker may not learn about other images than those of its tasks.
        if self.inner.cell.peers.is_worker_here() {
            return false;
        }
        let responses = self.request_each(self.other_nodes(), ImageRequest::Resolution { reference }).await;
        responses.values().any(
            |response| matches!(response, Ok(ImageResponse::Resolution { pinned: Some(pinned) }) if is_it(pinned)),
        )
    }
}
