//! Extracts a tar archive without leaving partial files behind.
//!
//! New files and directories are assembled under a temporary name next to the destination, and renamed at the
//! end. In an existing directory, each file is replaced atomically.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, Read},
    path::{Component, Path, PathBuf},
    time::{Duration, SystemTime},
};

use tar::{Archive, Entry, EntryType};

use super::{CopyStats, Destination, Error, os};

/// Extracts an archive, giving new files to `owner` if it is set. If the archive is truncated, `from` must
/// return an error rather than end-of-file.
pub fn unpack(
    from: impl Read,
    to: &Destination,
    owner: Option<(u32, u32)>,
    progress: &mut dyn FnMut(u64),
) -> Result<CopyStats, Error> {
    let mut archive = Archive::new(from);
    let mut unpacking =
        Unpacking { to, place: None, owner, directories: Vec::new(), copied: CopyStats::default(), progress };
    let done = unpacking.all(&mut archive).and_then(|()| {
        // Read to the end of the stream: it may still report an error after the archive's last block.
        io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(Error::Archive)?;
        unpacking.finish()
    });
    if done.is_err() {
        unpacking.undo();
    }
    done.map(|()| unpacking.copied)
}

struct Unpacking<'a> {
    to: &'a Destination,
    /// Where entries are written, which is decided when the first entry is read.
    place: Option<Place>,
    owner: Option<(u32, u32)>,
    /// Directories with their modes and times. These are applied last, because a mode could forbid writing to
    /// the directory.
    directories: Vec<(PathBuf, u32, u64)>,
    copied: CopyStats,
    progress: &'a mut dyn FnMut(u64),
}

/// Where the entries of the archive are written.
struct Place {
    /// The first component of all entries. `None`: entries are written below `at` with their whole path.
    top: Option<OsString>,
    at: PathBuf,
    /// The final path of `at`, if `at` is a temporary one.
    finally: Option<PathBuf>,
}

impl Unpacking<'_> {
    fn all(&mut self, archive: &mut Archive<impl Read>) -> Result<(), Error> {
        for entry in archive.entries().map_err(Error::Archive)? {
            let mut entry = entry.map_err(Error::Archive)?;
            let name = entry.path().map_err(Error::Archive)?.into_owned();
            let mut parts = Vec::new();
            for part in name.components() {
                match part {
                    Component::Normal(part) => parts.push(plain_name(part, &name)?),
                    Component::CurDir => {}
                    _ => return Err(Error::OutsideDestination(name.clone())),
                }
            }
            let is_directory = entry.header().entry_type() == EntryType::Directory;
            if self.place.is_none() {
                self.place = Some(self.choose(parts.first(), is_directory || parts.len() > 1)?);
            }
            let path = self.path(&name, &parts)?;
            self.extract_entry(&mut entry, &path, &name)?;
        }
        if self.place.is_none() { Err(Error::Empty) } else { Ok(()) }
    }

    /// Choose the destination by the first entry.
    fn choose(&self, top: Option<&OsString>, is_directory: bool) -> Result<Place, Error> {
        let path = match self.to {
            Destination::Directory(path) if !path.exists() => {
                let missing = io::Error::from_raw_os_error(os::NOT_FOUND);
                return Err(Error::io("write to the directory", path)(missing));
            }
            Destination::Directory(path) if !path.is_dir() => return Err(Error::NotADirectory(path.clone())),
            Destination::Directory(path) => return Ok(Place { top: None, at: path.clone(), finally: None }),
            Destination::Place(path) => path,
        };
        let top = top.ok_or(Error::Empty)?;
        let below = path.is_dir() || path.to_string_lossy().ends_with(std::path::is_separator);
        let mut wanted = if below { path.join(top) } else { path.clone() };
        let place = |at: PathBuf, finally| Place { top: Some(top.clone()), at, finally };
        match (fs::symlink_metadata(&wanted), is_directory) {
            (Ok(there), true) if there.is_dir() => return Ok(place(wanted, None)),
            (Ok(_), true) => return Err(Error::NotADirectory(wanted)),
            (Ok(there), false) if there.is_dir() => return Err(Error::IsDirectory(wanted)),
            _ => {}
        }
        if !is_directory && fs::metadata(&wanted).is_ok_and(|there| !there.is_file()) {
            return Ok(place(temp_path_in(&std::env::temp_dir()), Some(wanted)));
        }
        // Like cp, follow a link that the user named. Do not follow one inside a local directory, where the
        // untrusted archive chose the name.
        let follow = !below || self.owner.is_some();
        if follow && wanted.is_symlink() {
            wanted = fs::canonicalize(&wanted).map_err(Error::io("follow the link", &wanted))?;
        }
        let parent = wanted.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        if !parent.is_dir() {
            let missing = io::Error::from_raw_os_error(os::NOT_FOUND);
            return Err(Error::io("write to the directory", parent)(missing));
        }
        Ok(place(temp_path_in(parent), Some(wanted)))
    }

    /// Returns the destination path of an entry. Fails if a parent component is a symbolic link.
    fn path(&self, name: &Path, parts: &[OsString]) -> Result<PathBuf, Error> {
        let place = self.place.as_ref().ok_or(Error::Empty)?;
        let below = match &place.top {
            Some(top) if parts.first() == Some(top) => &parts[1..],
            Some(_) => return Err(Error::OutsideDestination(name.into())),
            None => parts,
        };
        let mut path = place.at.clone();
        for (n, part) in below.iter().enumerate() {
            // A directory that the user has named may be a link. The archive's own top entry may not.
            let is_from_archive = n > 0 || place.top.is_some();
            if is_from_archive && fs::symlink_metadata(&path).is_ok_and(|meta| meta.is_symlink()) {
                return Err(Error::ThroughSymlink(name.into()));
            }
            path.push(part);
        }
        Ok(path)
    }

    fn extract_entry(
        &mut self,
        entry: &mut Entry<'_, impl Read>,
        path: &Path,
        name: &Path,
    ) -> Result<(), Error> {
        let header = entry.header();
        let mode = header.mode().unwrap_or(0o644);
        let mtime = header.mtime().unwrap_or(0);
        match header.entry_type() {
            EntryType::Directory => {
                match fs::symlink_metadata(path) {
                    Ok(there) if there.is_dir() || path.is_dir() => return Ok(()),
                    Ok(_) => return Err(Error::NotADirectory(path.into())),
                    Err(_) => fs::create_dir(path).map_err(Error::io("make", path))?,
                }
                self.directories.push((path.into(), mode, mtime));
                self.own(path)
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                self.file(entry, path, mode, mtime)
            }
            // On Windows a link needs a privilege, and its target could be another machine.
            EntryType::Symlink if cfg!(unix) => {
                let target = entry.link_name().map_err(Error::Archive)?.unwrap_or_default();
                clear(path)?;
                os::symlink(&target, path).map_err(Error::io("make", path))?;
                self.copied.files += 1;
                self.own(path)
            }
            EntryType::Link => {
                let target = entry.link_name().map_err(Error::Archive)?.unwrap_or_default();
                let parts = target.components().map(|part| plain_name(part.as_os_str(), name));
                let parts = parts.collect::<Result<Vec<_>, _>>()?;
                if target.components().any(|part| !matches!(part, Component::Normal(_))) {
                    return Err(Error::OutsideDestination(name.into()));
                }
                let first = self.path(&target, &parts)?;
                clear(path)?;
                fs::hard_link(first, path).map_err(Error::io("make", path))?;
                self.copied.files += 1;
                Ok(())
            }
            _ => {
                self.copied.skipped += 1;
                Ok(())
            }
        }
    }

    fn file(&mut self, entry: &mut impl Read, path: &Path, mode: u32, mtime: u64) -> Result<(), Error> {
        if fs::symlink_metadata(path).is_ok_and(|there| there.is_dir()) {
            return Err(Error::IsDirectory(path.into()));
        }
        let aside = temp_path_in(path.parent().unwrap_or(Path::new(".")));
        let written = self.write(entry, &aside, mode, mtime);
        let named = written.and_then(|()| fs::rename(&aside, path).map_err(Error::io("write", path)));
        named.inspect_err(|_| drop(fs::remove_file(&aside)))?;
        self.copied.files += 1;
        Ok(())
    }

    fn write(&mut self, entry: &mut impl Read, path: &Path, mode: u32, mtime: u64) -> Result<(), Error> {
        let mut file = File::create_new(path).map_err(Error::io("make", path))?;
        let mut buffer = vec![0; 128 << 10];
        while let read @ 1.. = entry.read(&mut buffer).map_err(Error::Archive)? {
            io::Write::write_all(&mut file, &buffer[..read]).map_err(Error::io("write", path))?;
            self.copied.bytes += read as u64;
            (self.progress)(read as u64);
        }
        self.own(path)?;
        if let Some(permissions) = os::permissions(mode) {
            file.set_permissions(permissions).map_err(Error::io("change the mode of", path))?;
        }
        set_time(&file, mtime);
        Ok(())
    }

    fn own(&self, path: &Path) -> Result<(), Error> {
        let Some((uid, gid)) = self.owner else { return Ok(()) };
        os::lchown(path, Some(uid), Some(gid)).map_err(Error::io("change the owner of", path))
    }

    fn finish(&mut self) -> Result<(), Error> {
        // Process the innermost directories first.
        for (path, mode, mtime) in self.directories.drain(..).rev() {
            if let Some(permissions) = os::permissions(mode) {
                fs::set_permissions(&path, permissions).map_err(Error::io("change the mode of", &path))?;
            }
            if let Ok(dir) = File::open(&path) {
                set_time(&dir, mtime);
            }
        }
        if let Some(Place { at, finally: Some(finally), .. }) = &self.place {
            move_into_place(at, finally).map_err(Error::io("write", finally))?;
        }
        Ok(())
    }

    /// Remove everything new after an error.
    fn undo(&self) {
        if let Some(Place { at, finally: Some(_), .. }) = &self.place {
            // Cleanup is best effort, and the caller reports the original error.
            let _ = fs::remove_file(at).or_else(|_| fs::remove_dir_all(at));
        }
    }
}

/// Refuses a component of the path of `entry` if this system gives it a special meaning.
fn plain_name(part: &OsStr, entry: &Path) -> Result<OsString, Error> {
    if !os::is_plain_name(part) {
        return Err(Error::io("make", entry)(io::ErrorKind::InvalidFilename.into()));
    }
    Ok(part.to_os_string())
}

/// Sets a file's modification time, unless the system cannot represent the time from the archive.
fn set_time(file: &File, mtime: u64) {
    if let Some(time) = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(mtime)) {
        // A wrong timestamp is no reason to fail the copy.
        let _ = file.set_modified(time);
    }
}

/// Moves a new file or directory to its final path. Targets that cannot be replaced are written to instead:
/// devices, pipes, and mounted files such as /etc/hosts in a container.
fn move_into_place(at: &Path, finally: &Path) -> io::Result<()> {
    let special = fs::metadata(finally).is_ok_and(|there| !there.is_file() && !there.is_dir());
    if !special {
        match fs::rename(at, finally) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
            done => return done,
        }
    }
    let mut to = File::options().write(true).truncate(true).open(finally)?;
    io::copy(&mut File::open(at)?, &mut to)?;
    fs::remove_file(at)
}

/// Remove a file or link that is about to be replaced.
fn clear(path: &Path) -> Result<(), Error> {
    match fs::symlink_metadata(path) {
        Ok(there) if there.is_dir() => Err(Error::IsDirectory(path.into())),
        Ok(_) => fs::remove_file(path).map_err(Error::io("replace", path)),
        Err(_) => Ok(()),
    }
}

/// A unique temporary name in the directory.
fn temp_path_in(directory: &Path) -> PathBuf {
    use std::sync::atomic::{AtomicU32, Ordering};
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos();
    let process = std::process::id();
    let next = NEXT.fetch_add(1, Ordering::Relaxed);
    directory.join(format!(".covey-cp-{process}-{now:x}-{next}"))
}
