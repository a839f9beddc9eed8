//! Selects the image for an architecture from a registry's document: a manifest, or an index of manifests for several
//! platforms.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    digest::Digest,
    documents::{Descriptor, Index, Manifest, is_index, is_manifest},
    platform::{self, Platform},
};

/// An image for several architectures.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Variants {
    /// The digest of the image's index.
    pub index: Digest,
    /// The manifest digest for each of [`crate::processor::ARCHITECTURES`] that the image supports.
    pub manifests: BTreeMap<String, Digest>,
}

/// The document that describes the image for an architecture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selected {
    Manifest(Digest),
    /// Another index.
    Index(Digest),
}

/// There is no image for the architecture in the document.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it has no variant for linux/{wanted}; available: {available}")]
    NoPlatform { wanted: String, available: String },
    #[error("its manifest has the type {0:?}, which is not an image")]
    MediaType(String),
    #[error("its manifest is in schema version 1, which has been obsolete since 2015: push the image again")]
    Schema1,
    #[error("its manifest cannot be read: {0}")]
    Unreadable(#[from] serde_json::Error),
}

/// The fields that identify a document's type. Older documents have no media type.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct About {
    #[serde(default)]
    schema_version: u32,
    media_type: Option<String>,
    manifests: Option<serde::de::IgnoredAny>,
}

/// Parse a manifest or an index, and select the image for an architecture. A manifest selects itself: only its config
/// names its architecture.
pub fn select(document: &[u8], architecture: &str) -> Result<Selected, Error> {
    let about: About = serde_json::from_slice(document)?;
    if about.schema_version == 1 {
        return Err(Error::Schema1);
    }
    let index = match &about.media_type {
        Some(media_type) if is_index(media_type) => true,
        Some(media_type) if is_manifest(media_type) => false,
        Some(media_type) => return Err(Error::MediaType(media_type.clone())),
        None => about.manifests.is_some(),
    };
    if !index {
        serde_json::from_slice::<Manifest>(document)?;
        return Ok(Selected::Manifest(Digest::of(document)));
    }
    let index: Index = serde_json::from_slice(document)?;
    let unnamed = || Platform { architecture: "unknown".into(), os: "unknown".into(), variant: None };
    let selected = |entry: &Descriptor| match is_index(&entry.media_type) {
        true => Selected::Index(entry.digest),
        false => Selected::Manifest(entry.digest),
    };
    let candidates: Vec<(Platform, Selected)> = index
        .manifests
        .into_iter()
        .filter(|entry| is_manifest(&entry.media_type) || is_index(&entry.media_type))
        .map(|entry| (entry.platform.clone().unwrap_or_else(unnamed), selected(&entry)))
        .collect();
    match (platform::best_match(&candidates, architecture), candidates.as_slice()) {
        (Some(best), _) => Ok(*best),
        // Accept a sole entry without a platform. The image's config will reveal its architecture.
        (None, [(platform, only)]) if *platform == unnamed() => Ok(*only),
        _ => Err(Error::NoPlatform {
            wanted: architecture.into(),
            available: platform::describe_all(candidates.iter().map(|(platform, _)| platform)),
        }),
    }
}

/// Returns the config and the layers that a manifest names, each with its size.
pub fn blob_sizes(document: &[u8]) -> Result<BTreeMap<Digest, u64>, Error> {
    let manifest: Manifest = serde_json::from_slice(document)?;
    Ok(manifest.blobs().map(|blob| (blob.digest, blob.size)).collect())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn entry(arch: &str, seed: u8) -> Value {
        json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "digest": Digest::of(&[seed]).to_string(), "size": 7,
            "platform": {"architecture": arch, "os": "linux"},
        })
    }

    fn read(document: Value) -> Result<Selected, Error> {
        select(document.to_string().as_bytes(), "arm64")
    }

    #[test]
    fn an_index_leads_to_the_variant_of_an_architecture() {
        let index = json!({"schemaVersion": 2, "manifests": [entry("amd64", 1), entry("arm64", 2)]});
        assert_eq!(read(index).unwrap(), Selected::Manifest(Digest::of(&[2])));
        let index = json!({"schemaVersion": 2, "manifests": [entry("s390x", 1), entry("arm", 2)]});
        let why = read(index).unwrap_err().to_string();
        assert!(why.ends_with("available: linux/arm, linux/s390x"), "{why}");
    }

    #[test]
    fn documents_without_an_image_are_refused() {
        let config = json!({"mediaType": "application/vnd.oci.image.config.v1+json", "digest": Digest::of(b"").to_string(), "size": 0});
        let manifest = json!({"schemaVersion": 2, "config": config, "layers": []});
        let itself = Selected::Manifest(Digest::of(manifest.to_string().as_bytes()));
        assert_eq!(read(manifest).unwrap(), itself);
        assert!(matches!(read(json!({"schemaVersion": 1})), Err(Error::Schema1)));
        assert!(matches!(
            read(json!({"schemaVersion": 2, "mediaType": "text/plain"})),
            Err(Error::MediaType(_))
        ));
        assert!(matches!(read(json!([])), Err(Error::Unreadable(_))));
    }
}
