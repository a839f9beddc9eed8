//! The checksum at the end of a snapshot file.

use ring::digest::{SHA256, digest};

/// Returns the closing checksum field for a snapshot that starts with `before`.
pub fn checksum_field(before: &[u8]) -> String {
    format!(r#","sha256":"{}"}}"#, api::hex(digest(&SHA256, before).as_ref()))
}

/// Returns whether a snapshot file matches its checksum.
pub fn is_unchanged_snapshot(file: &[u8]) -> bool {
    let file = file.trim_ascii_end();
    let (before, last) = file.split_at(file.len().saturating_sub(checksum_field(b"").len()));
    last == checksum_field(before).as_bytes()
}
