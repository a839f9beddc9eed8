//! Times and numbers as users read them.

use std::time::{Duration, UNIX_EPOCH};

pub(crate) use model::util::text::counted;

/// The end of the year 9999. RFC 3339 has no later times.
const MAX_WALL_MS: u64 = 253_402_300_799_999;

/// Formats milliseconds since 1970.
pub(crate) fn rfc3339(wall_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(wall_ms.min(MAX_WALL_MS))).to_string()
}
