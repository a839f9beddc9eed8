//! Files that commands read or write, other than job files.

pub(crate) mod new_file;
pub(crate) mod snapshot_file;
