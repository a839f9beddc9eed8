//! Writes an archive of an image that has only one file or directory.

use std::{
    fs::{self, File, Metadata},
    io::{self, BufWriter, Read as _, Seek as _, SeekFrom, Write},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use serde_json::json;
use tar::{Builder, EntryType, Header};

use crate::{
    digest::{Digest, Hasher},
    documents::{CONFIG, LAYER_TAR, MANIFEST, blob_name},
};

const MAX_BYTES: u64 = 1 << 30;
const MAX_FILES: usize = 100_000;
const HEADER_BYTES: u64 = 512;

/// Turns `./a/../b` into `b`. The result is only for comparing the names in an archive, and must never be opened.
pub fn normalize_path(path: &str) -> String {
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => drop(names.pop()),
            name => names.push(name),
        }
    }
    names.join("/")
}

/// Which owners and modes the files have in the image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attributes {
    /// All files belong to root, are world-readable, and are world-executable if their owner can execute them.
    Readable,
    /// The files keep their owners and modes.
    Exact,
}

/// A file to pack.
#[derive(Clone)]
struct Entry {
    /// The path on this machine.
    path: PathBuf,
    /// The path in the image.
    name: PathBuf,
    meta: Metadata,
}

/// Writes an image that contains `source` at the path `target` into the empty file `archive`, and returns the
/// image's digest. The digest is stable as long as the files and their modification times are.
///
/// The files are [`Attributes::Readable`]. Symbolic links below `source` are preserved.
///
/// # Errors
/// Fails if a file cannot be read or written, or if the source is too large.
pub fn pack(source: &Path, target: &str, architecture: &str, archive: &File) -> io::Result<Digest> {
    pack_with(Attributes::Readable, source, target, architecture, archive)
}

/// Like [`pack`], with a choice of owners and modes.
///
/// # Errors
/// See [`pack`].
pub fn pack_with(
    attributes: Attributes,
    source: &Path,
    target: &str,
    architecture: &str,
    mut archive: &File,
) -> io::Result<Digest> {
    let entries = list(source, target)?;
    // Write the layer first, and fill in its header once its digest is known.
    archive.seek(SeekFrom::Start(HEADER_BYTES))?;
    let mut layer = Builder::new(Hashed(BufWriter::new(archive), Hasher::default()));
    for entry in &entries {
        append(&mut layer, entry, attributes).map_err(with_path_context(&entry.path))?;
    }
    let Hashed(mut written, hasher) = layer.into_inner()?;
    written.flush()?;
    let (digest, size) = hasher.finish();
    let mut first = header(EntryType::Regular, size);
    first.set_path(blob_name(&digest))?;
    first.set_cksum();
    archive.rewind()?;
    archive.write_all(first.as_bytes())?;
    archive.seek(SeekFrom::End(0))?;

    let config = json!({
        "architecture": architecture, "os": "linux", "rootfs": {"type": "layers", "diff_ids": [digest]},
    });
    let config = config.to_string();
    let describe = |kind, text: &str| json!({"mediaType": kind, "digest": Digest::of(text.as_bytes()), "size": text.len()});
    let manifest = json!({
        "schemaVersion": 2, "mediaType": MANIFEST, "config": describe(CONFIG, &config),
        "layers": [{"mediaType": LAYER_TAR, "digest": digest, "size": size}],
    });
    let manifest = manifest.to_string();
    let index = json!({"schemaVersion": 2, "manifests": [describe(MANIFEST, &manifest)]}).to_string();
    let mut rest = Builder::new(archive);
    let blobs = [&config, &manifest].map(|text| (blob_name(&Digest::of(text.as_bytes())), text));
    for (name, text) in blobs.into_iter().chain([("index.json".into(), &index)]) {
        rest.append_data(&mut header(EntryType::Regular, text.len() as u64), name, text.as_bytes())?;
    }
    rest.finish()?;
    Ok(Digest::of(manifest.as_bytes()))
}

/// Lists the files to pack in a deterministic order, skipping sockets, pipes and devices.
fn list(source: &Path, target: &str) -> io::Result<Vec<Entry>> {
    let top = fs::metadata(source).map_err(with_path_context(source))?;
    if !top.is_dir() && !top.is_file() {
        return Err(with_path_context(source)(io::Error::other("it is neither a file nor a directory")));
    }
    let mut all =
        vec![Entry { path: source.to_owned(), name: target.trim_start_matches('/').into(), meta: top }];
    let mut done = 0;
    let mut bytes = 0;
    while let Some(Entry { path, name, meta }) = all.get(done).cloned() {
        done += 1;
        bytes += if meta.is_file() { meta.len() } else { 0 };
        if meta.is_dir() {
            let inside = fs::read_dir(&path).and_then(|inside| inside.take(MAX_FILES).collect());
            let mut inside: Vec<fs::DirEntry> = inside.map_err(with_path_context(&path))?;
            inside.sort_by_key(fs::DirEntry::file_name);
            for entry in inside {
                let meta = entry.metadata().map_err(with_path_context(&entry.path()))?;
                if meta.is_dir() || meta.is_file() || meta.is_symlink() {
                    all.push(Entry { path: entry.path(), name: name.join(entry.file_name()), meta });
                }
            }
        }
        if bytes > MAX_BYTES || all.len() > MAX_FILES {
            let why = format!("it has more than {} GiB or {MAX_FILES} files", MAX_BYTES >> 30);
            return Err(io::Error::other(why));
        }
    }
    Ok(all)
}

fn append(layer: &mut Builder<impl Write>, entry: &Entry, attributes: Attributes) -> io::Result<()> {
    let Entry { path, name, meta } = entry;
    let mut header = match meta {
        _ if meta.is_dir() => header(EntryType::Directory, 0),
        _ if meta.is_symlink() => header(EntryType::Symlink, 0),
        _ => header(EntryType::Regular, meta.len()),
    };
    if attributes == Attributes::Exact {
        header.set_mode(mode(meta) & 0o7777);
        #[cfg(unix)]
        {
            use std::os::unix::fs::MetadataExt as _;
            header.set_uid(meta.uid().into());
            header.set_gid(meta.gid().into());
        }
    } else if meta.is_dir() || mode(meta) & 0o100 != 0 {
        header.set_mode(0o755);
    }
    if meta.is_symlink() {
        layer.append_link(&mut header, name, fs::read_link(path)?)
    } else if meta.is_dir() {
        layer.append_data(&mut header, name, io::empty())
    } else {
        // Keep the modification time, which web servers use to tell browsers whether a file has changed.
        header.set_mtime(meta.modified()?.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs()));
        layer.append_data(&mut header, name, File::open(path)?.take(meta.len()))
    }
}

#[cfg(unix)]
fn mode(meta: &Metadata) -> u32 {
    std::os::unix::fs::MetadataExt::mode(meta)
}

/// Windows has no modes. Every file is executable, so that scripts work.
#[cfg(windows)]
fn mode(_: &Metadata) -> u32 {
    0o755
}

pub(crate) fn header(kind: EntryType, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header
}

fn with_path_context(path: &Path) -> impl FnOnce(io::Error) -> io::Error + '_ {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Hashes what it writes.
struct Hashed<W>(W, Hasher);

impl<W: Write> Write for Hashed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(bytes)?;
        self.1.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
