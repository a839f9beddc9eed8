//! Compares an unpacked layer with its archive. The archive is the only record that is needed, so this also works
//! for layers that an earlier version has unpacked.

use std::{
    collections::BTreeSet,
    fs::File,
    io::Read,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::Path,
};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2, readlinkat};
use sys::pace;

use super::{
    Access, Decompressed, Error, ExpectedLayer, Fault, Limits,
    apply::{AUFS_PREFIX, WHITEOUT},
    archive::{Archive, Entry, Kind},
    compare, not_confined, path,
};

/// One damaged file is enough for a repair, so the list need not be complete.
const MAX_REPORTED: usize = 1000;
const CHUNK_BYTES: usize = 1 << 17;

/// Verifies `blob`, and returns the paths of its entries that are missing or different in `dir`. Gives way to
/// production tasks.
pub(crate) fn find_damage(
    blob: File,
    source: &ExpectedLayer,
    dir: &Path,
    limits: &Limits,
    progress: &mut dyn FnMut(u64),
) -> Result<BTreeSet<Vec<u8>>, Error> {
    Access::Compare(dir)
        .run(progress, |progress| compare_entries(blob, source, dir, limits, progress))
        .map_err(not_confined(source))?
}

fn compare_entries(
    blob: File,
    source: &ExpectedLayer,
    dir: &Path,
    limits: &Limits,
    progress: &mut dyn FnMut(u64),
) -> Result<BTreeSet<Vec<u8>>, Error> {
    let whole = |fault| Error { layer: source.blob, entry: None, fault };
    let unreadable = |error| whole(Fault::read(error, limits));
    let root = File::open(dir).map_err(|error| whole(Fault::io("open the layer's directory")(error)))?;
    let mut layer = Unpacked { root, expected: vec![0; CHUNK_BYTES], found: vec![0; CHUNK_BYTES] };
    let mut archive = Archive::new(Decompressed::new(blob, limits, progress).map_err(unreadable)?, limits);
    let mut damaged = BTreeSet::new();
    // If the archive is invalid, the comparison of the digests below gives the reason.
    while let Ok(Some(entry)) = archive.next_entry() {
        let Ok(names) = path::components(&entry.path, limits) else { break };
        let name = path::join(&names);
        if layer.matches(&name, &entry, &mut archive) == Some(true) {
            // Of several entries with the same path, the last one counts.
            damaged.remove(&name);
        } else if damaged.len() < MAX_REPORTED {
            damaged.insert(name);
        }
    }
    compare(source, &archive.reader.finish().map_err(unreadable)?.0)?;
    Ok(damaged)
}

struct Unpacked {
    root: File,
    expected: Vec<u8>,
    found: Vec<u8>,
}

impl Unpacked {
    /// Opens a path without following any link.
    fn open(&self, path: &[u8], flags: OFlags) -> Option<File> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        pace::step(|| openat2(&self.root, path, flags, Mode::empty(), resolve)).ok().map(File::from)
    }

    /// Whether the file at `path` is what the entry describes. Returns `None` if it is missing or unreadable.
    fn matches(&mut self, path: &[u8], entry: &Entry, archive: &mut Archive<'_, impl Read>) -> Option<bool> {
        let name_start = path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
        let (parent, name) = path.split_at(name_start);
        if name.starts_with(AUFS_PREFIX) || matches!(entry.kind, Kind::Device) {
            return Some(true);
        }
        if let Some(hidden) = name.strip_prefix(WHITEOUT) {
            return Some(self.open(&[parent, hidden].concat(), OFlags::PATH).is_some());
        }
        let file = self.open(path, OFlags::PATH)?;
        let found = file.metadata().ok()?;
        let has_attributes =
            (found.uid(), found.gid(), found.mode() & 0o7777) == (entry.uid, entry.gid, entry.mode & 0o7777);
        Some(match &entry.kind {
            Kind::File => {
                has_attributes
                    && found.is_file()
                    && found.len() == archive.content
                    && self.has_content(path, archive)?
            }
            Kind::Directory => has_attributes && found.is_dir(),
            Kind::Symlink(target) => readlinkat(&file, "", Vec::new()).ok()?.as_bytes() == target.as_slice(),
            Kind::HardLink(target) => {
                let target = self.open(target.strip_prefix(b"/").unwrap_or(target), OFlags::PATH)?;
                target.metadata().ok()?.ino() == found.ino()
            }
            Kind::Fifo => found.file_type().is_fifo(),
            Kind::Device | Kind::Whiteout => true,
        })
    }

    fn has_content(&mut self, path: &[u8], archive: &mut Archive<'_, impl Read>) -> Option<bool> {
        let mut file = self.open(path, OFlags::RDONLY | OFlags::NOATIME)?;
        while let length @ 1.. = pace::step(|| archive.read_content(&mut self.expected)).ok()? {
            pace::step(|| file.read_exact(&mut self.found[..length])).ok()?;
            if self.found[..length] != self.expected[..length] {
                return Some(false);
            }
        }
        Some(true)
    }
}
