//! Records when a container wrote its output, in a ring of fixed-size records next to the log segments.
//!
//! A record has three `u64` in the machine's byte order: the time in milliseconds since 1970, and the end
//! offsets of stdout and stderr at that time. Readers restore the order by sorting the offsets.

use core::ffi::CStr;

use crate::system::{self, Fd};

/// The name of the ring in the log directory.
pub const FILE: &str = "write-times";
const PATH: &CStr = c"log/write-times";
/// The size of one record.
pub const RECORD_BYTES: usize = 24;
/// Writes within this time share a record, so that a burst does not displace the older records.
const RESOLUTION_MS: u64 = 10;
/// The ring has one record for this many bytes of a stream's cap.
const CAP_BYTES_PER_RECORD: u64 = 4096;
const MIN_RECORDS: u64 = 128;
const MAX_RECORDS: u64 = 16_384;

/// The writer of the ring.
pub(crate) struct WriteTimes {
    file: Option<Fd>,
    /// The position of the newest record.
    slot: u64,
    /// When the newest record was first written.
    slot_since_ms: u64,
    /// The sum of the offsets in the newest record.
    recorded_bytes: u64,
}

impl WriteTimes {
    #[inline(always)]
    pub(crate) fn new() -> WriteTimes {
        // The first record wraps around to the start of the file.
        WriteTimes { file: None, slot: MAX_RECORDS, slot_since_ms: 0, recorded_bytes: 0 }
    }

    /// Records the ends of the streams if they have grown. `cap` is the limit of each stream in bytes.
    pub(crate) fn record(&mut self, bundle: &Fd, cap: u64, stdout_end: u64, stderr_end: u64) {
        let bytes = stdout_end.saturating_add(stderr_end);
        if bytes <= self.recorded_bytes {
            return;
        }
        self.recorded_bytes = bytes;
        if self.file.is_none() {
            self.file = system::open_file(bundle.0, PATH, true).ok();
        }
        let Some(file) = &self.file else { return };
        let now_ms = system::now_ms();
        if now_ms.wrapping_sub(self.slot_since_ms) >= RESOLUTION_MS {
            let next = self.slot + 1;
            let is_full = next >= MAX_RECORDS || (next >= MIN_RECORDS && next >= cap / CAP_BYTES_PER_RECORD);
            self.slot = if is_full { 0 } else { next };
            self.slot_since_ms = now_ms;
        }
        // If the disk is full, the output merely gets the time of a later record.
        let _ =
            system::write_words_at(file, &[now_ms, stdout_end, stderr_end], self.slot * RECORD_BYTES as u64);
    }
}
