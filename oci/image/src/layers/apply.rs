//! Creates the files of a layer, entry by entry.

use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Uid, XattrFlags, chmodat, chownat, fsetxattr, linkat, mknodat,
    symlinkat,
};
use rustix::io::Errno;

use super::archive::{Archive, Entry, Kind};
use super::fault::{Fault, shown};
use super::tree::{self, Tree};
use super::{Limits, path};
use crate::accounts::INODE_BYTES;
use crate::writeback::Writeback;

pub(super) const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// Prefix of the other names that AUFS reserves. They are not part of the image.
pub(super) const AUFS_PREFIX: &[u8] = b".wh..wh.";
/// Maximum memory for the paths of directories until their times are set.
const MAX_DIRECTORY_PATHS_BYTES: usize = 64 << 20;
/// The content that the charge for an entry covers. The rest pays for the unused part of the last block.
const PREPAID_BYTES: u64 = INODE_BYTES - 4096;

/// The highest user or group ID that a container with a user namespace has.
const MAX_MAPPED_ID: u32 = 65_535;
/// The extended attribute that marks the directory of a layer with higher IDs.
const HIGH_OWNERS_ATTRIBUTE: &str = "trusted.covey.high_owners";

/// Whether an unpacked layer has a file whose user or group ID is above 65535.
pub fn has_high_owners(layer: &Path) -> bool {
    let mut value = [0_u8; 1];
    rustix::fs::getxattr(layer, HIGH_OWNERS_ATTRIBUTE, &mut value).is_ok()
}

pub(super) struct Applier<'l> {
    tree: Tree,
    limits: &'l Limits,
    buffer: Vec<u8>,
    writeback: Writeback,
    /// Directory modification times. They are applied last, because creating a file updates its directory's
    /// time.
    directory_times: Vec<(Vec<u8>, (i64, u32))>,
    directory_paths: usize,
}

impl<'l> Applier<'l> {
    pub(super) fn new(target: &Path, below: &[PathBuf], limits: &'l Limits) -> Result<Self, Fault> {
        let tree = Tree::new(target, below, limits)?;
        Ok(Self {
            tree,
            limits,
            buffer: vec![0; 1 << 17],
            writeback: Writeback::default(),
            directory_times: Vec::new(),
            directory_paths: 0,
        })
    }

    pub(super) fn apply(&mut self, entry: &Entry, archive: &mut Archive<'_, impl Read>) -> Result<(), Fault> {
        let names = path::components(&entry.path, self.limits)?;
        let xattr_bytes: usize = entry.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.limits.charge(INODE_BYTES + xattr_bytes as u64)?;
        if entry.uid.max(entry.gid) > MAX_MAPPED_ID {
            // The attribute only serves a warning.
            let _ = fsetxattr(&*self.tree.root(), HIGH_OWNERS_ATTRIBUTE, b"1", XattrFlags::empty());
        }
        // A device node would give access to the node's hardware, and containers get their own /dev.
        if matches!(entry.kind, Kind::Device) {
            return Ok(());
        }
        let Some((name, parents)) = names.split_last() else {
            return match entry.kind {
                Kind::Directory => self.directory_entry(&self.tree.root(), &names, entry),
                _ => Err(Fault::Root),
            };
        };
        let parent = self.tree.directory(parents)?;
        if let Some(hidden) = name.as_bytes().strip_prefix(WHITEOUT) {
            return match name.as_bytes() {
                OPAQUE => tree::set_opaque(&parent),
                reserved if reserved.starts_with(AUFS_PREFIX) => Ok(()),
                _ => self.whiteout(&parent, OsStr::from_bytes(hidden)),
            };
        }
        if matches!(entry.kind, Kind::Whiteout) {
            return self.whiteout(&parent, name);
        }
        if matches!(entry.kind, Kind::Directory) {
            let dir = self.make_directory(&parent, name)?;
            return self.directory_entry(&dir, &names, entry);
        }
        if tree::stat(&parent, name).is_ok() {
            self.tree.remove(&parent, name)?;
        }
        match &entry.kind {
            Kind::File => return self.file(&parent, name, entry, archive),
            // A hard link has no attributes of its own.
            Kind::HardLink(target) => return self.hard_link(&parent, name, target),
            Kind::Symlink(target) => {
                if target.is_empty() || target.len() > 4095 || target.contains(&0) {
                    return Err(Fault::SymlinkTarget);
                }
                let linked = symlinkat(target.as_slice(), &parent, *name);
                linked.map_err(Fault::io("create the symbolic link"))?;
            }
            _ => {
                let mode = Mode::from_raw_mode(0o600);
                let made = mknodat(&parent, *name, FileType::Fifo, mode, 0);
                made.map_err(Fault::io("make the fifo"))?;
            }
        }
        let uid = Uid::from_raw(entry.uid);
        let gid = Gid::from_raw(entry.gid);
        let owned = chownat(&parent, *name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW);
        owned.map_err(Fault::io("set the owner"))?;
        if matches!(entry.kind, Kind::Fifo) {
            // This call follows links, but the name is that of the FIFO just created.
            let set = chmodat(&parent, *name, Mode::from_raw_mode(entry.mode), AtFlags::empty());
            set.map_err(Fault::io("set the mode"))?;
        }
        tree::set_time(&parent, name, entry.mtime)
    }

    /// Set the times of directories, after all entries were written.
    pub(super) fn finish(&mut self) -> Result<(), Fault> {
        for (path, mtime) in std::mem::take(&mut self.directory_times) {
            let names = path::components(&path, self.limits)?;
            // A later entry may have replaced the directory by something else, which has its own time.
            if let Ok(dir) = self.tree.find(&names) {
                tree::set_time(&dir, OsStr::new("."), mtime)?;
            }
        }
        Ok(())
    }

    /// A whiteout hides a file of the lower layers. A file of the same layer stays, in either order; a directory then
    /// becomes opaque.
    fn whiteout(&mut self, parent: &OwnedFd, hidden: &OsStr) -> Result<(), Fault> {
        if matches!(hidden.as_bytes(), b"" | b"." | b"..") {
            return Err(Fault::Whiteout(hidden.to_string_lossy().into_owned()));
        }
        match tree::stat(parent, hidden) {
            Err(Errno::NOENT) => tree::make_whiteout(parent, hidden),
            Err(error) => Err(Fault::io("stat the target of the whiteout")(error)),
            Ok(stat) if tree::kind(&stat) == FileType::Directory => {
                let dir = tree::open_directory(parent, hidden);
                tree::set_opaque(&dir.map_err(Fault::io("open the directory"))?)
            }
            Ok(_) => Ok(()),
        }
    }

    /// Create or open the directory `name`. A whiteout there makes it opaque; anything else is replaced.
    fn make_directory(&mut self, parent: &OwnedFd, name: &OsStr) -> Result<OwnedFd, Fault> {
        let present = tree::stat(parent, name).ok().map(|stat| tree::kind(&stat));
        if present == Some(FileType::Directory) {
            return tree::open_directory(parent, name).map_err(Fault::io("open the directory"));
        }
        if present.is_some() {
            self.tree.remove(parent, name)?;
        }
        let dir = tree::make_directory(parent, name)?;
        if present == Some(FileType::CharacterDevice) {
            tree::set_opaque(&dir)?;
        }
        Ok(dir)
    }

    fn directory_entry(&mut self, dir: &OwnedFd, names: &[&OsStr], entry: &Entry) -> Result<(), Fault> {
        set_attributes(dir, entry)?;
        let path = path::join(names);
        self.directory_paths += path.len() + size_of::<(Vec<u8>, (i64, u32))>();
        if self.directory_paths > MAX_DIRECTORY_PATHS_BYTES {
            return Err(Fault::ManyDirectories { limit: MAX_DIRECTORY_PATHS_BYTES });
        }
        self.directory_times.push((path, entry.mtime));
        Ok(())
    }

    fn file<R: Read>(
        &mut self,
        parent: &OwnedFd,
        name: &OsStr,
        entry: &Entry,
        archive: &mut Archive<'_, R>,
    ) -> Result<(), Fault> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        let fd = tree::open(parent, name, flags, Mode::from_raw_mode(0o600));
        let file = std::fs::File::from(fd.map_err(Fault::io("make the file"))?);
        let mut prepaid = PREPAID_BYTES;
        while let n @ 1.. = archive.read_content(&mut self.buffer)? {
            self.limits.charge((n as u64).saturating_sub(prepaid))?;
            prepaid = prepaid.saturating_sub(n as u64);
            self.writeback.write(&file, &self.buffer[..n]).map_err(Fault::io("write the file"))?;
        }
        set_attributes(&OwnedFd::from(file), entry)?;
        tree::set_time(parent, name, entry.mtime)
    }

    fn hard_link(&mut self, parent: &OwnedFd, name: &OsStr, target: &[u8]) -> Result<(), Fault> {
        let refused = |fault| Fault::HardLinkPath { target: shown(target), source: Box::new(fault) };
        let missing = || Fault::HardLinkMissing { target: shown(target) };
        let names = path::components(target, self.limits).map_err(refused)?;
        let Some((target_name, target_parents)) = names.split_last() else {
            return Err(Fault::HardLinkKind { target: shown(target), kind: "a directory" });
        };
        let from = match self.tree.find(target_parents) {
            Ok(from) => from,
            Err(Errno::NOENT) => return Err(missing()),
            Err(Errno::NOTDIR | Errno::LOOP) => {
                return Err(self.tree.obstacle(target_parents).map_or_else(missing, refused));
            }
            Err(error) => return Err(Fault::io("open the directory of the hard link's target")(error)),
        };
        let stat = tree::stat(&from, target_name).map_err(|_| missing())?;
        match tree::kind(&stat) {
            FileType::Directory => {
                return Err(Fault::HardLinkKind { target: shown(target), kind: "a directory" });
            }
            FileType::CharacterDevice => return Err(missing()),
            // A hard link to a symbolic link refers to the link itself; it is not followed.
            _ => {}
        }
        let linked = linkat(&from, *target_name, parent, name, AtFlags::empty());
        linked.map_err(Fault::io("create the hard link"))
    }
}

/// Sets the owner, mode and extended attributes. The owner comes first, because changing it clears setuid
/// bits and capabilities.
fn set_attributes(file: &OwnedFd, entry: &Entry) -> Result<(), Fault> {
    tree::set_owner_and_mode(file, entry.uid, entry.gid, entry.mode)?;
    for (name, value) in &entry.xattrs {
        let shown_name = OsString::from_vec(name.clone()).to_string_lossy().into_owned();
        // Rootless Podman leaks these from its own storage. They could redirect or hide files in an overlay.
        if name.starts_with(b"user.overlay.") {
            continue;
        }
        let needed = name == b"security.capability";
        // Other attributes are meaningless here, such as SELinux labels, or dangerous, such as `trusted.overlay.*`.
        if !needed && !name.starts_with(b"user.") && !name.starts_with(b"system.posix_acl_") {
            continue;
        }
        match fsetxattr(file, name.as_slice(), value, XattrFlags::empty()) {
            // Not every file system supports user attributes and ACLs, and few images need them. Capabilities are
            // essential.
            Err(Errno::OPNOTSUPP) if !needed => {
                tracing::debug!("the filesystem of the unpacked layers has no {shown_name}");
            }
            Err(error) => {
                return Err(Fault::Xattr { name: shown_name, size: value.len(), source: error.into() });
            }
            Ok(()) => {}
        }
    }
    Ok(())
}
