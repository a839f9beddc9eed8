//! What covey remembers about a young volume, in extended attributes of its directory. They follow the directory through
//! renames and failovers, and no container with a user namespace can read or change them.
//!
//! A mark only improves a guess, so a file system that cannot store it is no error.

use std::{
    ffi::OsString,
    fs::{self, Metadata},
    io::ErrorKind,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use rustix::fs::{XattrFlags, lgetxattr, lremovexattr, lsetxattr};

/// Whether a program has yet to set the volume up. A volume that holds data usually lacks this attribute.
const SETUP: &str = "trusted.covey.setup";
const PENDING: &str = "pending";
/// The program has become ready without writing to the volume.
const NOT_NEEDED: &str = "not needed";
/// The `UID:GID` that covey has chosen for the volume, because the image had no directory there.
const GUESSED_OWNER: &str = "trusted.covey.guessed_owner";

/// Records that no program has become ready on this volume yet.
pub fn expect_setup(volume: &Path) {
    set(volume, SETUP, PENDING);
}

/// Whether the next program is likely to set the volume up, as a database does on its first start. The answer stays the
/// same until [`finish_setup`], even if a failed start leaves files behind.
pub fn needs_setup(volume: &Path) -> bool {
    if let Some(state) = get(volume, SETUP) {
        return state == PENDING.as_bytes();
    }
    match has_no_data(volume) {
        Ok(true) => {
            expect_setup(volume);
            true
        }
        Ok(false) => false,
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Records that a program has become ready on this volume.
pub fn finish_setup(volume: &Path) {
    match has_no_data(volume) {
        Ok(true) => set(volume, SETUP, NOT_NEEDED),
        _ => _ = lremovexattr(volume, SETUP),
    }
}

/// Records that the volume's present owner is only covey's guess.
pub(crate) fn note_guessed_owner(volume: &Path, meta: &Metadata) {
    set(volume, GUESSED_OWNER, &owner_text(meta));
}

/// Whether an image or a container has chosen the volume's owner or mode.
pub(crate) fn has_chosen_owner(volume: &Path, meta: &Metadata) -> bool {
    let owner = owner_text(meta);
    let is_default =
        owner == "0:0" || get(volume, GUESSED_OWNER).is_some_and(|guess| guess == owner.as_bytes());
    !is_default || meta.mode() & 0o7777 != 0o755
}

fn owner_text(meta: &Metadata) -> String {
    format!("{}:{}", meta.uid(), meta.gid())
}

/// The top of a new disk has `lost+found`, and a new folder may have a `.gitkeep`.
fn has_no_data(dir: &Path) -> std::io::Result<bool> {
    let is_incidental = |name: OsString| name == "lost+found" || name.as_encoded_bytes().starts_with(b".");
    Ok(fs::read_dir(dir)?.all(|entry| entry.is_ok_and(|entry| is_incidental(entry.file_name()))))
}

fn get(dir: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; 32];
    let length = lgetxattr(dir, name, &mut value).ok()?;
    Some(value[..length].to_vec())
}

fn set(dir: &Path, name: &str, value: &str) {
    let _ = lsetxattr(dir, name, value.as_bytes(), XattrFlags::empty());
}
