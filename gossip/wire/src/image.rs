//! Requests between nodes about images. Blob contents follow their frame as raw bytes, since JSON would triple their
//! size.

use placement::image::Pinned;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Secret, documents::image::Image};

/// A request about images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImageRequest {
    /// Which of these blobs does the node have? Answered by `Blobs`.
    Have { digests: Vec<String> },
    /// The bytes of a blob from offset `from` on. Answered by `Blob`, followed by the raw bytes.
    Blob { digest: String, from: u64 },
    /// The digest of an image name on this node, or all names without `reference`. Answered by `Names`.
    Names { reference: Option<String> },
    /// Store a copy of the image under this name. Answered by `Copying` as progress, and `Changed` at the end.
    Copy { name: ImageName },
    /// Remove the name and the content that nothing else needs. Answered by `Changed`.
    Remove { reference: String },
    /// Notification: the name has a new digest. Nodes with an older one delete it. Answered by `Changed`.
    Loaded { name: ImageName },
    /// Remove images that no job uses and that were unused for this long. `loaded`: also those that were loaded from files. Answered by `Collected`.
    Prune {
        unused_ms: u64,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        loaded: bool,
    },
    /// Credentials for registries, including removed ones. For each registry the newest counts. Answered by `Changed`.
    Credentials { registries: Vec<Credential> },
}

/// The response, or a part of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImageResponse {
    Blobs {
        blobs: Vec<StoredBlob>,
        /// Blobs that the node fetches from a registry, or will fetch soon.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        coming: Vec<IncomingBlob>,
    },
    Blob {
        size: u64,
    },
    Names {
        names: Vec<ImageName>,
    },
    Copying {
        done: u64,
        total: u64,
    },
    Changed {
        changed: bool,
    },
    /// Names of the removed images (digests of unnamed ones), and an error if there was one.
    Collected {
        images: Vec<String>,
        freed_bytes: u64,
        trouble: Option<String>,
        /// Unused images that stay because they were loaded from files.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        kept: Vec<String>,
    },
}

/// A blob that a node fetches from a registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IncomingBlob {
    pub digest: String,
    /// Whether the fetch has started. If not, a node with a lower id that needs the blob fetches it first.
    pub begun: bool,
}

/// Credentials for a registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Credential {
    /// `host[:port]`.
    pub registry: String,
    /// None: the credentials were removed.
    pub login: Option<Login>,
    /// When they were set, by the clock of the node that took the request.
    pub set_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Login {
    pub user: String,
    pub password: Secret,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredBlob {
    pub digest: String,
    pub size: u64,
}

/// An image name on one node, and its digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageName {
    pub reference: String,
    /// Of the manifest for the node's architecture.
    pub digest: String,
    /// The text of a [`Pinned`], if `digest` does not say all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variants: Option<String>,
    /// When it was set, by the clock of the node that took the request. The newest counts.
    pub set_ms: u64,
    /// The node made the image from its own binary. Other nodes keep no copies of it.
    #[serde(default)]
    pub made: bool,
    /// It was loaded from a file, so no node removes it by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub loaded: bool,
    pub size_bytes: Option<u64>,
    pub layers: Option<usize>,
}

impl ImageName {
    /// What users see of it. `nodes`: those that have it.
    pub fn document(self, nodes: Vec<String>) -> Image {
        let digest = self.pinned().digest().to_owned();
        let ImageName { reference, size_bytes, layers, .. } = self;
        Image { reference, digest, size_bytes, layers, nodes, ..Image::default() }
    }

    /// What a job with this name keeps.
    pub fn pinned(&self) -> Pinned<'_> {
        Pinned(self.variants.as_ref().unwrap_or(&self.digest))
    }
}
