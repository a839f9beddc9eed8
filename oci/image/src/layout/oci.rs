//! Reads OCI image layouts: index.json refers to manifests, or to further indexes.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{Error, Found, check, files::Files, no_platform};
use crate::{
    digest::Digest,
    documents::{
        Descriptor, ImageConfig, Index, MAX_DOCUMENT_BYTES, Manifest, blob_name, is_index, is_manifest,
    },
    manifest::Variants,
    platform::{self, Platform},
    processor::{ARCHITECTURE, ARCHITECTURES},
    reference::Reference,
};

/// The full image name, written by containerd, BuildKit and Docker.
const FULL_NAME: &str = "io.containerd.image.name";
/// The specification defines this annotation as a full name, but many tools write only a tag.
const REF_NAME: &str = "org.opencontainers.image.ref.name";
/// Marks a *referrer*: an attestation or a signature of another manifest. Docker 29 lists these beside the image.
const SUBJECT: &str = "io.containerd.manifest.subject";
const MAX_NESTING: usize = 4;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LayoutFile {
    image_layout_version: String,
}

pub(super) fn images(files: &Files, name: Option<&Reference>) -> Result<Vec<Found>, Error> {
    if files.find("oci-layout")?.is_some() {
        let bytes = files.read("oci-layout", "the layout")?;
        let LayoutFile { image_layout_version: version } = files.parse("oci-layout", &bytes)?;
        if version.split('.').next() != Some("1") {
            return Err(Error::LayoutVersion { path: files.path.clone(), version });
        }
    }
    let index_bytes = files.read("index.json", "the layout")?;
    let index: Index = files.parse("index.json", &index_bytes)?;
    // The variants of one image may be listed separately, with the same name or without one.
    let mut groups: Vec<(Option<String>, Vec<Descriptor>)> = Vec::new();
    for descriptor in index.manifests.into_iter().filter(|entry| !entry.annotations.contains_key(SUBJECT)) {
        let name =
            descriptor.annotations.get(FULL_NAME).or_else(|| descriptor.annotations.get(REF_NAME)).cloned();
        match groups.iter_mut().find(|(known, _)| *known == name) {
            Some((_, group)) => group.push(descriptor),
            None => groups.push((name, vec![descriptor])),
        }
    }
    if name.is_some() && groups.len() > 1 {
        let shown = |(name, _): (Option<String>, _)| name.unwrap_or_else(|| "one without name".into());
        let names = groups.into_iter().map(shown).collect();
        return Err(Error::ManyImages { path: files.path.clone(), names });
    }
    let mut images = Vec::new();
    for (own_name, descriptors) in groups {
        let reference = name.cloned().map_or_else(|| reference(files, own_name.as_deref()), Ok)?;
        let index = match descriptors.as_slice() {
            [only] => only.digest,
            _ => Digest::of(&index_bytes),
        };
        images.push(read_variants(files, reference, index, &descriptors)?);
    }
    Ok(images)
}

/// The reference in an annotation. A single word is a tag without a name.
fn reference(files: &Files, name: Option<&str>) -> Result<Reference, Error> {
    let path = files.path.clone();
    match name {
        Some(name) if name.contains([':', '/', '@']) => {
            name.parse().map_err(|source| Error::Name { path, source })
        }
        tag => {
            let tag = tag.map(|tag| format!(", only the tag {tag:?}")).unwrap_or_default();
            Err(Error::NoName { path, tag })
        }
    }
}

/// Reads the variant for this machine and the variants for other nodes. `index` is the digest of the document
/// that contains `descriptors`.
fn read_variants(
    files: &Files,
    reference: Reference,
    index: Digest,
    descriptors: &[Descriptor],
) -> Result<Found, Error> {
    let mut gathered = Gathered::default();
    for descriptor in descriptors {
        gather(files, descriptor, 0, &mut gathered)?;
    }
    let candidates = gathered.candidates;
    let Some(own) = platform::best_match(&candidates, ARCHITECTURE) else {
        let available: Vec<_> = candidates.into_iter().map(|(platform, _)| platform).collect();
        return Err(no_platform(files, format!("the image {reference}"), &available));
    };
    let mut image = Found { names: vec![reference], ..read_image(files, own, ARCHITECTURE)? };
    let mut manifests = BTreeMap::from([(ARCHITECTURE.to_owned(), image.digest)]);
    for architecture in ARCHITECTURES.into_iter().filter(|name| *name != ARCHITECTURE) {
        // `docker save` writes the whole index, but only the content that its machine has.
        let is_complete =
            |other: &Found| other.layer_files.iter().all(|name| matches!(files.find(name), Ok(Some(_))));
        let other = platform::best_match(&candidates, architecture)
            .and_then(|it| read_image(files, it, architecture).ok());
        if let Some(other) = other.filter(is_complete) {
            manifests.insert(architecture.to_owned(), other.digest);
            image.others.push(other);
        }
    }
    image.variants = (!image.others.is_empty()).then_some(Variants { index, manifests });
    Ok(image)
}

/// The manifests reachable from an index.
#[derive(Default)]
struct Gathered {
    candidates: Vec<(Platform, Descriptor)>,
    /// The total size of the documents read so far. It is bounded because indexes can reference one document
    /// many times at each level.
    read_bytes: u64,
}

fn gather(
    files: &Files,
    descriptor: &Descriptor,
    depth: usize,
    gathered: &mut Gathered,
) -> Result<(), Error> {
    let path = || files.path.clone();
    let digest = descriptor.digest;
    if depth > MAX_NESTING {
        return Err(Error::Nesting { path: path(), digest });
    }
    if gathered.read_bytes > MAX_DOCUMENT_BYTES {
        return Err(Error::ManyManifests { path: path(), limit: MAX_DOCUMENT_BYTES });
    }
    if is_index(&descriptor.media_type) {
        let (index, _) = files.read_document::<Index>(descriptor, "the index")?;
        gathered.read_bytes += descriptor.size;
        return index.manifests.iter().try_for_each(|inner| gather(files, inner, depth + 1, gathered));
    }
    if !is_manifest(&descriptor.media_type) {
        let media_type = descriptor.media_type.clone();
        return Err(Error::MediaType { path: path(), what: "the manifest", digest, media_type });
    }
    let platform = match &descriptor.platform {
        Some(platform) => platform.clone(),
        None => {
            let (manifest, _) = files.read_document::<Manifest>(descriptor, "the index")?;
            let (config, _) = files.read_document::<ImageConfig>(&manifest.config, "the manifest")?;
            gathered.read_bytes += descriptor.size + manifest.config.size;
            Platform { architecture: config.architecture, os: config.os, variant: None }
        }
    };
    gathered.candidates.push((platform, descriptor.clone()));
    Ok(())
}

fn read_image(files: &Files, descriptor: &Descriptor, architecture: &str) -> Result<Found, Error> {
    let (manifest, manifest_bytes) = files.read_document::<Manifest>(descriptor, "the index")?;
    let (config, config_bytes) = files.read_document::<ImageConfig>(&manifest.config, "the manifest")?;
    check(files, &descriptor.digest, &manifest, &config, architecture)?;
    let layer_files = manifest.layers.iter().map(|layer| blob_name(&layer.digest)).collect();
    Ok(Found::new(manifest, manifest_bytes, config_bytes, layer_files))
}
