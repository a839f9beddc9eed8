//! Unpacks layers: a tar archive becomes a directory that overlayfs uses as a lower layer. Begin with [`unpack`].
//!
//! Layers are untrusted. Paths are never passed to the kernel as a whole: each parent directory is opened below the
//! layer's own directory without following links (`tree`). A dedicated tar reader (`archive`) ensures that no length
//! in a header makes this process allocate or write more than the [`Limits`]. All this runs in a sandbox (`confine`).

mod apply;
mod archive;
mod confine;
mod damage;
mod fault;
mod path;
mod stream;
mod tree;

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use self::apply::Applier;
use crate::{accounts::Reservation, cancellation::Cancellation, digest::Digest};

pub use self::apply::has_high_owners;
pub use self::fault::{Error, Fault};

pub(crate) use self::archive::{Archive, Kind};
pub(crate) use self::confine::Access;
pub(crate) use self::damage::find_damage;
pub(crate) use self::stream::{Decompressed, is_compressed};

/// Limits of an image. The defaults are far above real images, and far below what harms a machine.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Size of the decompressed archives of all layers, with headers and padding.
    pub bytes: u64,
    /// Number of entries of all layers, with whiteouts.
    pub entries: u64,
    /// Length of a path in bytes.
    pub path: usize,
    /// Size of all extended attributes of one entry in bytes, with their names.
    pub xattrs: usize,
    /// Grows with the files of the current layer, if a tenant pays for them.
    pub reservation: Option<Arc<Reservation>>,
    /// Checked at each read from a layer.
    pub cancellation: Cancellation,
}

impl Limits {
    /// Reserves disk space that is about to be written.
    fn charge(&self, bytes: u64) -> Result<(), Fault> {
        match &self.reservation {
            Some(reservation) => reservation.grow(bytes).map_err(Fault::NoAllowance),
            None => Ok(()),
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            bytes: 32 << 30,
            entries: 2_000_000,
            path: 4095,
            xattrs: 256 << 10,
            reservation: None,
            cancellation: Cancellation::NEVER,
        }
    }
}

/// How much of the limits a layer has used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LayerSize {
    /// The size of the decompressed archive.
    pub bytes: u64,
    pub entries: u64,
}

/// The expected digests and size of a layer.
#[derive(Debug, Clone)]
pub struct ExpectedLayer {
    /// Digest and size of the blob in its distributed form, compressed or not.
    pub blob: Digest,
    pub size: u64,
    /// Digest of the uncompressed archive.
    pub diff_id: Digest,
}

/// Unpacks the layer in `blob` into the new directory `target`. All paths must be absolute.
///
/// `below` lists the unpacked lower layers, topmost first. A directory without its own entry inherits its
/// attributes from them. `limits` is what remains of the image's limits after the lower layers. `progress` is
/// called with the number of bytes read from `blob` since the last call.
///
/// On error, the caller must delete `target`.
pub fn unpack(
    blob: File,
    source: &ExpectedLayer,
    target: &Path,
    below: &[PathBuf],
    limits: &Limits,
    progress: &mut dyn FnMut(u64),
) -> Result<LayerSize, Error> {
    let whole = |fault| Error { layer: source.blob, entry: None, fault };
    fs::create_dir(target).map_err(Fault::io("create the layer's directory")).map_err(whole)?;
    let access = Access::Unpack { target, below };
    access
        .run(progress, |progress| apply_entries(blob, source, target, below, limits, progress))
        .map_err(not_confined(source))?
}

/// Returns a `map_err` adapter for a failure of [`Access::run`].
fn not_confined(source: &ExpectedLayer) -> impl FnOnce(io::Error) -> Error {
    let layer = source.blob;
    move |error| Error { layer, entry: None, fault: Fault::io("start the sandbox")(error) }
}

fn apply_entries(
    blob: File,
    source: &ExpectedLayer,
    target: &Path,
    below: &[PathBuf],
    limits: &Limits,
    progress: &mut dyn FnMut(u64),
) -> Result<LayerSize, Error> {
    let layer = source.blob;
    let whole = |fault| Error { layer, entry: None, fault };
    let stream =
        Decompressed::new(blob, limits, progress).map_err(|error| whole(Fault::read(error, limits)))?;
    let mut archive = Archive::new(stream.unpacked_to(target), limits);
    let mut applier = Applier::new(target, below, limits).map_err(whole)?;
    while let Some(entry) =
        archive.next_entry().map_err(|(fault, name)| Error { layer, entry: name.map(Into::into), fault })?
    {
        let applied = applier.apply(&entry, &mut archive);
        applied.map_err(|fault| Error { layer, entry: Some(fault::shown(&entry.path).into()), fault })?;
    }
    applier.finish().map_err(whole)?;
    let (found, bytes) = archive.reader.finish().map_err(|error| whole(Fault::read(error, limits)))?;
    compare(source, &found)?;
    Ok(LayerSize { bytes, entries: archive.entries })
}

/// Verify the layer in `blob` without unpacking it.
pub(crate) fn verify(
    blob: File,
    source: &ExpectedLayer,
    limits: &Limits,
    progress: &mut dyn FnMut(u64),
) -> Result<(), Error> {
    let whole = |error| Error { layer: source.blob, entry: None, fault: Fault::read(error, limits) };
    let read = Access::OpenFiles
        .run(progress, |progress| Decompressed::new(blob, limits, progress).and_then(Decompressed::finish));
    let (found, _) = read.map_err(not_confined(source))?.map_err(whole)?;
    compare(source, &found)
}

fn compare(source: &ExpectedLayer, found: &ExpectedLayer) -> Result<(), Error> {
    let fault = if (found.blob, found.size) != (source.blob, source.size) {
        Fault::Blob { size: source.size, found: found.blob, found_size: found.size }
    } else if found.diff_id != source.diff_id {
        Fault::DiffId { expected: source.diff_id, found: found.diff_id }
    } else {
        return Ok(());
    };
    Err(Error { layer: source.blob, entry: None, fault })
}

/// Read all entries of a layer and discard them. For the fuzzer.
#[doc(hidden)]
pub fn read_all_entries(bytes: &[u8], limits: &Limits) -> Result<u64, Fault> {
    let mut archive = Archive::new(bytes, limits);
    let mut entries = 0;
    while let Some(entry) = archive.next_entry().map_err(|(fault, _)| fault)? {
        path::components(&entry.path, limits)?;
        entries += 1;
    }
    Ok(entries)
}
