//! Loads images from files: an OCI image layout (a directory, or a tar archive of one, perhaps compressed) or an
//! archive of `docker save`. Begin with [`load`].

mod docker;
mod error;
mod export;
mod files;
mod oci;
mod upload;

use std::{io::Read, path::Path};

use sys::os::now_ms;

use self::files::Files;
use crate::{
    accounts::Payer,
    cancellation::Cancellation,
    content::{ExistingLayer, Lease, Store},
    digest::Digest,
    documents::{Descriptor, ImageConfig, MAX_LAYERS, Manifest, is_config, is_layer},
    manifest::Variants,
    platform::{self, Platform},
    reference::Reference,
};

pub use self::error::Error;
pub use self::export::export;
pub use self::upload::{PushedArchive, Upload, UploadedFile};

/// A stored and unpacked image with a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedImage {
    pub reference: Reference,
    /// The digest of the manifest.
    pub digest: Digest,
    /// Bytes of manifest, config and layers in their distributed form.
    pub size: u64,
}

/// An image in the file, before it is stored.
struct Found {
    names: Vec<Reference>,
    /// The digest of the manifest.
    digest: Digest,
    manifest_bytes: Vec<u8>,
    config_bytes: Vec<u8>,
    manifest: Manifest,
    /// The file of each layer, in the order of the manifest.
    layer_files: Vec<String>,
    /// The index, if the file has variants for other architectures. The variants themselves are in `others`,
    /// and are stored for other nodes without being unpacked.
    variants: Option<Variants>,
    others: Vec<Found>,
}

impl Found {
    /// Creates an image without names or variants.
    fn new(
        manifest: Manifest,
        manifest_bytes: Vec<u8>,
        config_bytes: Vec<u8>,
        layer_files: Vec<String>,
    ) -> Self {
        Found {
            names: Vec::new(),
            digest: Digest::of(&manifest_bytes),
            manifest_bytes,
            config_bytes,
            manifest,
            layer_files,
            variants: None,
            others: Vec::new(),
        }
    }

    /// Returns the number of bytes to process. Everything is copied, and then this machine's layers are unpacked.
    fn work(&self) -> u64 {
        self.bytes().saturating_add(self.layer_bytes())
    }

    /// Returns the size of the image with all of its variants.
    fn bytes(&self) -> u64 {
        let documents = |image: &Found| (image.manifest_bytes.len() + image.config_bytes.len()) as u64;
        let copied =
            self.others.iter().chain([self]).map(|it| it.layer_bytes().saturating_add(documents(it)));
        copied.fold(0, u64::saturating_add)
    }

    fn layer_bytes(&self) -> u64 {
        self.manifest.layers.iter().map(|layer| layer.size).fold(0, u64::saturating_add)
    }
}

/// Store, unpack and name the images in `path`. `name` replaces the name in the file, and is required if there is
/// none. `progress` is called with the bytes done and the total.
///
/// After an error nothing of the failed image is left. Images before it in the file stay.
pub fn load(
    store: &Store,
    path: &Path,
    name: Option<&Reference>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Vec<LoadedImage>, Error> {
    load_for(None, &Cancellation::NEVER, store, path, name, progress)
}

/// Like [`load`], but charges `payer` for the new content, and can be cancelled.
pub fn load_for(
    payer: Option<&Payer>,
    cancellation: &Cancellation,
    store: &Store,
    path: &Path,
    name: Option<&Reference>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Vec<LoadedImage>, Error> {
    let files = Files::open(store, path, cancellation)?;
    load_files(payer, cancellation, store, files, name, progress)
}

/// Like [`load_for`], for an archive that a client has pushed.
pub fn load_pushed(
    payer: Option<&Payer>,
    cancellation: &Cancellation,
    store: &Store,
    archive: PushedArchive,
    name: Option<&Reference>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Vec<LoadedImage>, Error> {
    load_files(payer, cancellation, store, Files::pushed(archive, cancellation), name, progress)
}

fn load_files(
    payer: Option<&Payer>,
    cancellation: &Cancellation,
    store: &Store,
    files: Files,
    name: Option<&Reference>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Vec<LoadedImage>, Error> {
    let path = files.path.as_path();
    let images = if files.find("index.json")?.is_some() {
        oci::images(&files, name)?
    } else if files.is_archive() && files.find("manifest.json")?.is_some() {
        docker::images(&files, name)?
    } else {
        return Err(Error::NotAnImage { path: path.to_owned() });
    };
    if images.is_empty() {
        return Err(Error::Empty { path: path.to_owned() });
    }
    let total = images.iter().map(Found::bytes).fold(0, u64::saturating_add);
    let work = images.iter().map(Found::work).fold(0, u64::saturating_add);
    let mut done = 0u64;
    progress(0, total);
    let mut advance = |bytes: u64| {
        done = done.saturating_add(bytes).min(work);
        // Users compare the total with the size of their image, so the work is scaled to that size.
        let scaled = u128::from(done) * u128::from(total) / u128::from(work.max(1));
        progress(u64::try_from(scaled).unwrap_or(total), total);
    };
    let mut loaded = Vec::new();
    for image in &images {
        let mut lease = store.lease_for(payer.cloned(), cancellation.clone());
        if let Err(error) = store_image(store, &mut lease, &files, image, &mut advance) {
            // Garbage collection removes anything left over, and the load error matters more.
            let _ = lease.abandon(store);
            return Err(error);
        }
        let size =
            image.manifest.blobs().map(|blob| blob.size).sum::<u64>() + image.manifest_bytes.len() as u64;
        for reference in &image.names {
            store.set_loaded_name_at(reference, &image.digest, image.variants.clone(), now_ms())?;
            loaded.push(LoadedImage { reference: reference.tagged(), digest: image.digest, size });
        }
    }
    Ok(loaded)
}

fn store_image(
    store: &Store,
    lease: &mut Lease,
    files: &Files,
    image: &Found,
    progress: &mut dyn FnMut(u64),
) -> Result<(), Error> {
    for variant in image.others.iter().chain([image]) {
        for (layer, name) in variant.manifest.layers.iter().zip(&variant.layer_files) {
            let (file, size) = files.open_file(name, &format!("the manifest {}", variant.digest))?;
            if size != layer.size {
                let path = files.path.clone();
                let file = name.clone();
                return Err(Error::Size { path, file, announced: layer.size, found: size });
            }
            // The store may skip a blob that it has, so any file could stand in for another owner's layer.
            if let Some(found) = files.pushed_digest(name).filter(|found| *found != layer.digest) {
                let mismatch = crate::content::Error::Mismatch {
                    what: "layer".into(),
                    expected: layer.digest,
                    expected_size: size,
                    found,
                    found_size: size,
                };
                return Err(mismatch.into());
            }
            store.insert_blob(lease, "layer", &layer.digest, layer.size, &mut file.take(size), progress)?;
        }
        let documents = [
            ("image config", variant.manifest.config.digest, &variant.config_bytes),
            ("manifest", variant.digest, &variant.manifest_bytes),
        ];
        for (what, digest, bytes) in documents {
            store.insert_blob(lease, what, &digest, bytes.len() as u64, &mut bytes.as_slice(), progress)?;
        }
    }
    store.unpack(lease, &image.digest, ExistingLayer::Compare, progress)?;
    Ok(())
}

/// Check a manifest and its config before layers are read.
fn check(
    files: &Files,
    digest: &Digest,
    manifest: &Manifest,
    config: &ImageConfig,
    architecture: &str,
) -> Result<(), Error> {
    let path = || files.path.clone();
    let media_type = |what, descriptor: &Descriptor| Error::MediaType {
        path: path(),
        what,
        digest: descriptor.digest,
        media_type: descriptor.media_type.clone(),
    };
    if !is_config(&manifest.config.media_type) {
        return Err(media_type("the image config", &manifest.config));
    }
    if let Some(layer) = manifest.layers.iter().find(|layer| !is_layer(&layer.media_type)) {
        return Err(media_type("the layer", layer));
    }
    let layers = manifest.layers.len();
    let diff_ids = config.rootfs.diff_ids.len();
    if layers > MAX_LAYERS {
        return Err(Error::ManyLayers { path: path(), manifest: *digest, layers, limit: MAX_LAYERS });
    }
    if layers != diff_ids {
        return Err(Error::LayerCount { path: path(), manifest: *digest, layers, diff_ids });
    }
    let platform =
        Platform { architecture: config.architecture.clone(), os: config.os.clone(), variant: None };
    if platform::match_score(&platform, architecture).is_none() {
        return Err(no_platform(files, format!("the image {digest}"), &[platform]));
    }
    Ok(())
}

fn no_platform(files: &Files, image: String, available: &[Platform]) -> Error {
    let wanted = platform::this_machine();
    let available = platform::describe_all(available.iter());
    Error::NoPlatform { path: files.path.clone(), image, wanted, available }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use crate::{
        content,
        documents::{CONFIG, LAYER_TAR, MANIFEST, blob_name},
        processor::ARCHITECTURE,
    };

    fn digest_of(text: &str) -> Digest {
        Digest::of(text.as_bytes())
    }

    #[test]
    fn a_pushed_file_cannot_stand_in_for_a_stored_layer_of_the_same_size() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let secret = "secret";
        let forged = "forged";
        let layer = digest_of(secret);
        let mut lease = store.lease_for(None, Cancellation::NEVER);
        store
            .insert_blob(
                &mut lease,
                "layer",
                &layer,
                secret.len() as u64,
                &mut secret.as_bytes(),
                &mut |_| {},
            )
            .unwrap();

        let describe = |kind: &str, text: &str| json!({"mediaType": kind, "digest": digest_of(text), "size": text.len()});
        let rootfs = json!({"type": "layers", "diff_ids": [layer]});
        let config = json!({"architecture": ARCHITECTURE, "os": "linux", "rootfs": rootfs}).to_string();
        let layers = [describe(LAYER_TAR, secret)];
        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": describe(CONFIG, &config), "layers": layers}).to_string();
        let index = json!({"schemaVersion": 2, "manifests": [describe(MANIFEST, &manifest)]}).to_string();
        let mut archive = PushedArchive::default();
        let mut add = |path: &str, text: &str| {
            let mut upload = Upload::new(&store, text.len() as u64).unwrap();
            upload.write(text.as_bytes()).unwrap();
            let file = upload.finish(&digest_of(text)).unwrap();
            archive.add_upload(path, &file);
            file
        };
        let _uploads = [
            add("index.json", &index),
            add(&blob_name(&digest_of(&manifest)), &manifest),
            add(&blob_name(&digest_of(&config)), &config),
            add(&blob_name(&layer), forged),
        ];

        let name: Reference = "stolen:1".parse().unwrap();
        let loaded = load_pushed(None, &Cancellation::NEVER, &store, archive, Some(&name), &mut |_, _| {});
        let Err(Error::Content(content::Error::Mismatch { expected, found, .. })) = &loaded else {
            panic!("{loaded:?}");
        };
        assert_eq!(*expected, layer);
        assert_eq!(*found, digest_of(forged));
        assert!(store.lookup(&name).unwrap().is_none());
    }
}
