//! Access to the files of an image layout, in a directory or an archive.

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io::{self, BufReader, Read, Seek, SeekFrom},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use nix::fcntl::OFlag;
use serde::de::DeserializeOwned;
use sys::os::if_found;

use super::{Error, PushedArchive};
use crate::{
    cancellation::Cancellation,
    content::{self, Store, TempPath},
    digest::Digest,
    documents::{Descriptor, MAX_DOCUMENT_BYTES, blob_name},
    layers::{Access, Archive, Decompressed, Kind, Limits, is_compressed},
    pack::normalize_path,
};

/// Maximum number of files in an archive. An image has a few per layer.
const MAX_MEMBERS: u64 = 100_000;
/// Maximum size of a decompressed archive.
const MAX_ARCHIVE_BYTES: u64 = 256 << 30;
const MAX_LINKS: usize = 8;
/// The magic numbers of formats that covey does not decompress, each with the program that does.
const OTHER_COMPRESSIONS: [(&[u8], &str); 3] =
    [(b"\xfd7zX", "xz"), (b"BZh", "bzip2"), (b"\x04\x22\x4d\x18", "lz4")];

pub(super) struct Files {
    pub(super) path: PathBuf,
    kind: Kinds,
    cancellation: Cancellation,
}

enum Kinds {
    Directory,
    Pushed(PushedArchive),
    Archive {
        file: File,
        members: BTreeMap<String, Member>,
        /// The decompressed archive, if it was compressed.
        _temp: Option<TempPath>,
    },
}

enum Member {
    File {
        offset: u64,
        size: u64,
    },
    /// Old `docker save` archives have links for repeated layers.
    Link(String),
}

/// Opens a file in non-blocking mode, because opening a FIFO would otherwise wait for a writer.
fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(path)
}

impl Files {
    pub(super) fn open(store: &Store, path: &Path, cancellation: &Cancellation) -> Result<Self, Error> {
        let at = |doing| content::Error::io(doing, path);
        let files = |kind| Self { path: path.to_owned(), kind, cancellation: cancellation.clone() };
        let mut file = open(path).map_err(at("open"))?;
        let found = file.metadata().map_err(at("stat"))?;
        if found.is_dir() {
            return Ok(files(Kinds::Directory));
        }
        if !found.is_file() {
            return Err(Error::NotAFile { path: path.to_owned() });
        }
        let mut temp = None;
        let mut magic = Vec::new();
        (&file).take(4).read_to_end(&mut magic).map_err(at("read"))?;
        file.rewind().map_err(at("read"))?;
        if is_compressed(&magic) {
            let plain = store.temp();
            file = decompress(path, file, plain.path(), cancellation)?;
            temp = Some(plain);
        }
        let members = members(path, &file).map_err(|error| {
            let other = OTHER_COMPRESSIONS.iter().find(|(start, _)| magic.starts_with(start));
            other.map_or(error, |&(_, program)| Error::Compression { path: path.to_owned(), program })
        })?;
        Ok(files(Kinds::Archive { file, members, _temp: temp }))
    }

    pub(super) fn pushed(archive: PushedArchive, cancellation: &Cancellation) -> Self {
        // The path appears only in messages.
        Self { path: "the archive".into(), kind: Kinds::Pushed(archive), cancellation: cancellation.clone() }
    }

    /// Returns the verified digest of a file, if a client has pushed this archive.
    pub(super) fn pushed_digest(&self, name: &str) -> Option<Digest> {
        let Kinds::Pushed(archive) = &self.kind else { return None };
        archive.files.get(name).map(|file| file.digest)
    }

    pub(super) fn is_archive(&self) -> bool {
        matches!(self.kind, Kinds::Archive { .. } | Kinds::Pushed(_))
    }

    /// Opens a file and returns it with its size, or `None` if it is missing. For a directory layout, `name`
    /// is not validated and must not be untrusted input.
    pub(super) fn find(&self, name: &str) -> Result<Option<(File, u64)>, Error> {
        let at = |doing| content::Error::io(doing, self.path.join(name));
        self.cancellation.check().map_err(io::Error::other).map_err(at("open"))?;
        match &self.kind {
            Kinds::Directory => {
                let path = self.path.join(name);
                let Some(file) = if_found(open(&path)).map_err(at("open"))? else { return Ok(None) };
                let found = file.metadata().map_err(at("stat"))?;
                if found.is_file() { Ok(Some((file, found.len()))) } else { Err(Error::NotAFile { path }) }
            }
            Kinds::Pushed(archive) => {
                let Some(pushed) = archive.files.get(name) else { return Ok(None) };
                let file = open(&pushed.path).map_err(at("open"))?;
                let size = file.metadata().map_err(at("stat"))?.len();
                Ok(Some((file, size)))
            }
            Kinds::Archive { file, members, .. } => {
                let mut name = name.to_owned();
                for _ in 0..MAX_LINKS {
                    match members.get(&name) {
                        None => return Ok(None),
                        Some(Member::Link(target)) => name.clone_from(target),
                        Some(Member::File { offset, size }) => {
                            // The clones share one file position, which is set here. So there can be only one reader
                            // at a time.
                            let mut file = file.try_clone().map_err(at("open"))?;
                            file.seek(SeekFrom::Start(*offset)).map_err(at("read"))?;
                            return Ok(Some((file, *size)));
                        }
                    }
                }
                Ok(None)
            }
        }
    }

    pub(super) fn open_file(&self, name: &str, needed_by: &str) -> Result<(File, u64), Error> {
        self.find(name)?.ok_or_else(|| Error::MissingFile {
            path: self.path.clone(),
            file: name.to_owned(),
            needed_by: needed_by.to_owned(),
        })
    }

    /// Read a small file.
    pub(super) fn read(&self, name: &str, needed_by: &str) -> Result<Vec<u8>, Error> {
        let (file, size) = self.open_file(name, needed_by)?;
        let path = self.path.clone();
        let name = name.to_owned();
        if size > MAX_DOCUMENT_BYTES {
            return Err(Error::LargeDocument { path, file: name, size, limit: MAX_DOCUMENT_BYTES });
        }
        let mut bytes = Vec::new();
        file.take(size).read_to_end(&mut bytes).map_err(content::Error::io("read", path.join(&name)))?;
        if (bytes.len() as u64) < size {
            return Err(Error::Truncated { path, file: name });
        }
        Ok(bytes)
    }

    /// Read a small blob, verify it and parse it. Also returns its bytes.
    pub(super) fn read_document<T: DeserializeOwned>(
        &self,
        blob: &Descriptor,
        needed_by: &str,
    ) -> Result<(T, Vec<u8>), Error> {
        let name = blob_name(&blob.digest);
        let size = blob.size;
        let bytes = self.read(&name, needed_by)?;
        let path = self.path.clone();
        let found_size = bytes.len() as u64;
        if found_size != size {
            return Err(Error::Size { path, file: name, announced: size, found: found_size });
        }
        match Digest::of(&bytes) {
            found if found != blob.digest => Err(Error::WrongDigest { path, file: name, found }),
            _ => Ok((self.parse(&name, &bytes)?, bytes)),
        }
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, name: &str, bytes: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(bytes).map_err(self.invalid(name))
    }

    pub(super) fn invalid(&self, name: &str) -> impl FnOnce(serde_json::Error) -> Error {
        move |source| Error::Document { path: self.path.clone(), file: name.into(), source }
    }
}

fn decompress(path: &Path, file: File, to: &Path, cancellation: &Cancellation) -> Result<File, Error> {
    let limits = Limits { bytes: MAX_ARCHIVE_BYTES, cancellation: cancellation.clone(), ..Limits::default() };
    let mut plain = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .open(to)
        .map_err(content::Error::io("make", to))?;
    let copied = Access::OpenFiles.run(&mut |_| {}, |progress| -> io::Result<u64> {
        let mut reader = Decompressed::new(file, &limits, progress)?;
        io::copy(&mut reader, &mut plain)
    });
    copied
        .map_err(content::Error::io("start the sandbox for", path))?
        .map_err(content::Error::io("decompress", path))?;
    plain.rewind().map_err(content::Error::io("read", to))?;
    Ok(plain)
}

fn members(path: &Path, file: &File) -> Result<BTreeMap<String, Member>, Error> {
    let len = file.metadata().map_err(content::Error::io("read", path))?.len();
    let limits = Limits { entries: MAX_MEMBERS, xattrs: 4096, ..Limits::default() };
    let mut archive = Archive::seeking(BufReader::new(file).take(len), &limits, skip);
    let mut members = BTreeMap::new();
    loop {
        let entry = archive.next_entry().map_err(|(fault, entry)| match entry {
            Some(entry) => Error::ArchiveEntry { path: path.into(), entry, fault },
            None => Error::Archive { path: path.into(), fault },
        })?;
        let Some(entry) = entry else { return Ok(members) };
        let name = normalize_path(&String::from_utf8_lossy(&entry.path));
        let member = match &entry.kind {
            Kind::File => {
                let offset = len - archive.reader.limit();
                let size = archive.content;
                if size > len.saturating_sub(offset) {
                    return Err(Error::Truncated { path: path.to_owned(), file: name });
                }
                Member::File { offset, size }
            }
            Kind::HardLink(target) => Member::Link(normalize_path(&String::from_utf8_lossy(target))),
            Kind::Symlink(target) => {
                let parent = name.rsplit_once('/').map_or("", |(parent, _)| parent);
                Member::Link(normalize_path(&format!("{parent}/{}", String::from_utf8_lossy(target))))
            }
            _ => continue,
        };
        members.insert(name, member);
    }
}

/// Skips by seeking instead of reading. The reader's limit is the rest of the file.
fn skip(reader: &mut io::Take<BufReader<&File>>, bytes: u64) -> io::Result<u64> {
    let skipped = bytes.min(reader.limit());
    reader.get_mut().seek_relative(i64::try_from(skipped).unwrap_or(i64::MAX))?;
    reader.set_limit(reader.limit() - skipped);
    Ok(skipped)
}
