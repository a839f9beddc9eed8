//! Writes `exit.json`, which records how a run ended. The JSON is assembled by hand.
//!
//! The file is written beside its final path and renamed, so it is complete or missing. It is not flushed: after a
//! power failure the run has ended anyway, and an agent that has seen the exit stores the outcome itself before it
//! reports it.

use core::ffi::CStr;
use core::mem::MaybeUninit;

use crate::system::{self, Fd};

const RECORD: &CStr = c"exit.json";
/// The temporary file for the record. Its disk space was reserved when the run started, so it can be written
/// even on a full disk.
const RESERVED: &CStr = c"exit.json.tmp";

/// How a run ended.
#[derive(Clone, Copy, Debug)]
pub struct Record {
    /// The `waitpid` status of the container's first process.
    pub status: i32,
    /// The exit time, in milliseconds since the Unix epoch.
    pub finished_at_ms: u64,
    /// Log bytes that could not be stored, of both streams together.
    pub log_bytes_lost: u64,
}

/// A short text on the stack.
pub struct Text {
    bytes: [MaybeUninit<u8>; 192],
    length: usize,
}

impl Text {
    /// An empty text.
    #[inline(always)]
    #[expect(clippy::new_without_default, reason = "it would have to be inlined as well")]
    pub fn new() -> Text {
        Text { bytes: [const { MaybeUninit::uninit() }; 192], length: 0 }
    }

    fn push(&mut self, text: &[u8]) {
        for &byte in text {
            if let Some(at) = self.bytes.get_mut(self.length) {
                at.write(byte);
                self.length += 1;
            }
        }
    }

    fn number(&mut self, number: u64) {
        let mut digits = [b'0'; 20];
        let mut left = number;
        let mut first = digits.len() - 1;
        for (place, digit) in digits.iter_mut().enumerate().rev() {
            *digit = b'0' + (left % 10) as u8;
            left /= 10;
            first = if *digit == b'0' { first } else { place };
        }
        self.push(digits.get(first..).unwrap_or_default());
    }

    /// The text.
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: the first `length` bytes are initialised.
        unsafe { core::slice::from_raw_parts(self.bytes.as_ptr().cast(), self.length) }
    }
}

impl Record {
    /// Assemble the document. A test of `oci::bundle` makes sure that it can be parsed there.
    pub fn json(&self, text: &mut Text) {
        let signal = self.status & 0x7f;
        text.push(b"{\"version\":1,\"code\":");
        if signal == 0 {
            text.number((self.status >> 8 & 0xff) as u64);
            text.push(b",\"signal\":null");
        } else {
            text.push(b"null,\"signal\":");
            text.number(signal as u64);
        }
        // The waiter cannot see OOM kills. The reader determines this field itself.
        text.push(b",\"oom\":false,\"finished_at_ms\":");
        text.number(self.finished_at_ms);
        text.push(b",\"log_bytes_lost\":");
        text.number(self.log_bytes_lost);
        text.push(b"}");
    }

    pub(crate) fn write(&self, bundle: &Fd) -> Result<(), i32> {
        let mut text = Text::new();
        self.json(&mut text);
        let file = system::open_file(bundle.0, RESERVED, false)?;
        let mut left = text.bytes();
        while !left.is_empty() {
            let written = system::write(file.0, left)?;
            left = left.get(written..).unwrap_or_default();
        }
        // Truncate only after writing, because the reserved space could not be regained on a full disk.
        system::truncate(&file, text.length)?;
        system::rename(bundle, RESERVED, RECORD)
    }
}
