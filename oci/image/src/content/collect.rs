//! Garbage collection: deletes content that no image name, no caller and no load in progress needs. The last use of
//! an image is the modification time of its manifest's file, which `mark_used` sets.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Read,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use super::{Error, NamedImage, State, Store, image, list_dir};
use crate::{
    digest::Digest,
    documents::{ImageConfig, MAX_DOCUMENT_BYTES, Manifest},
    reference::Reference,
};

/// How long a partially downloaded blob is kept for the next attempt.
const PARTIAL_BLOB_TTL: Duration = Duration::from_secs(24 * 3600);

/// The result of a collection.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Collected {
    pub blobs: usize,
    pub blob_bytes: u64,
    pub layers: usize,
    /// Disk usage of the unpacked layers.
    pub layer_bytes: u64,
}

impl Collected {
    /// Returns the total number of bytes freed.
    pub fn bytes(&self) -> u64 {
        self.blob_bytes + self.layer_bytes
    }
}

/// A stored image, with or without names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredImage {
    /// The digest of the manifest.
    pub digest: Digest,
    pub names: Vec<Reference>,
    /// Whether the image was built on this node from a file, and is rebuilt at the next start.
    pub built_here: bool,
    /// Whether the image was loaded from a file under any of its names, so that it may not exist outside the
    /// cell.
    pub loaded: bool,
    /// Time of the last use, in milliseconds since 1970.
    pub used_ms: u64,
}

impl Store {
    /// Deletes the blobs and unpacked layers that are not referenced by a name or by a manifest in `in_use`.
    ///
    /// # Errors
    /// If a name or manifest cannot be read, its references are unknown. Nothing is deleted, and the error
    /// identifies it.
    pub fn collect(&self, in_use: &[Digest]) -> Result<Collected, Error> {
        self.collect_among(in_use, |_| true)
    }

    /// Delete these images with their names, except those that are in use, pinned, or were used since they were
    /// listed. All other images stay, with or without names; content that belongs to none is deleted. Returns the
    /// deleted images and the freed space.
    pub fn collect_images(
        &self,
        gone: &[StoredImage],
        in_use: &[Digest],
    ) -> Result<(Vec<StoredImage>, Collected), Error> {
        let (went, kept) = {
            let state = self.state.lock();
            let may_go = |held: &StoredImage| {
                let listed = gone.iter().any(|g| g.digest == held.digest && g.used_ms == held.used_ms);
                listed && !in_use.contains(&held.digest) && !state.pins.contains_key(&held.digest)
            };
            let (went, kept): (Vec<StoredImage>, Vec<StoredImage>) =
                self.stored_images()?.into_iter().partition(may_go);
            for name in went.iter().flat_map(|held| &held.names) {
                self.remove_name(name)?;
            }
            (went, kept)
        };
        let kept: Vec<Digest> = kept.iter().map(|held| held.digest).chain(in_use.iter().copied()).collect();
        Ok((went, self.collect(&kept)?))
    }

    /// All stored images, complete or not.
    pub fn stored_images(&self) -> Result<Vec<StoredImage>, Error> {
        let mut names: BTreeMap<Digest, Vec<NamedImage>> = BTreeMap::new();
        // The variants for other architectures are deleted with their name.
        let mut of_names = BTreeSet::new();
        for named in self.list()?.names {
            of_names.extend(named.manifests().copied());
            names.entry(named.digest).or_default().push(named);
        }
        let mut held = Vec::new();
        for (digest, path) in entries(&self.blobs())? {
            // The blob may have been deleted since it was listed.
            let Ok(meta) = fs::metadata(&path) else { continue };
            let named = names.remove(&digest);
            if named.is_none()
                && (of_names.contains(&digest)
                    || meta.len() > MAX_DOCUMENT_BYTES
                    || !self.is_manifest(&digest, &path))
            {
                continue;
            }
            let named = named.unwrap_or_default();
            let used = meta.modified().unwrap_or(UNIX_EPOCH).duration_since(UNIX_EPOCH).unwrap_or_default();
            let used_ms = u64::try_from(used.as_millis()).unwrap_or(u64::MAX);
            held.push(StoredImage {
                digest,
                built_here: named.iter().any(|name| name.built_here),
                loaded: named.iter().any(|name| name.loaded),
                names: named.into_iter().map(|name| name.reference).collect(),
                used_ms,
            });
        }
        Ok(held)
    }

    fn is_manifest(&self, digest: &Digest, path: &Path) -> bool {
        let mut first = [0];
        let begins = fs::File::open(path).and_then(|mut file| file.read_exact(&mut first));
        begins.is_ok() && first == *b"{" && self.document::<Manifest>("manifest", digest).is_ok()
    }

    /// Record that the image is used now. A missing image is ignored.
    pub fn mark_used(&self, image: &Digest) {
        let file = fs::OpenOptions::new().append(true).open(self.blob_path(image));
        if let Ok(file) = file {
            // On failure, the image merely looks older than it is. If it gets deleted, it is pulled again.
            let _ = file.set_modified(SystemTime::now());
        }
    }

    /// Deletes partial blobs that are more than a day old, or all of them if `all` is set. Blobs that are
    /// being received are skipped. Returns the number of bytes freed.
    pub fn collect_partial(&self, all: bool) -> Result<u64, Error> {
        let mut bytes = 0;
        for (_, path) in entries(&self.partial())? {
            let Ok(file) = fs::File::open(&path) else { continue };
            let Ok(meta) = file.metadata() else { continue };
            let age = meta.modified().ok().and_then(|then| SystemTime::now().duration_since(then).ok());
            if (all || age.is_some_and(|age| age > PARTIAL_BLOB_TTL)) && file.try_lock().is_ok() {
                fs::remove_file(&path).map_err(Error::io("remove the partial blob", &path))?;
                bytes += meta.len();
            }
        }
        self.release_charges();
        Ok(bytes)
    }

    pub(super) fn collect_among(
        &self,
        in_use: &[Digest],
        candidate: impl Fn(&Digest) -> bool,
    ) -> Result<Collected, Error> {
        let mut collected = Collected::default();
        let mut trash = Vec::new();
        {
            // Loads and unpackings pin their content under this lock, so nothing that is being created is deleted.
            let state = self.state.lock();
            let needed = self.referenced_digests(in_use, &state)?;
            let garbage = |digest: &Digest| candidate(digest) && !needed.contains(digest);
            for (digest, path) in entries(&self.blobs())? {
                if garbage(&digest) {
                    let size = fs::metadata(&path).map_or(0, |meta| meta.len());
                    fs::remove_file(&path).map_err(Error::io("remove the blob", &path))?;
                    collected.blobs += 1;
                    collected.blob_bytes += size;
                }
            }
            // This directory exists only after a repair.
            let replaced = entries(&self.replaced()).unwrap_or_default();
            for (digest, path) in entries(&self.layers())?.into_iter().chain(replaced) {
                if garbage(&digest) {
                    let temp = self.temp();
                    fs::rename(&path, temp.path()).map_err(Error::io("remove the layer", &path))?;
                    trash.push(temp);
                    collected.layers += 1;
                }
            }
        }
        // Deleting a large tree is slow, so it happens without the lock. After a crash, `open` finishes it.
        collected.layer_bytes = trash.iter().map(|temp| disk_usage(temp.path())).sum();
        drop(trash);
        self.release_charges();
        Ok(collected)
    }

    fn referenced_digests(&self, in_use: &[Digest], state: &State) -> Result<BTreeSet<Digest>, Error> {
        let listing = self.list()?;
        if let Some(error) = listing.unreadable.into_iter().next() {
            return Err(error);
        }
        let mut needed: BTreeSet<Digest> = state.pins.keys().copied().collect();
        let named = listing.names.iter().flat_map(NamedImage::manifests);
        // A pinned manifest needs all its content.
        let held = state.pins.keys().filter(|pin| self.is_manifest(pin, &self.blob_path(pin)));
        for manifest in named.chain(in_use).chain(held).copied().collect::<BTreeSet<_>>() {
            needed.insert(manifest);
            let document: Manifest = match self.document("manifest", &manifest) {
                // A missing manifest needs nothing.
                Err(Error::MissingBlob { .. }) => continue,
                other => other?,
            };
            needed.extend(document.blobs().map(|blob| blob.digest));
            match self.document::<ImageConfig>("image config", &document.config.digest) {
                Err(Error::MissingBlob { .. }) => {}
                config => needed.extend(image::chain_ids(&config?.rootfs.diff_ids)),
            }
        }
        Ok(needed)
    }
}

/// Disk usage of a tree in bytes, without following links.
fn disk_usage(path: &Path) -> u64 {
    let Ok(meta) = fs::symlink_metadata(path) else { return 0 };
    let own = meta.blocks() * 512;
    if !meta.is_dir() {
        return own;
    }
    let below =
        fs::read_dir(path).map(|entries| entries.flatten().map(|entry| disk_usage(&entry.path())).sum());
    own + below.unwrap_or(0_u64)
}

/// The entries of `dir` that are named by a digest.
fn entries(dir: &Path) -> Result<Vec<(Digest, PathBuf)>, Error> {
    let with_digest = |path: PathBuf| Some((Digest::from_hex(path.file_name()?.to_str()?)?, path));
    Ok(list_dir(dir)?.into_iter().filter_map(with_digest).collect())
}
