//! Finds out whether the disk under a data directory has failed (PROTOCOL failed-disk).
//!
//! The mount's flags do not tell: after an error, ext4 rejects all writes while it still appears to be writable.

use std::{fs::File, io, os::unix::fs::FileExt, path::Path};

/// How thoroughly [`probe`] tests the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Opens a file for writing. This causes no I/O, and finds a file system that has given up.
    Open,
    /// Also writes and flushes one byte. This finds a device whose errors the file system has not met yet.
    Flush,
}

/// Returns the error that proves that the disk of the data directory `dir` has failed. Blocks.
pub fn probe(dir: &Path, depth: Depth) -> Option<io::Error> {
    rewrite(&dir.join("lock"), depth).err().filter(is_disk_failure)
}

/// Writes a file's first byte again, which changes nothing and needs no free space.
fn rewrite(path: &Path, depth: Depth) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    if depth == Depth::Flush && file.read_at(&mut byte, 0)? > 0 {
        file.write_all_at(&byte, 0)?;
        file.sync_data()?;
    }
    Ok(())
}

/// A full disk has not failed, because it works again as soon as somebody frees space.
fn is_disk_failure(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EROFS | libc::EIO | libc::EUCLEAN))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use nix::mount::{MntFlags, MsFlags, mount, umount2};

    use super::*;

    #[testing::needs(root)]
    #[test]
    fn a_read_only_disk_has_failed_but_a_full_one_has_not() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        mount(Some("tmpfs"), dir, Some("tmpfs"), MsFlags::empty(), Some("size=1m")).unwrap();
        fs::write(dir.join("lock"), "4711").unwrap();
        assert!(io::copy(&mut io::repeat(0), &mut File::create(dir.join("hog")).unwrap()).is_err());
        let has_failed = || [Depth::Open, Depth::Flush].map(|depth| probe(dir, depth).is_some());
        let when_full = has_failed();
        mount(None::<&str>, dir, None::<&str>, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, None::<&str>)
            .unwrap();
        let when_read_only = has_failed();
        let lock = fs::read_to_string(dir.join("lock")).unwrap();
        umount2(dir, MntFlags::MNT_DETACH).unwrap();
        assert_eq!(when_full, [false, false]);
        assert_eq!(when_read_only, [true, true]);
        assert_eq!(lock, "4711");
        assert!(!is_disk_failure(&io::Error::from_raw_os_error(libc::ENOSPC)));
    }
}
