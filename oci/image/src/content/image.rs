//! The properties of a stored image.

use serde::de::DeserializeOwned;

use super::{Error, Store};
use crate::{
    digest::Digest,
    documents::{Descriptor, ImageConfig, MAX_LAYERS, Manifest, is_layer},
    layers::ExpectedLayer,
    platform::{self, Platform},
    processor::ARCHITECTURE,
};

/// An image's configuration and content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The digest of the manifest: the image's identity.
    pub digest: Digest,
    /// The architecture in OCI notation, such as `amd64`.
    pub architecture: String,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    /// Environment variables, as `NAME=value`.
    pub env: Vec<String>,
    /// The working directory, or an empty string if the image sets none.
    pub working_dir: String,
    /// `user[:group]`, by name or number; empty if the image has none.
    pub user: String,
    /// The exposed ports, as `port/protocol`.
    pub exposed_ports: Vec<String>,
    pub volumes: Vec<String>,
    pub stop_signal: Option<String>,
    /// The `Healthcheck` object, as Docker writes it.
    pub healthcheck: Option<serde_json::Value>,
    /// Diff ids, base layer first.
    pub layers: Vec<Digest>,
    /// Bytes of manifest, config and layers in their distributed form.
    pub size: u64,
}

impl Store {
    /// Reads the image with the manifest `digest`.
    pub fn image(&self, digest: &Digest) -> Result<Image, Error> {
        let (manifest, config, size) = self.documents(digest)?;
        let size = size + manifest.blobs().map(|blob| blob.size).fold(0, u64::saturating_add);
        let run = config.config.unwrap_or_default();
        Ok(Image {
            digest: *digest,
            architecture: config.architecture,
            entrypoint: run.entrypoint,
            cmd: run.cmd,
            env: run.env,
            working_dir: run.working_dir,
            user: run.user,
            exposed_ports: run.exposed_ports.into_keys().collect(),
            volumes: run.volumes.into_keys().collect(),
            stop_signal: run.stop_signal,
            healthcheck: run.healthcheck,
            layers: config.rootfs.diff_ids,
            size,
        })
    }

    /// The manifest, the config, and the size of the manifest.
    pub(super) fn documents(&self, digest: &Digest) -> Result<(Manifest, ImageConfig, u64), Error> {
        let bytes = self.read_blob("manifest", digest)?;
        let manifest: Manifest = parse("manifest", digest, &bytes)?;
        let config: ImageConfig = self.document("image config", &manifest.config.digest)?;
        let layers = manifest.layers.len();
        let diff_ids = config.rootfs.diff_ids.len();
        if layers != diff_ids {
            return Err(Error::LayerCount { image: *digest, layers, diff_ids });
        }
        Ok((manifest, config, bytes.len() as u64))
    }

    pub(super) fn document<T: DeserializeOwned>(
        &self,
        what: &'static str,
        digest: &Digest,
    ) -> Result<T, Error> {
        parse(what, digest, &self.read_blob(what, digest)?)
    }
}

/// Checks that the image can run on this machine. Its documents are untrusted input.
pub(super) fn check_runs_here(
    image: &Digest,
    manifest: &Manifest,
    config: &ImageConfig,
) -> Result<(), Error> {
    let image = *image;
    let built_for =
        Platform { architecture: config.architecture.clone(), os: config.os.clone(), variant: None };
    if platform::match_score(&built_for, ARCHITECTURE).is_none() {
        let found = platform::describe_all([&built_for].into_iter());
        return Err(Error::Platform { image, found, wanted: platform::this_machine() });
    }
    let layers = manifest.layers.len();
    if layers > MAX_LAYERS {
        return Err(Error::ManyLayers { image, layers, limit: MAX_LAYERS });
    }
    match manifest.layers.iter().find(|layer| !is_layer(&layer.media_type)) {
        Some(Descriptor { digest, media_type, .. }) => {
            Err(Error::LayerType { image, digest: *digest, media_type: media_type.clone() })
        }
        None => Ok(()),
    }
}

fn parse<T: DeserializeOwned>(what: &'static str, digest: &Digest, bytes: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(bytes).map_err(|source| Error::Document { what, digest: *digest, source })
}

/// A layer: its blob, and the ids of its content.
pub(super) struct Layer {
    pub(super) expected: ExpectedLayer,
    pub(super) chain_id: Digest,
}

pub(super) fn chain_ids(diff_ids: &[Digest]) -> Vec<Digest> {
    let mut chain: Vec<Digest> = Vec::with_capacity(diff_ids.len());
    for diff_id in diff_ids {
        chain.push(Digest::chain(chain.last(), diff_id));
    }
    chain
}

pub(super) fn layers(manifest: Manifest, config: &ImageConfig) -> Vec<Layer> {
    let diff_ids = &config.rootfs.diff_ids;
    let blobs = manifest.layers.into_iter().zip(diff_ids);
    let expected =
        blobs.map(|(blob, &diff_id)| ExpectedLayer { blob: blob.digest, size: blob.size, diff_id });
    expected.zip(chain_ids(diff_ids)).map(|(expected, chain_id)| Layer { expected, chain_id }).collect()
}
