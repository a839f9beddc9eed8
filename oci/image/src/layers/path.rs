//! Parses the paths of tar entries.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use super::Limits;
use super::fault::Fault;

/// Maximum length of a file name on Linux.
const NAME_MAX: usize = 255;

/// The components of a path relative to the layer's root; empty for the root itself. `./a//b/` gives `a`, `b`,
/// and so does `/a/b`, which is how ko, Nix and Buildpacks write their paths.
pub(super) fn components<'a>(path: &'a [u8], limits: &Limits) -> Result<Vec<&'a OsStr>, Fault> {
    if path.is_empty() {
        return Err(Fault::EmptyPath);
    }
    if path.len() > limits.path {
        return Err(Fault::LongPath { limit: limits.path });
    }
    if path.contains(&0) {
        return Err(Fault::Nul);
    }
    let names = path.split(|byte| *byte == b'/').filter(|name| !name.is_empty() && *name != b".");
    let checked = |name: &'a [u8]| match name {
        b".." => Err(Fault::Climbs),
        _ if name.len() > NAME_MAX => Err(Fault::LongName),
        _ => Ok(OsStr::from_bytes(name)),
    };
    names.map(checked).collect()
}

/// Join components without a leading slash; `.` if there are none.
pub(super) fn join(components: &[&OsStr]) -> Vec<u8> {
    match components {
        [] => b".".to_vec(),
        _ => components.iter().map(|name| name.as_bytes()).collect::<Vec<_>>().join(&b'/'),
    }
}
