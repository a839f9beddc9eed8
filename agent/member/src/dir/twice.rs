//! Small, irreplaceable files are stored twice, as `NAME.json` and as `NAME.copy` (PROTOCOL damaged-files).
//!
//! The copy is used only if the main file is damaged. Otherwise, each read brings the copy up to date.

use std::path::{Path, PathBuf};

use serde::{Serialize, de::DeserializeOwned};

use super::{DirError, quarantine, read_json, write_json};

/// Returns the path of a file's second copy.
pub(crate) fn copy_of(path: &Path) -> PathBuf {
    path.with_extension("copy")
}

pub(crate) fn write(path: &Path, value: &impl Serialize) -> Result<(), DirError> {
    write_json(path, value)?;
    write_copy(path, value)
}

/// Writes the second copy. If that fails, for example on a full disk, the copy is removed until the next
/// start, because a stale copy is worse than none.
fn write_copy(path: &Path, value: &impl Serialize) -> Result<(), DirError> {
    write_json(&copy_of(path), value).or_else(|_| super::remove(&copy_of(path)))
}

pub(crate) fn remove(path: &Path) -> Result<(), DirError> {
    super::remove(&copy_of(path)).and_then(|()| super::remove(path))
}

/// Reads the file, and repairs it or its copy. If neither passes `is_sound`, returns the result of reading
/// the main file. The directory must be locked.
pub(crate) fn read<T: Serialize + DeserializeOwned + PartialEq>(
    path: &Path,
    what: &'static str,
    is_sound: impl Fn(&T) -> bool,
) -> Result<Option<T>, DirError> {
    let copy = read_json::<T>(&copy_of(path), what).ok().flatten().filter(&is_sound);
    let why = match read_json::<T>(path, what) {
        Ok(None) => return super::remove(&copy_of(path)).map(|()| None),
        Ok(Some(value)) if is_sound(&value) => {
            if copy.as_ref() != Some(&value) {
                write_copy(path, &value)?;
            }
            return Ok(Some(value));
        }
        Ok(Some(_)) if copy.is_some() => "its keys do not match".to_owned(),
        Err(DirError::Unreadable { why, .. }) if copy.is_some() => why,
        other => return other,
    };
    quarantine::replace(path, &copy_of(path), &why)?;
    write_copy(path, &copy).map(|()| copy)
}
