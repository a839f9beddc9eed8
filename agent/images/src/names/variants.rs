//! Multi-architecture images. A job pins the manifests of all architectures (see
//! `Pinned`), and each node picks its own, so fetches and the store only deal with manifests.

use model::{
    error::{ErrorCode, Refusal},
    image::{Architecture, Pinned, pin},
};
use oci_image::{content::NamedImage, digest::Digest, manifest::Variants, processor::ARCHITECTURE};
use tokio::time::timeout;

use crate::{Images, invalid};

/// Returns the manifest for this node's architecture. `name` is used in the error message.
///
/// # Errors
/// Returns `invalid` if the image has no such manifest.
pub fn own_manifest(name: &str, image: Pinned<'_>) -> Result<Digest, Refusal> {
    let Some((_, manifest)) = image.manifests().find(|(of, _)| of.name() == ARCHITECTURE) else {
        let message =
            format!("image {name} has no variant for {ARCHITECTURE}, the architecture of this node");
        return Err(invalid(message));
    };
    manifest.parse().map_err(invalid)
}

/// The index of an image, as the store keeps it with a name.
pub(crate) fn variants_of(image: Pinned<'_>) -> Option<Variants> {
    let manifest =
        |(of, manifest): (Architecture, &str)| Some((of.name().to_owned(), manifest.parse().ok()?));
    let index = image.digest().parse().ok().filter(|_| image.is_index())?;
    Some(Variants { index, manifests: image.manifests().map(manifest).collect::<Option<_>>()? })
}

pub(crate) fn pin_index(variants: &Variants) -> String {
    let manifest = |(of, digest): (&String, &Digest)| Some((Architecture::named(of)?, digest.to_string()));
    pin(&variants.index.to_string(), variants.manifests.iter().filter_map(manifest))
}

/// Pins an image that has no index and is built for this node's architecture.
pub(crate) fn pin_own(digest: &Digest) -> String {
    pin(&digest.to_string(), Architecture::named(ARCHITECTURE).map(|of| (of, digest.to_string())))
}

pub(crate) fn pin_named(named: &NamedImage) -> String {
    named.variants.as_ref().map_or_else(|| pin_own(&named.digest), pin_index)
}

/// Validates a pinned image from another node, and rebuilds it so that it contains only valid digests.
pub(crate) fn checked(image: Pinned<'_>) -> Option<String> {
    let mut digests = image.manifests().map(|(_, manifest)| manifest).chain([image.digest()]);
    let is_valid = image.manifests().next().is_some() && digests.all(|text| text.parse::<Digest>().is_ok());
    is_valid.then(|| pin(image.digest(), image.manifests().map(|(of, manifest)| (of, manifest.to_owned()))))
}

impl Images {
    /// Like [`Images::describe`], with a timeout that suits a waiting user.
    pub async fn describe_promptly(
        &self,
        name: &str,
        digest: Digest,
    ) -> Result<oci_image::content::Image, Refusal> {
        let limit = self.inner.registries.small_blob_timeout();
        match timeout(limit, self.describe(name, digest)).await {
            Ok(Ok(image)) => Ok(image),
            Ok(Err(error)) if error.is_permanent() => Err(invalid(error)),
            Ok(Err(error)) => Err(Refusal::new(ErrorCode::Unreachable, error, None)),
            Err(_) => {
                let seconds = limit.as_secs();
                let message = format!("the config of {name} did not arrive within {seconds} s");
                Err(Refusal::new(ErrorCode::Unreachable, message, Some("try again")))
            }
        }
    }

    /// Pins a manifest that has no index. Fetches its config to learn the architecture.
    pub(crate) async fn pin_manifest(&self, name: &str, digest: Digest) -> Result<String, Refusal> {
        let image = self.describe_promptly(name, digest).await?;
        match Architecture::named(&image.architecture) {
            Some(of) => Ok(pin(&digest.to_string(), [(of, digest.to_string())])),
            None => {
                let message = format!("{name} is built for {:?}", image.architecture);
                Err(Refusal::new(ErrorCode::Invalid, message, Some("covey runs images for amd64 and arm64")))
            }
        }
    }

    /// Protects an image from garbage collection until its job is in the ledger.
    pub fn mark_used(&self, image: Pinned<'_>) {
        let manifests = image.manifests().filter_map(|(_, manifest)| manifest.parse::<Digest>().ok());
        manifests.for_each(|manifest| self.inner.store.mark_used(&manifest));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_placer_and_the_store_know_the_same_architectures() {
        assert_eq!(Architecture::ALL.map(Architecture::name), oci_image::processor::ARCHITECTURES);
    }

    #[test]
    fn only_valid_digests_are_taken_from_other_nodes() {
        let [index, one] = [b"i", b"m"].map(|bytes| Digest::of(bytes));
        let valid = format!("{index} arm64={one}");
        assert_eq!(checked(Pinned(&format!("{valid} more=x"))), Some(valid));
        assert_eq!(checked(Pinned(&format!("{index} arm64=../x"))), None);
        assert_eq!(checked(Pinned(&format!("{index} more={one}"))), None);
    }
}
