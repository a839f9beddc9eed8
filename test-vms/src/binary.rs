//! Finds the covey binary under test, and makes other versions of it without a build.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::{Error, Result};

/// The path of the binary: `$COVEY`, or else the one that cargo has built together with the running program.
///
/// # Errors
/// When the binary does not exist.
pub fn covey() -> Result<PathBuf> {
    let path = match env::var_os("COVEY") {
        Some(path) => PathBuf::from(path),
        None => build_directory()?.join("covey"),
    };
    path.canonicalize().map_err(|why| {
        let path = path.display();
        Error::Missing(format!("there is no covey binary at {path}: {why}; run `cargo build`, or set COVEY"))
    })
}

/// The directory in which cargo puts the programs of this profile. Test programs are in its subdirectory `deps`.
fn build_directory() -> Result<PathBuf> {
    let mut path = env::current_exe().map_err(Error::file("find", "the running program"))?;
    path.pop();
    if path.ends_with("deps") {
        path.pop();
    }
    Ok(path)
}

/// The version in the stamp of each binary of this checkout, as it stands in the file.
const STAMP: &str = concat!("covey build stamp: ", env!("CARGO_PKG_VERSION"), " ");

/// How a copy of the binary differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// Only in its version.
    None,
    /// Its agent ends at the start: it looks for a file in a directory that does not exist.
    Crashes,
    /// Its header names another processor.
    OtherProcessor,
    /// It knows only the first ledger level.
    FirstLevel,
    /// The last two thirds are missing.
    CutShort,
}

/// Writes a copy of the binary under test whose agent has another version, of the same length as the real one.
///
/// # Errors
/// When a file cannot be read or written, or the binary is of another checkout.
pub fn variant(path: &Path, version: &str, defect: Defect) -> Result<()> {
    let original = covey()?;
    let mut bytes = fs::read(&original).map_err(Error::file("read", &original))?;
    let level = if defect == Defect::FirstLevel { "0001" } else { "" };
    overwrite(&mut bytes, STAMP, &format!("covey build stamp: {version} {level}"))?;
    match defect {
        Defect::None | Defect::FirstLevel => {}
        Defect::Crashes => overwrite(&mut bytes, "agent.redb", "agent/redb")?,
        Defect::OtherProcessor => bytes[18] = if bytes[18] == 62 { 183 } else { 62 },
        Defect::CutShort => {
            bytes.truncate(bytes.len() / 3);
            bytes.extend(format!("covey build stamp: {version} 9999\0{:64}", "").bytes());
        }
    }
    fs::write(path, bytes).map_err(Error::file("write", path))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))
        .map_err(Error::file("change the mode of", path))
}

/// Writes `new` wherever `old` begins.
fn overwrite(bytes: &mut [u8], old: &str, new: &str) -> Result<()> {
    let mut from = 0;
    loop {
        let rest = &bytes[from..];
        // SAFETY: it only reads the two slices.
        let found = unsafe { libc::memmem(rest.as_ptr().cast(), rest.len(), old.as_ptr().cast(), old.len()) };
        match found.addr().checked_sub(bytes.as_ptr().addr()) {
            Some(at) => {
                bytes[at..at + new.len()].copy_from_slice(new.as_bytes());
                from = at + 1;
            }
            None if from == 0 => {
                return Err(Error::Missing(format!("the covey binary does not contain `{old}`")));
            }
            None => return Ok(()),
        }
    }
}
