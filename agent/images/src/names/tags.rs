//! What a stack needs in order to follow a tag.

use futures_util::FutureExt;
use model::error::Refusal;
use oci_image::processor::ARCHITECTURES;

use super::variants::pin_index;
use crate::{Images, invalid, registry::Resolved};

impl Images {
    /// Resolves a tag at its registry to the text of a `Pinned`. The names in the cell are neither used nor changed.
    pub async fn resolve_at_registry(&self, text: &str) -> Result<String, Refusal> {
        let reference = self.inner.registries.reference(text);
        let reference = reference.ok_or_else(|| invalid(format!("{text} has no registry")))?;
        self.inner.registries.clear_failures();
        let resolved = self.registry_resolve(&reference, &ARCHITECTURES).await?;
        self.check_possession_promptly(&reference, &resolved).boxed().await?;
        match resolved {
            Resolved::Manifest(digest) => self.pin_manifest(text, digest).await,
            Resolved::Index(variants) => Ok(pin_index(&variants)),
        }
    }

    /// Whether the image that a tag means for `user`, or else for an admin, was pulled or uploaded after `since_ms`.
    pub async fn was_named_since(&self, text: &str, user: Option<&str>, since_ms: u64) -> bool {
        let own = match user {
            Some(user) => self.newer_private_image(text, user, since_ms).boxed().await,
            None => self.admin_upload(text).boxed().await,
        };
        if own.is_some_and(|own| own.set_ms > since_ms) {
            return true;
        }
        let Some(shared) = self.inner.registries.reference(text) else { return false };
        self.look_up(&shared).await.is_ok_and(|(set_ms, _)| set_ms > since_ms)
    }
}
