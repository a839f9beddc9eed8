//! Layers that are unpacked for overlayfs, each only once.
//!
//! They are named by *chain id* (the layer and everything below it), not by diff id. A layer may omit the entries of
//! directories that exist below it, and these directories then have the attributes of the layers below. So the same
//! layer on two bases is unpacked twice, which is rare.

use std::{
    ffi::CStr,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustix::fs::{CWD, RenameFlags, XattrFlags, fgetxattr, fsetxattr, renameat_with, syncfs};

use super::{
    Error, Lease, Store, TempPath,
    charges::Content,
    image::{self, Layer},
    sync_dir,
};
use crate::{
    accounts::Payer,
    cancellation::Cancellation,
    digest::Digest,
    disk,
    layers::{self, ExpectedLayer, LayerSize, Limits},
};

/// How often a thread that waits for another thread's layer checks whether it was cancelled.
const CANCELLATION_INTERVAL: Duration = Duration::from_millis(200);

/// The extended attribute in which a compressed blob records its verified diff id.
const DIFF_ID_ATTRIBUTE: &CStr = c"trusted.covey.diff_id";

/// How to treat a layer that is unpacked already.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExistingLayer {
    /// Verify the blob only if that has never been done.
    Trust,
    /// Verify that the blob is this layer: the image is new, and its documents may be wrong. Also repair the layer.
    Compare,
}

/// What [`Store::repair`] has done about a damaged layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Repair {
    /// The layer was unpacked again. `file` is one of its files that were wrong.
    Unpacked { file: String },
    /// The blob was corrupt. The image has to be fetched again, and then repaired once more.
    BlobRemoved(Digest),
}

impl Store {
    /// Unpack the missing layers of the image with the manifest `digest`. Returns the directories for an overlay
    /// mount, top layer first. Concurrent callers share the work.
    ///
    /// The caller must pass the image to [`Store::collect`] as in use, as long as it uses the directories.
    pub fn ensure_unpacked(&self, digest: &Digest) -> Result<Vec<PathBuf>, Error> {
        self.ensure_unpacked_for(None, Cancellation::NEVER, digest)
    }

    /// Like [`Store::ensure_unpacked`], but charges `payer` for each file before it is written. After a
    /// cancellation, only the finished layers stay.
    pub fn ensure_unpacked_for(
        &self,
        payer: Option<Payer>,
        cancellation: Cancellation,
        digest: &Digest,
    ) -> Result<Vec<PathBuf>, Error> {
        let mut lease = self.lease_for(payer, cancellation);
        self.unpack(&mut lease, digest, ExistingLayer::Trust, &mut |_| {})
    }

    /// Whether all layers are unpacked, and are known to match the image's blobs.
    pub fn is_unpacked(&self, digest: &Digest) -> bool {
        let Ok((manifest, config, _)) = self.documents(digest) else { return false };
        image::layers(manifest, &config)
            .iter()
            .all(|layer| self.layer_path(&layer.chain_id).exists() && self.is_verified(&layer.expected))
    }

    /// Whether the blob is here and is known to have its diff id. Without this check, an image could get another
    /// owner's unpacked layer just by naming its diff id.
    fn is_verified(&self, layer: &ExpectedLayer) -> bool {
        let Ok(blob) = self.open_blob("layer", &layer.blob) else { return false };
        if layer.blob == layer.diff_id {
            return true;
        }
        let mut hex = [0_u8; 64];
        fgetxattr(&blob, DIFF_ID_ATTRIBUTE, &mut hex).is_ok()
            && hex.as_slice() == layer.diff_id.hex().as_bytes()
    }

    /// Records that the blob has its diff id. After a failure, the blob is only verified once more.
    fn mark_verified(&self, layer: &ExpectedLayer) {
        if !self.is_verified(layer)
            && let Ok(blob) = self.open_blob("layer", &layer.blob)
        {
            // The attribute only saves work.
            let _ = fsetxattr(&blob, DIFF_ID_ATTRIBUTE, layer.diff_id.hex().as_bytes(), XattrFlags::empty());
        }
    }

    pub(crate) fn unpack(
        &self,
        lease: &mut Lease,
        digest: &Digest,
        unpacked: ExistingLayer,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Vec<PathBuf>, Error> {
        lease.pin(digest);
        let (manifest, config, _) = self.documents(digest)?;
        image::check_runs_here(digest, &manifest, &config)?;
        let layers = image::layers(manifest, &config);
        for layer in &layers {
            lease.pin(&layer.expected.blob);
            lease.pin(&layer.chain_id);
        }
        let mut paths: Vec<PathBuf> = Vec::with_capacity(layers.len());
        let limits = Limits { cancellation: lease.cancellation.clone(), ..self.limits.clone() };
        // A small image may contain the same layer many times, and each one is unpacked.
        let mut left = limits.clone();
        let mut counted = 0;
        for layer in &layers {
            let path = self.layer_path(&layer.chain_id);
            if self.claim(layer, &path, &limits.cancellation)? {
                let claim = Claim { store: self, chain_id: &layer.chain_id };
                // Count layers that were already unpacked too. Otherwise, repeated attempts could get around
                // the limit.
                let found: Vec<&Path> = paths.iter().rev().skip(counted).map(PathBuf::as_path).collect();
                left.bytes = left.bytes.saturating_sub(disk::used(&found));
                counted = paths.len() + 1;
                left.reservation = lease.payer.as_ref().map(|payer| Arc::new(self.accounts.reserve(payer)));
                let size = match self.unpack_layer(layer, &paths, &left, progress) {
                    Err(Error::Layer(error))
                        if error.fault.is_over_limit() && left.bytes < self.limits.bytes =>
                    {
                        return Err(Error::LargeImage { image: *digest, limit: self.limits.bytes });
                    }
                    size => size?,
                };
                left.bytes -= size.bytes;
                left.entries -= size.entries;
                lease.created(&layer.chain_id);
                drop(claim);
            } else if unpacked == ExistingLayer::Compare {
                self.repair_layer(layer, &paths, &limits, progress)?;
            } else if !self.is_verified(&layer.expected) {
                // The layer exists: verify that the blob has the same content.
                let blob = self.open_blob("layer", &layer.expected.blob)?;
                layers::verify(blob, &layer.expected, &limits, progress)?;
                self.mark_verified(&layer.expected);
            } else {
                progress(layer.expected.size);
            }
            paths.insert(0, path);
        }
        Ok(paths)
    }

    /// Compares the unpacked layers of an image with their blobs, and replaces those that differ. This reads all blobs
    /// and files. Running containers keep the files that they have.
    pub fn repair(&self, digest: &Digest, cancellation: Cancellation) -> Result<Vec<Repair>, Error> {
        let limits = Limits { cancellation, ..self.limits.clone() };
        let mut lease = self.lease();
        lease.pin(digest);
        let (manifest, config, _) = self.documents(digest)?;
        let mut repairs = Vec::new();
        let mut below = Vec::new();
        for layer in image::layers(manifest, &config) {
            let blob = layer.expected.blob;
            match self.repair_layer(&layer, &below, &limits, &mut |_| {}) {
                Ok(repair) => repairs.extend(repair),
                Err(Error::Layer(_))
                    if limits.cancellation.check().is_ok()
                        && !self.has_whole_blob(&blob, layer.expected.size)? =>
                {
                    let path = self.blob_path(&blob);
                    fs::remove_file(&path).map_err(Error::io("remove the corrupt blob", &path))?;
                    repairs.push(Repair::BlobRemoved(blob));
                }
                Err(error) => return Err(error),
            }
            below.insert(0, self.layer_path(&layer.chain_id));
        }
        Ok(repairs)
    }

    /// Verifies a layer's blob, and unpacks it again if the unpacked layer differs from it.
    fn repair_layer(
        &self,
        layer: &Layer,
        below: &[PathBuf],
        limits: &Limits,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Option<Repair>, Error> {
        let path = self.layer_path(&layer.chain_id);
        let blob = || self.open_blob("layer", &layer.expected.blob);
        let damaged = layers::find_damage(blob()?, &layer.expected, &path, limits, progress)?;
        self.mark_verified(&layer.expected);
        if damaged.is_empty() {
            return Ok(None);
        }
        let (fresh, _) = self.unpack_to_temp(layer, below, limits, &mut |_| {})?;
        // Even a fresh copy differs from an entry that later ones have changed, for example by replacing its directory.
        let overridden = layers::find_damage(blob()?, &layer.expected, fresh.path(), limits, &mut |_| {})?;
        let Some(file) = damaged.difference(&overridden).next() else { return Ok(None) };

        // Mounts refer to the directory, not to its name. It is kept for them until the layer is collected.
        let copies = self.replaced().join(layer.chain_id.hex());
        fs::create_dir_all(&copies).map_err(Error::io("make the directory", &copies))?;
        let mut aside = copies.join(sys::os::now_ms().to_string());
        aside.set_extension(fresh.path().file_name().unwrap_or_default());
        fs::rename(fresh.path(), &aside).map_err(Error::io("rename the layer to", &aside))?;
        renameat_with(CWD, &aside, CWD, &path, RenameFlags::EXCHANGE)
            .map_err(|errno| Error::io("replace the layer", &path)(errno.into()))?;
        sync_dir(&self.layers())?;
        let file = String::from_utf8_lossy(file).into_owned();
        tracing::warn!("unpacked the layer {} again, because {file:?} was damaged", layer.expected.blob);
        Ok(Some(Repair::Unpacked { file }))
    }

    pub(crate) fn layer_path(&self, chain_id: &Digest) -> PathBuf {
        self.layers().join(chain_id.hex())
    }

    /// Whether this thread has to unpack the layer. Waits while another thread does so.
    fn claim(&self, layer: &Layer, path: &Path, cancellation: &Cancellation) -> Result<bool, Error> {
        let mut state = self.state.lock();
        loop {
            if path.exists() {
                return Ok(false);
            }
            if state.unpacking.insert(layer.chain_id) {
                return Ok(true);
            }
            cancellation.check()?;
            self.unpacked.wait_for(&mut state, CANCELLATION_INTERVAL);
        }
    }

    fn unpack_layer(
        &self,
        layer: &Layer,
        below: &[PathBuf],
        left: &Limits,
        progress: &mut dyn FnMut(u64),
    ) -> Result<LayerSize, Error> {
        let (temp, size) = self.unpack_to_temp(layer, below, left, progress)?;
        let path = self.layer_path(&layer.chain_id);
        fs::rename(temp.path(), &path).map_err(Error::io("rename the layer to", &path))?;
        sync_dir(&self.layers())?;
        Ok(size)
    }

    fn unpack_to_temp(
        &self,
        layer: &Layer,
        below: &[PathBuf],
        left: &Limits,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(TempPath, LayerSize), Error> {
        let blob = self.open_blob("layer", &layer.expected.blob)?;
        let temp = self.temp();
        let room = disk::room(&self.layers()).unwrap_or(u64::MAX);
        let limits = Limits { bytes: left.bytes.min(room), ..left.clone() };
        let unpacked = layers::unpack(blob, &layer.expected, temp.path(), below, &limits, progress);
        let is_full = || room < left.bytes || disk::room(&self.layers()) == Some(0);
        let size = unpacked.map_err(|error| match error.fault.is_over_limit() && is_full() {
            true => Error::io("unpack a layer in", self.layers())(out_of_space(room)),
            false => error.into(),
        })?;
        self.mark_verified(&layer.expected);
        if let Some(paid) = limits.reservation {
            self.record_charge(Content::Layer(layer.chain_id), paid)?;
        }
        // One flush of the file system for all files of the layer, before it gets its final name.
        let dir = File::open(temp.path()).map_err(Error::io("open", temp.path()))?;
        syncfs(&dir).map_err(|errno| Error::io("flush the layer", temp.path())(errno.into()))?;
        Ok((temp, size))
    }
}

/// Releases the claim to unpack a layer when dropped, after success or failure.
struct Claim<'a> {
    store: &'a Store,
    chain_id: &'a Digest,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.store.state.lock().unpacking.remove(self.chain_id);
        self.store.unpacked.notify_all();
    }
}

/// Builds the error for content that does not fit into `room`, as returned by `disk::room`.
pub(super) fn out_of_space(room: u64) -> io::Error {
    let text = format!("it needs more than the {} MiB of the disk that images may still use", room >> 20);
    io::Error::new(io::ErrorKind::StorageFull, text)
}
