//! Image names: one small file each, replaced atomically.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::{Error, Store, remove_all, sync_dir};
use crate::digest::Digest;
use crate::manifest::Variants;
use crate::reference::Reference;

/// An image name with the manifest it refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedImage {
    pub reference: Reference,
    /// The digest of the manifest for this machine.
    pub digest: Digest,
    /// The index to which that manifest belongs.
    pub variants: Option<Variants>,
    /// When the name was set to this manifest, in milliseconds since 1970; 0 if unknown.
    pub set_ms: u64,
    /// Built on this node from a file, not loaded.
    pub built_here: bool,
}

impl NamedImage {
    /// Whether `reference` has no digest, or that of this manifest or of its index.
    pub fn is_meant_by(&self, reference: &Reference) -> bool {
        let index = self.variants.as_ref().map(|variants| variants.index);
        reference.digest().is_none_or(|digest| *digest == self.digest || Some(*digest) == index)
    }

    /// The manifests for all architectures. The store need not have those of others.
    pub(super) fn manifests(&self) -> impl Iterator<Item = &Digest> {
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

/// The file of a name. Unknown fields are ignored; new ones must be optional.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) reference: Reference,
    pub(crate) digest: Digest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) variants: Option<Variants>,
    /// Milliseconds since 1970.
    #[serde(default)]
    pub(crate) set_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) made: Option<LocalBuild>,
}

/// Of an image that was built on this node from a file. It can be built again, so it is not flushed to disk.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LocalBuild {
    /// Identifies the version of the file: if it has not changed, the image need not be built again.
    pub(crate) stamp: String,
    /// The boot (`/proc/sys/kernel/random/boot_id`) in which the image was built. After another boot, the files of
    /// `content` may be incomplete.
    pub(crate) boot: String,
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
        let dir = self.names_dir();
        let mut listing = Listing { names: Vec::new(), unreadable: Vec::new() };
        for entry in fs::read_dir(&dir).map_err(Error::io("list", &dir))? {
            let path = entry.map_err(Error::io("list", &dir))?.path();
            match read_record(&path) {
                Ok(Some(record)) => listing.names.push(named(record)),
                Ok(None) => {}
                Err(error) => listing.unreadable.push(error),
            }
        }
        listing.names.sort_by(|a, b| a.reference.cmp(&b.reference));
        Ok(listing)
    }

    /// The digest of the manifest that `reference` refers to. A digest in the reference takes precedence over its
    /// tag.
    pub fn resolve(&self, reference: &Reference) -> Result<Digest, Error> {
        if let Some(digest) = reference.digest() {
            return match self.blob_path(digest).exists() {
                true => Ok(*digest),
                false => Err(Error::UnknownDigest { reference: reference.clone() }),
            };
        }
        match read_record(&self.name_path(reference))? {
            Some(record) => Ok(record.digest),
            None => Err(self.unknown(reference)?),
        }
    }

    /// Delete a name, and return the digest it referred to. The content stays until [`Store::collect`].
    pub fn remove(&self, reference: &Reference) -> Result<Digest, Error> {
        let _state = self.state();
        let path = self.name_path(reference);
        // If the reference has a digest, the name must refer to it. Otherwise another image would lose its name.
        let record = read_record(&path)?.map(named).filter(|image| image.is_meant_by(reference));
        let Some(record) = record else { return Err(self.unknown(reference)?) };
        self.remove_name(reference)?;
        Ok(record.digest)
    }

    /// The store's state must be locked.
    pub(super) fn remove_name(&self, reference: &Reference) -> Result<(), Error> {
        let path = self.name_path(reference);
        fs::remove_file(&path).map_err(Error::io("remove the name", &path))?;
        sync_dir(&self.names_dir())
    }

    /// The image that a name refers to; ignores a digest in `reference`.
    pub fn lookup(&self, reference: &Reference) -> Result<Option<NamedImage>, Error> {
        Ok(read_record(&self.name_path(reference))?.map(named))
    }

    /// Set a name to the image with the manifest `digest`. An existing name is replaced.
    pub fn set_name(&self, reference: &Reference, digest: &Digest) -> Result<(), Error> {
        self.set_name_at(reference, digest, None, now_ms()).map(drop)
    }

    /// As [`Store::set_name`], with the index of the manifest and the time `set_ms`. Returns false and changes nothing if the name was set later
    /// than that.
    pub fn set_name_at(
        &self,
        reference: &Reference,
        digest: &Digest,
        variants: Option<Variants>,
        set_ms: u64,
    ) -> Result<bool, Error> {
        self.read_blob("manifest", digest)?;
        if self.record(reference).is_some_and(|record| record.set_ms > set_ms) {
            return Ok(false);
        }
        self.write_record(&Record {
            reference: reference.tagged(),
            digest: *digest,
            variants,
            set_ms,
            made: None,
        })?;
        Ok(true)
    }

    pub(crate) fn write_record(&self, record: &Record) -> Result<(), Error> {
        let path = self.name_path(&record.reference);
        let temp = self.temp();
        let text = serde_json::to_vec(record)
            .map_err(|error| Error::NameRecord { path: path.clone(), why: error.to_string() })?;
        // Locked, so that a collection sees either the lease or the name.
        let _state = self.state();
        let written = File::create_new(temp.path()).and_then(|mut file| {
            file.write_all(&text)?;
            // If the content is not flushed, its name need not be either.
            if record.made.is_none() { file.sync_all() } else { Ok(()) }
        });
        written.map_err(Error::io("write the name", &path))?;
        fs::rename(temp.path(), &path).map_err(Error::io("write the name", &path))?;
        if record.made.is_none() { sync_dir(&self.names_dir()) } else { Ok(()) }
    }

    /// The record of a name; `None` if it is missing or unreadable.
    pub(crate) fn record(&self, reference: &Reference) -> Option<Record> {
        read_record(&self.name_path(reference)).ok().flatten()
    }

    /// Delete images that were built during an earlier boot and never flushed.
    pub(super) fn drop_unflushed(&self) -> Result<(), Error> {
        let dir = self.names_dir();
        let boot = boot_id()?;
        for entry in fs::read_dir(&dir).map_err(Error::io("list", &dir))? {
            let path = entry.map_err(Error::io("list", &dir))?.path();
            // Unreadable records stay, so that `list` reports them.
            let Ok(Some(Record { made: Some(made), .. })) = read_record(&path) else { continue };
            if made.boot == boot {
                continue;
            }
            for content in made.content {
                let content = self.root.join(content);
                remove_all(&content).map_err(Error::io("remove what an earlier boot left", &content))?;
            }
            remove_all(&path).map_err(Error::io("remove what an earlier boot left", &path))?;
        }
        Ok(())
    }

    fn unknown(&self, reference: &Reference) -> Result<Error, Error> {
        let known_names = self.list()?.names.into_iter().map(|named| named.reference).collect();
        Ok(Error::UnknownImage { reference: reference.clone(), known_names })
    }
}

fn named(record: Record) -> NamedImage {
    let Record { reference, digest, variants, set_ms, made } = record;
    NamedImage { reference, digest, variants, set_ms, built_here: made.is_some() }
}

/// Milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn boot_id() -> Result<String, Error> {
    let path = "/proc/sys/kernel/random/boot_id";
    Ok(fs::read_to_string(path).map_err(Error::io("read", path))?.trim().to_owned())
}

fn read_record(path: &Path) -> Result<Option<Record>, Error> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Error::io("read the name", path)(error)),
    };
    serde_json::from_slice(&text)
        .map(Some)
        .map_err(|error| Error::NameRecord { path: path.to_owned(), why: error.to_string() })
}
