//! Keeps copies from filling the node's disk.

use std::path::Path;

use nix::sys::statvfs::statvfs;

use crate::{Error, Result};

/// 5% of the file system is kept free, up to this many bytes.
const MAX_RESERVE_BYTES: u64 = 2 << 30;

/// Checks that the file system of `dir` has room for `bytes` more bytes.
pub(crate) fn check(dir: &Path, bytes: u64) -> Result<()> {
    let stat = statvfs(dir).map_err(|why| Error::file("measure", dir)(why.into()))?;
    let free = stat.blocks_available() * stat.fragment_size();
    let size = stat.blocks() * stat.fragment_size();
    let reserve = (size / 20).min(MAX_RESERVE_BYTES);
    if free.saturating_sub(reserve) >= bytes.max(1) {
        return Ok(());
    }
    let [needed, free, reserve] = [bytes, free, reserve].map(|bytes| bytes.div_ceil(1 << 20));
    Err(Error::local(format_args!(
        "not enough disk space on the node, or within the owner's quota there (see `covey user quota ls OWNER`): \
         {needed} MiB needed, {free} MiB free, {reserve} MiB reserved"
    )))
}
