//! What differs between the file systems of Unix and Windows.

pub(crate) use self::system::*;

/// The number of `ENOENT`, and of `ERROR_FILE_NOT_FOUND` on Windows.
pub(crate) const NOT_FOUND: i32 = 2;

#[cfg(unix)]
mod system {
    pub(crate) use std::os::unix::fs::{lchown, symlink};
    use std::{ffi::OsStr, fs::Permissions, os::unix::fs::PermissionsExt as _};

    /// Drops the setuid, setgid and sticky bits, because the two sides have different users.
    pub(crate) fn permissions(mode: u32) -> Option<Permissions> {
        Some(Permissions::from_mode(mode & 0o777))
    }

    pub(crate) fn is_plain_name(_: &OsStr) -> bool {
        true
    }
}

#[cfg(windows)]
mod system {
    use std::{ffi::OsStr, fs::Permissions, io, path::Path};

    /// New files inherit the permissions of their directory.
    pub(crate) fn permissions(_: u32) -> Option<Permissions> {
        None
    }

    /// Whether the name stands for a file in its directory. `C:x` is on another drive, `x:y` is a stream of `x`,
    /// `nul.txt` is a device, and dots and spaces at the end are ignored.
    pub(crate) fn is_plain_name(name: &OsStr) -> bool {
        let name = name.to_string_lossy().to_ascii_uppercase();
        let stem = name.split('.').next().unwrap_or_default().trim_end();
        let is_port = matches!(stem.strip_suffix(char::is_numeric), Some("COM" | "LPT"));
        let is_device = is_port || ["CON", "CONIN$", "CONOUT$", "PRN", "AUX", "NUL"].contains(&stem);
        !is_device && !name.contains(':') && !name.ends_with(['.', ' '])
    }

    pub(crate) fn symlink(_: &Path, _: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn lchown(_: &Path, _: Option<u32>, _: Option<u32>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
