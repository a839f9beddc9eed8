//! What tasks keep on the node's disk: volumes, mirrors, logs and the files of ended runs.

pub mod leftovers;
pub mod logs;
pub mod mirrors;
pub mod retained_files;
pub mod volumes;

use std::{fs, path::Path};

use serde::de::DeserializeOwned;

/// Returns `None` if the file is missing or damaged.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}
