//! Selects an image for this machine from a registry's document: a manifest, or an index of manifests for several
//! platforms.

use crate::content::documents::{Index, Manifest, is_index, is_manifest};
use crate::digest::Digest;
use crate::platform::{self, Platform};

/// The document that describes the image for this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Selected {
    /// The given document itself.
    Itself,
    /// Another one, which may be an index again.
    Other(Digest),
}

/// There is no image for this machine in the document.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it has no variant for this machine ({wanted}); there is {available}")]
    NoPlatform { wanted: String, available: String },
    #[error("its manifest has the type {0:?}, which is not an image")]
    MediaType(String),
    #[error("its manifest is in schema version 1, which is obsolete since 2015: push the image again")]
    Schema1,
    #[error("its manifest cannot be read: {0}")]
    Unreadable(#[from] serde_json::Error),
}

/// The fields that tell the type. Older documents have no media type.
#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct About {
    #[serde(default)]
    schema_version: u32,
    #[serde(default)]
    media_type: Option<String>,
    #[serde(default)]
    manifests: Option<serde::de::IgnoredAny>,
}

/// Parse a manifest or an index, and select the image for this machine.
pub fn select(document: &[u8]) -> Result<Selected, Error> {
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
        return Ok(Selected::Itself);
    }
    let index: Index = serde_json::from_slice(document)?;
    let unnamed = || Platform { architecture: "unknown".into(), os: "unknown".into(), variant: None };
    let candidates: Vec<(Platform, Digest)> = index
        .manifests
        .into_iter()
        .filter(|entry| is_manifest(&entry.media_type) || is_index(&entry.media_type))
        .map(|entry| (entry.platform.unwrap_or_else(unnamed), entry.digest))
        .collect();
    match (platform::best_match(&candidates), candidates.as_slice()) {
        (Some(digest), _) => Ok(Selected::Other(*digest)),
        // The only entry, without a platform: the image's config will tell.
        (None, [(platform, digest)]) if *platform == unnamed() => Ok(Selected::Other(*digest)),
        _ => Err(Error::NoPlatform {
            wanted: platform::this_machine(),
            available: platform::describe_all(candidates.iter().map(|(platform, _)| platform)),
        }),
    }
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
        select(document.to_string().as_bytes())
    }

    #[test]
    fn an_index_leads_to_this_machines_variant() {
        let index =
            json!({"schemaVersion": 2, "manifests": [entry("s390x", 1), entry(platform::architecture(), 2)]});
        assert_eq!(read(index).unwrap(), Selected::Other(Digest::of(&[2])));
        let index = json!({"schemaVersion": 2, "manifests": [entry("s390x", 1), entry("arm", 2)]});
        let why = read(index).unwrap_err().to_string();
        assert!(why.ends_with("there is linux/arm, linux/s390x"), "{why}");
    }

    #[test]
    fn documents_without_an_image_are_refused() {
        let config = json!({"mediaType": "application/vnd.oci.image.config.v1+json", "digest": Digest::of(b"").to_string(), "size": 0});
        assert_eq!(
            read(json!({"schemaVersion": 2, "config": config, "layers": []})).unwrap(),
            Selected::Itself
        );
        assert!(matches!(read(json!({"schemaVersion": 1})), Err(Error::Schema1)));
        assert!(matches!(
            read(json!({"schemaVersion": 2, "mediaType": "text/plain"})),
            Err(Error::MediaType(_))
        ));
        assert!(matches!(read(json!([])), Err(Error::Unreadable(_))));
    }
}
