//! Enforces the lease of a strict singleton. The waiter kills the container at the deadline, whether or not
//! the agent is running.
//!
//! The agent writes the deadline to a file in the bundle before the start, and overwrites it on each renewal.
//! The waiter only rereads the file when the last known deadline is reached.

use core::ffi::CStr;
use core::mem::MaybeUninit;

use crate::system::{self, Fd};

/// The file with the deadline. A run without it has no lease.
pub const FILE: &CStr = c"lease";
/// The name that the lease file is renamed to once the waiter has seen the lease expire.
pub const ENDED_FILE: &CStr = c"lease.ended";

/// Encodes a deadline in milliseconds of `CLOCK_BOOTTIME` for the lease file. The number is stored twice, so
/// that a reader can detect a torn read during a write.
pub fn bytes(kill_at_ms: u64) -> [u8; 16] {
    ((u128::from(kill_at_ms) << 64) | u128::from(kill_at_ms)).to_le_bytes()
}

/// Whether the lease in this bundle directory has ended. False if the run has none.
pub fn has_ended(bundle: i32) -> bool {
    match system::open_to_read(bundle, FILE) {
        Ok(file) => deadline(&file) <= system::boot_ms(),
        Err(error) => error != libc::ENOENT || system::open_to_read(bundle, ENDED_FILE).is_ok(),
    }
}

/// Reads the deadline. Returns 0 if it cannot be read, so that the lease counts as expired.
fn deadline(file: &Fd) -> u64 {
    for _ in 0..3 {
        let mut buffer = [MaybeUninit::uninit(); 16];
        if let Ok(Ok(whole)) = system::read_start(file, &mut buffer).map(<[u8; 16]>::try_from) {
            let both = u128::from_le_bytes(whole);
            if both as u64 == (both >> 64) as u64 {
                return both as u64;
            }
        }
        system::sleep_ms(1);
    }
    0
}

pub(crate) struct Lease {
    file: Fd,
    timer: Fd,
    /// The deadline as last read from the file.
    kill_at_ms: u64,
    has_ended: bool,
}

impl Lease {
    /// Opens the run's lease, or returns `None` if it has none.
    pub(crate) fn open(bundle: &Fd) -> Result<Option<Lease>, i32> {
        match system::open_to_read(bundle.0, FILE) {
            Ok(file) => {
                Ok(Some(Lease { file, timer: system::boot_timer()?, kill_at_ms: 0, has_ended: false }))
            }
            Err(libc::ENOENT) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns a descriptor that becomes readable when `enforce` is due, or a negative value once the lease
    /// has expired.
    pub(crate) fn timer(&self) -> i32 {
        if self.has_ended { -1 } else { self.timer.0 }
    }

    /// Kills the container's first process if the lease has ended. The kernel then kills all others in its pid namespace.
    pub(crate) fn enforce(&mut self, bundle: &Fd, init: Option<i32>) {
        let had_ended = self.has_ended;
        if !had_ended && self.kill_at_ms <= system::boot_ms() {
            self.kill_at_ms = deadline(&self.file);
            self.has_ended = self.kill_at_ms <= system::boot_ms()
                || system::set_timer(&self.timer, self.kill_at_ms).is_err();
        }
        if let (true, Some(init)) = (self.has_ended, init) {
            system::kill(init, libc::SIGKILL);
        }
        if self.has_ended && !had_ended {
            // The rename only records why the container was killed.
            let _ = system::rename(bundle, FILE, ENDED_FILE);
        }
    }
}
