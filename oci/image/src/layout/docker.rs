//! Reads legacy `docker save` archives, which predate OCI layouts. Their manifest.json lists configs and
//! layers by file name.

use std::io::{self, Read};

use serde::Deserialize;

use super::{Error, Found, check, files::Files};
use crate::{
    content,
    digest::{Digest, Hasher},
    documents::{CONFIG, Descriptor, ImageConfig, LAYER_TAR, MAX_LAYERS, Manifest},
    processor::ARCHITECTURE,
    reference::Reference,
};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

pub(super) fn images(files: &Files, name: Option<&Reference>) -> Result<Vec<Found>, Error> {
    let bytes = files.read("manifest.json", "the archive")?;
    let entries: Vec<Entry> = files.parse("manifest.json", &bytes)?;
    if name.is_some() && entries.len() > 1 {
        let names = entries.iter().flat_map(|entry| entry.repo_tags.iter().flatten().cloned()).collect();
        return Err(Error::ManyImages { path: files.path.clone(), names });
    }
    entries.into_iter().map(|entry| image(files, entry, name)).collect()
}

fn image(files: &Files, entry: Entry, name: Option<&Reference>) -> Result<Found, Error> {
    let path = || files.path.clone();
    let names = match name {
        Some(name) => vec![name.clone()],
        None => {
            let tags = entry.repo_tags.unwrap_or_default();
            let names = tags.iter().map(|tag| tag.parse()).collect::<Result<Vec<Reference>, _>>();
            names.map_err(|source| Error::Name { path: path(), source })?
        }
    };
    if names.is_empty() {
        return Err(Error::NoName { path: path(), tag: String::new() });
    }
    let config_bytes = files.read(&entry.config, "manifest.json")?;
    let config: ImageConfig = files.parse(&entry.config, &config_bytes)?;
    // Check the count before reading any layer, because the list could name one large file a million times.
    if entry.layers.len() > MAX_LAYERS {
        let manifest = Digest::of(&config_bytes);
        let layers = entry.layers.len();
        return Err(Error::ManyLayers { path: path(), manifest, layers, limit: MAX_LAYERS });
    }
    let layers = entry.layers.iter().map(|layer| describe(files, layer)).collect::<Result<Vec<_>, _>>()?;
    // The archive has no manifest with a digest, so an equivalent one is built.
    let config_blob = Descriptor::new(CONFIG, Digest::of(&config_bytes), config_bytes.len() as u64);
    let manifest = Manifest::new(config_blob, layers);
    let manifest_bytes = serde_json::to_vec(&manifest).map_err(files.invalid("manifest.json"))?;
    let image = Found::new(manifest, manifest_bytes, config_bytes, entry.layers);
    check(files, &image.digest, &image.manifest, &config, ARCHITECTURE)?;
    Ok(Found { names, ..image })
}

/// Hashes a layer to build its descriptor, since legacy archives have no layer digests. Layers are verified
/// against the config's diff ids when they are unpacked.
fn describe(files: &Files, layer: &str) -> Result<Descriptor, Error> {
    let (file, size) = files.open_file(layer, "manifest.json")?;
    let mut hasher = Hasher::default();
    let copied = io::copy(&mut file.take(size), &mut hasher);
    copied.map_err(content::Error::io("read", files.path.join(layer)))?;
    let (digest, found) = hasher.finish();
    if found < size {
        return Err(Error::Truncated { path: files.path.clone(), file: layer.into() });
    }
    Ok(Descriptor::new(LAYER_TAR, digest, size))
}
