//! The machine's clocks: a monotonic one for deadlines, which also counts while the machine is suspended, and
//! wall time for people.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use model::time::Now;
use nix::time::{ClockId, clock_gettime};

/// The current time of both clocks.
pub fn now() -> Now {
    // CLOCK_BOOTTIME cannot fail on a kernel that runs covey. 0 would only delay deadlines.
    let mono = clock_gettime(ClockId::CLOCK_BOOTTIME).map(Duration::from).unwrap_or_default();
    Now { mono_ms: millis(mono), wall_ms: wall_ms(SystemTime::now()) }
}

/// Converts a time to Unix milliseconds. Times before the epoch become 0.
pub fn wall_ms(time: SystemTime) -> u64 {
    millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// The age of a process in milliseconds. `start_ticks`: its start, in clock ticks since the boot
/// (`/proc/PID/stat`).
pub fn process_age_ms(start_ticks: u64) -> u64 {
    // SAFETY: `sysconf` takes no pointers and only returns a number.
    let a_second = u64::try_from(unsafe { libc::sysconf(libc::_SC_CLK_TCK) }).unwrap_or(100).max(1);
    now().mono_ms.saturating_sub(start_ticks.saturating_mul(1000) / a_second)
}

/// Formats Unix milliseconds as RFC 3339 in UTC. Times are clamped to the end of the year 9999, the last that
/// the format supports.
pub fn rfc3339(wall_ms: u64) -> String {
    let wall_ms = wall_ms.min(253_402_300_799_999);
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(wall_ms)).to_string()
}

/// Parses an RFC 3339 time in UTC into Unix milliseconds.
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok().map(millis)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
