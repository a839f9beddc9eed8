//! The clocks: a monotonic one for deadlines, which also counts while the machine is suspended, and wall time for
//! people. In an agent, wall time is the cell's time, which a wrong clock on the machine does not affect.

use std::{
    fs,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use model::time::{Now, SkippedTime};
use nix::time::{ClockId, clock_gettime};

use crate::sync::locked;

/// The seconds that `covey-lab clock` adds to the machine's clock. Only root can create a file in `/run`.
const SHIFT_FILE: &str = "/run/covey-clock-shift";
/// A smaller difference between two clocks comes from reading them one after the other.
const READING_ERROR_MS: u64 = 100;

/// The cell's time minus the monotonic time.
static CELL_OFFSET_MS: AtomicI64 = AtomicI64::new(NO_CELL_TIME);
const NO_CELL_TIME: i64 = i64::MIN;
static IS_CONFIRMED: AtomicBool = AtomicBool::new(false);
static JUMPS: Mutex<Option<Jumps>> = Mutex::new(None);

struct Jumps {
    skipped: SkippedTime,
    /// The last reading of the machine's clocks.
    seen: Now,
}

/// The monotonic time and the cell's time. A process that is not an agent gets the kernel's wall clock instead.
pub fn now() -> Now {
    let mono_ms = mono_ms();
    let wall_ms = match CELL_OFFSET_MS.load(Relaxed) {
        NO_CELL_TIME => wall_ms(SystemTime::now()),
        offset_ms => mono_ms.saturating_add_signed(offset_ms),
    };
    Now { mono_ms, wall_ms }
}

/// The wall time of [`now`].
pub fn system_time() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(now().wall_ms)
}

/// The cell's time, if other clocks have confirmed it.
pub fn confirmed_ms() -> Option<u64> {
    IS_CONFIRMED.load(Relaxed).then(|| now().wall_ms)
}

/// The monotonic time and the machine's own wall clock, which dates files. This is slower than [`now`].
pub fn machine_now() -> Now {
    let shift_s: i64 =
        fs::read_to_string(SHIFT_FILE).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    let wall_ms = wall_ms(SystemTime::now()).saturating_add_signed(shift_s.saturating_mul(1000));
    Now { mono_ms: mono_ms(), wall_ms }
}

/// Converts a recent time that another process has read from the kernel, such as a container's exit, to the cell's time.
pub fn from_kernel_ms(kernel_ms: u64) -> u64 {
    kernel_ms.saturating_add_signed(kernel_offset_ms())
}

/// How far the cell's time is ahead of the wall clock that other processes read.
pub fn kernel_offset_ms() -> i64 {
    let offset_ms = now().wall_ms.cast_signed() - wall_ms(SystemTime::now()).cast_signed();
    if offset_ms.unsigned_abs() < READING_ERROR_MS { 0 } else { offset_ms }
}

/// Makes [`now`] continue from `time`.
pub fn set_cell_time(time: Now, is_confirmed: bool) {
    let offset_ms = time.wall_ms.cast_signed() - time.mono_ms.cast_signed();
    let before_ms = CELL_OFFSET_MS.load(Relaxed);
    if before_ms != NO_CELL_TIME {
        // The jump is recorded first, so that nothing can expire by the new time.
        with_skipped_time(|skipped| skipped.record(0, u64::try_from(offset_ms - before_ms).unwrap_or(0)));
    }
    CELL_OFFSET_MS.store(offset_ms, Relaxed);
    IS_CONFIRMED.store(is_confirmed, Relaxed);
}

/// Returns how old something must be, by the machine's clock or the cell's time, before it has been kept for `age_ms`.
/// Time during which the agent did not run does not count (PROTOCOL running-time). Read the clock before this call.
pub fn calendar_age_ms(age_ms: u64) -> u64 {
    with_skipped_time(|skipped| skipped.calendar_age_ms(age_ms))
}

/// Returns the latest date of a file that has been kept for `age_ms` (see [`calendar_age_ms`]).
pub fn file_cutoff_ms(age_ms: u64) -> u64 {
    machine_now().wall_ms.saturating_sub(calendar_age_ms(age_ms))
}

/// The jumps and downtimes so far.
pub fn skipped_time() -> SkippedTime {
    with_skipped_time(|skipped| skipped.clone())
}

/// Continues the record that an earlier agent saved when the machine's clock showed `saved_ms`.
pub fn restore_skipped_time(skipped: SkippedTime, saved_ms: u64) {
    *locked(&JUMPS) = Some(Jumps { skipped, seen: Now { mono_ms: mono_ms(), wall_ms: saved_ms } });
}

/// Runs `work` on the record, which first learns of any jump of the machine's clock.
fn with_skipped_time<T>(work: impl FnOnce(&mut SkippedTime) -> T) -> T {
    let mut jumps = locked(&JUMPS);
    let now = machine_now();
    let jumps = jumps.get_or_insert_with(|| Jumps { skipped: SkippedTime::default(), seen: now });
    let ran_ms = now.mono_ms.saturating_sub(jumps.seen.mono_ms);
    jumps.skipped.record(ran_ms, now.wall_ms.saturating_sub(jumps.seen.wall_ms).saturating_sub(ran_ms));
    jumps.seen = now;
    work(&mut jumps.skipped)
}

fn mono_ms() -> u64 {
    // CLOCK_BOOTTIME cannot fail on a kernel that runs covey. 0 would only delay deadlines.
    millis(clock_gettime(ClockId::CLOCK_BOOTTIME).map(Duration::from).unwrap_or_default())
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

/// Converts a duration to milliseconds.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
