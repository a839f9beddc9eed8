//! Requests between nodes about images. Blob contents follow their frame as raw bytes, since JSON would triple their
//! size.

use api::{Secret, documents::images::Image};
use model::image::Pinned;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request about images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImageRequest {
    /// Asks which of these blobs the node has. The response is `Blobs`.
    Have { digests: Vec<String> },
    /// Downloads a blob, starting at offset `from`. The response is `Blob`, followed by the raw bytes.
    Blob { digest: String, from: u64 },
    /// Looks up the digest of an image name on the node, or lists all names if `reference` is `None`. The
    /// response is `Names`.
    Names { reference: Option<String> },
    /// Stores a copy of the image under this name. The node reports progress with `Copying` and finishes with
    /// `Changed`.
    Copy { name: ImageName },
    /// Removes the name, and any content that nothing else needs. The response is `Changed`.
    Remove { reference: String },
    /// Announces that the name has a new digest, so that nodes delete an older one. The response is
    /// `Changed`.
    Loaded { name: ImageName },
    /// Removes images that no job uses and that have been unused for `unused_ms`. With `loaded`, this
    /// includes images loaded from files. The response is `Collected`.
    Prune {
        unused_ms: u64,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        loaded: bool,
    },
    /// Distributes registry credentials, including removals. The newest entry for each registry wins. The
    /// response is `Changed`.
    Credentials { registries: Vec<Credential> },
    /// Asks whether an admin has provided the manifest `digest` in the repository of `reference`, so that no
    /// tenant pays for it. The response is `Shared`.
    IsShared { reference: String, digest: String },
    /// Like `Have`, but only for blobs that belong to one of these manifests. The response is `Blobs`.
    HaveInImages { manifests: Vec<String>, digests: Vec<String> },
    /// Asks what the registry last told the node about a tag. The response is `Resolution`.
    Resolution { reference: String },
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
    Shared {
        shared: bool,
    },
    /// The text of a `Pinned`, unless the node does not remember the tag.
    Resolution {
        pinned: Option<String>,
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
    /// The registry, as `host[:port]`.
    pub registry: String,
    /// The login, or `None` if the credentials were removed.
    pub login: Option<Login>,
    /// When the credentials were set, by the clock of the node that received the request.
    pub set_ms: u64,
}

/// A user name and password for a registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Login {
    pub user: String,
    pub password: Secret,
}

/// A blob that a node has stored, with its size in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredBlob {
    pub digest: String,
    pub size: u64,
}

/// An image name on one node, and its digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageName {
    pub reference: String,
    /// The digest of the manifest for the node's architecture.
    pub digest: String,
    /// The text of a [`Pinned`], if `digest` alone does not fully describe the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variants: Option<String>,
    /// When the name was set, by the clock of the node that received the request. The newest entry wins.
    pub set_ms: u64,
    /// The node made the image from its own binary. Other nodes keep no copies of it.
    #[serde(default)]
    pub made: bool,
    /// Whether the image was loaded from a file. Nodes never remove such images automatically.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub loaded: bool,
    pub size_bytes: Option<u64>,
    pub layers: Option<usize>,
    /// The digest of the image's config, if the node has both the manifest and the config.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<String>,
}

impl ImageName {
    /// Converts this entry into the document shown to users. `nodes` lists the nodes that have the image.
    pub fn document(self, nodes: Vec<String>) -> Image {
        let digest = self.pinned().digest().to_owned();
        let ImageName { reference, size_bytes, layers, .. } = self;
        Image { reference, digest, size_bytes, layers, nodes, ..Image::default() }
    }

    /// Returns the digests that a job pins when it uses this image name.
    pub fn pinned(&self) -> Pinned<'_> {
        Pinned(self.variants.as_ref().unwrap_or(&self.digest))
    }
}
