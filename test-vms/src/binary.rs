//! Finds the covey binary under test, and patches copies of it to imitate other versions without a rebuild.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::{Error, Result};

/// Returns the path in `$COVEY`, or else the binary that cargo built alongside the running program.
///
/// # Errors
/// Fails if the binary does not exist.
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

/// Returns the standalone client that cargo built alongside the running program.
///
/// # Errors
/// Fails if the client has not been built.
pub fn client() -> Result<PathBuf> {
    let path = build_directory()?.join("covey-client");
    path.canonicalize().map_err(Error::file("find", &path))
}

/// Returns the `covey-lab` that cargo built alongside the running program.
///
/// # Errors
/// Fails if it has not been built.
pub fn lab() -> Result<PathBuf> {
    let path = build_directory()?.join("covey-lab");
    path.canonicalize().map_err(Error::file("find", &path))
}

/// Returns the lab's program for the image `hello:1`, which cargo built alongside the running program.
///
/// # Errors
/// Fails if it has not been built.
pub fn hello() -> Result<PathBuf> {
    let path = build_directory()?.join("covey-hello");
    path.canonicalize().map_err(Error::file("find", &path))
}

/// The directory in which cargo puts the programs of this profile. Test programs are in `build/PACKAGE/HASH/out` below it.
fn build_directory() -> Result<PathBuf> {
    let mut path = env::current_exe().map_err(Error::file("find", "the running program"))?;
    path.pop();
    let levels = if path.ends_with("out") { 4 } else { usize::from(path.ends_with("examples")) };
    Ok(path.ancestors().nth(levels).unwrap_or(&path).to_owned())
}

/// The build stamp of this checkout's binaries, up to the ledger level. `agent/control/src/upgrades/binary.rs` defines its form.
const STAMP: &str = concat!("covey build stamp: ", env!("CARGO_PKG_VERSION"), " ");
/// The size of a stamp, including the zeros at its end.
const STAMP_BYTES: usize = 64;

/// How a copy of the binary differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// The copy differs only in its version.
    None,
    /// The agent exits at startup, because it looks for a file in a directory that does not exist.
    Crashes,
    /// The ELF header names a different architecture.
    OtherProcessor,
    /// The copy supports one more ledger level than the original, as the next version might. Only tests use
    /// that level.
    NextLevel,
    /// The last two thirds are missing.
    CutShort,
}

/// Writes a copy of the binary under test that reports another version.
///
/// # Errors
/// Fails if a file cannot be read or written, or the binary was built from another checkout.
pub fn variant(path: &Path, version: &str, defect: Defect) -> Result<()> {
    let original = covey()?;
    let mut bytes = fs::read(&original).map_err(Error::file("read", &original))?;
    let level = stamped_level(&bytes)? + u32::from(defect == Defect::NextLevel);
    let stamp = format!("covey build stamp: {version} {level:04}");
    overwrite(&mut bytes, STAMP, &format!("{stamp:\0<STAMP_BYTES$}"))?;
    match defect {
        Defect::None | Defect::NextLevel => {}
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

/// The ledger level in the stamp of a binary.
fn stamped_level(bytes: &[u8]) -> Result<u32> {
    let digits = find(bytes, STAMP).and_then(|at| bytes[at + STAMP.len()..].get(..4));
    let level = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
    level.ok_or_else(|| Error::Missing(format!("the covey binary does not contain `{STAMP}` and a level")))
}

/// Writes `new` wherever `old` begins.
fn overwrite(bytes: &mut [u8], old: &str, new: &str) -> Result<()> {
    let mut from = 0;
    while let Some(offset) = find(&bytes[from..], old) {
        let at = from + offset;
        bytes[at..at + new.len()].copy_from_slice(new.as_bytes());
        from = at + 1;
    }
    if from == 0 {
        return Err(Error::Missing(format!("the covey binary does not contain `{old}`")));
    }
    Ok(())
}

/// The position of the first occurrence of `text`.
fn find(bytes: &[u8], text: &str) -> Option<usize> {
    // SAFETY: `memmem` only reads the two slices, whose pointers and lengths are valid.
    let found = unsafe { libc::memmem(bytes.as_ptr().cast(), bytes.len(), text.as_ptr().cast(), text.len()) };
    found.addr().checked_sub(bytes.as_ptr().addr())
}
