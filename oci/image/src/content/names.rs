//! Image names: one small file each, replaced atomically.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use sys::os::{if_found, now_ms};

use super::{Error, Store, list_dir, sync_dir};
use crate::{digest::Digest, manifest::Variants, reference::Reference};

/// An image name with the manifest it refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedImage {
    pub reference: Reference,
    /// The digest of the manifest for this machine.
    pub digest: Digest,
    /// The index that the manifest belongs to.
    pub variants: Option<Variants>,
    /// When the name was set to this manifest, in milliseconds since 1970; 0 if unknown.
    pub set_ms: u64,
    /// Built on this node from a file, not loaded.
    pub built_here: bool,
    /// Loaded from a file or sent by a client, so no registry is known to have it.
    pub loaded: bool,
}

impl NamedImage {
    /// Whether `reference` has no digest, or a digest that matches this manifest or its index.
    pub fn is_meant_by(&self, reference: &Reference) -> bool {
        let index = self.variants.as_ref().map(|variants| variants.index);
        reference.digest().is_none_or(|digest| *digest == self.digest || Some(*digest) == index)
    }

    /// Returns the manifests for all architectures. The store may not have the ones for other architectures.
    pub fn manifests(&self) -> impl Iterator<Item = &Digest> {
        self.variants.iter().flat_map(|variants| variants.manifests.values()).chain([&self.digest])
    }
}

/// All names, and the errors of unreadable ones.
#[derive(Debug)]
pub struct Listing {
    /// Sorted by reference.
    pub names: Vec<NamedImage>,
    pub unreadable: Vec<Error>,
}

/// The on-disk record of a name. Unknown fields are ignored, and new fields must be optional.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    pub(crate) reference: Reference,
    pub(crate) digest: Digest,
    pub(crate) variants: Option<Variants>,
    /// When the name was set, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub(crate) set_ms: u64,
    pub(crate) made: Option<LocalBuild>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) loaded: bool,
}

impl Record {
    /// Creates a record with the current time.
    pub(crate) fn new(reference: &Reference, digest: Digest) -> Record {
        Record {
            reference: reference.tagged(),
            digest,
            variants: None,
            set_ms: now_ms(),
            made: None,
            loaded: false,
        }
    }
}

/// Details of an image that was built on this node from a file.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LocalBuild {
    /// Identifies the version of the file: if it has not changed, the image need not be built again.
    pub(crate) stamp: String,
    /// Paths relative to the store.
    pub(crate) content: Vec<PathBuf>,
}

impl Store {
    fn name_path(&self, reference: &Reference) -> PathBuf {
        let hex = Digest::of(reference.tagged().to_string().as_bytes()).hex();
        self.names_dir().join(format!("{}.json", &hex[..32]))
    }

    /// All names, sorted. An unreadable one does not hide the others.
    pub fn list(&self) -> Result<Listing, Error> {
        let mut listing = Listing { names: Vec::new(), unreadable: Vec::new() };
        for path in list_dir(&self.names_dir())? {
            match read_record(&path) {
                Ok(Some(record)) => listing.names.push(named(record)),
                Ok(None) => {}
                Err(error) => listing.unreadable.push(error),
            }
        }
        listing.names.sort_by(|a, b| a.reference.cmp(&b.reference));
        Ok(listing)
    }

    /// Delete a name, and return the digest it referred to. The content stays until [`Store::collect`].
    pub fn remove(&self, reference: &Reference) -> Result<Digest, Error> {
        let _state = self.state.lock();
        let path = self.name_path(reference);
        // If the reference has a digest, the name must refer to it. Otherwise another image would lose its name.
        let record = read_record(&path)?.map(named).filter(|image| image.is_meant_by(reference));
        let Some(record) = record else {
            let known_names = self.list()?.names.into_iter().map(|named| named.reference).collect();
            return Err(Error::UnknownImage { reference: reference.clone(), known_names });
        };
        self.remove_name(reference)?;
        Ok(record.digest)
    }

    /// Deletes a name's record. The caller must hold the store's state lock.
    pub(super) fn remove_name(&self, reference: &Reference) -> Result<(), Error> {
        let path = self.name_path(reference);
        fs::remove_file(&path).map_err(Error::io("remove the name", &path))?;
        sync_dir(&self.names_dir())
    }

    /// The image that a name refers to; ignores a digest in `reference`.
    pub fn lookup(&self, reference: &Reference) -> Result<Option<NamedImage>, Error> {
        Ok(read_record(&self.name_path(reference))?.map(named))
    }

    /// Points a name at the manifest `digest` and its `variants`, with the timestamp `set_ms`. An existing
    /// name is replaced unless it is newer, in which case this returns `false`.
    pub fn set_name_at(
        &self,
        reference: &Reference,
        digest: &Digest,
        variants: Option<Variants>,
        set_ms: u64,
    ) -> Result<bool, Error> {
        self.set_record(&Record { variants, set_ms, ..Record::new(reference, *digest) })
    }

    /// Like [`Store::set_name_at`], but for an image that cannot be pulled again. See [`NamedImage::loaded`].
    pub fn set_loaded_name_at(
        &self,
        reference: &Reference,
        digest: &Digest,
        variants: Option<Variants>,
        set_ms: u64,
    ) -> Result<bool, Error> {
        self.set_record(&Record { variants, set_ms, loaded: true, ..Record::new(reference, *digest) })
    }

    fn set_record(&self, new: &Record) -> Result<bool, Error> {
        self.read_blob("manifest", &new.digest)?;
        if self.record(&new.reference).is_some_and(|record| record.set_ms > new.set_ms) {
            return Ok(false);
        }
        self.write_record(new)?;
        Ok(true)
    }

    pub(crate) fn write_record(&self, record: &Record) -> Result<(), Error> {
        let path = self.name_path(&record.reference);
        let temp = self.temp();
        let text = serde_json::to_vec(record)
            .map_err(|error| Error::NameRecord { path: path.clone(), why: error.to_string() })?;
        // Hold the lock, so that garbage collection sees either the lease or the name.
        let _state = self.state.lock();
        let written = File::create_new(temp.path()).and_then(|mut file| {
            file.write_all(&text)?;
            file.sync_all()
        });
        written.map_err(Error::io("write the name", &path))?;
        fs::rename(temp.path(), &path).map_err(Error::io("write the name", &path))?;
        sync_dir(&self.names_dir())
    }

    /// The record of a name; `None` if it is missing or unreadable.
    pub fn record(&self, reference: &Reference) -> Option<Record> {
        read_record(&self.name_path(reference)).ok().flatten()
    }
}

fn named(record: Record) -> NamedImage {
    let Record { reference, digest, variants, set_ms, made, loaded } = record;
    NamedImage { reference, digest, variants, set_ms, built_here: made.is_some(), loaded }
}

fn read_record(path: &Path) -> Result<Option<Record>, Error> {
    let text = if_found(fs::read(path)).map_err(Error::io("read the name", path))?;
    let record = text.map(|text| serde_json::from_slice(&text)).transpose();
    record.map_err(|error| Error::NameRecord { path: path.to_owned(), why: error.to_string() })
}
