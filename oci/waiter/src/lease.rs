//! The lease of a strict singleton: the waiter kills the container at a deadline, whether the agent runs or not.
//!
//! The agent writes the deadline to a file in the bundle before the start, and overwrites it for each renewal. The waiter reads it
//! again only when the deadline that it knows has come.

use core::ffi::CStr;
use core::mem::MaybeUninit;

use crate::system::{self, Fd};

/// The file with the deadline. A run without it has no lease.
pub const FILE: &CStr = c"lease";
/// Its name once the waiter has seen the lease end.
pub const ENDED_FILE: &CStr = c"lease.ended";

/// The content of the file, for a deadline in milliseconds of `CLOCK_BOOTTIME`. The number is there twice, since a read at the
/// time of a write may see parts of both versions.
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

/// 0 if it cannot be read: in doubt the lease has ended.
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
    /// As read last.
    kill_at_ms: u64,
    has_ended: bool,
}

impl Lease {
    /// None: the run has no lease.
    pub(crate) fn open(bundle: &Fd) -> Result<Option<Lease>, i32> {
        match system::open_to_read(bundle.0, FILE) {
            Ok(file) => {
                Ok(Some(Lease { file, timer: system::boot_timer()?, kill_at_ms: 0, has_ended: false }))
            }
            Err(libc::ENOENT) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Readable when `enforce` must be called. Negative: never.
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
            // Only for the cause of the exit.
            let _ = system::rename(bundle, FILE, ENDED_FILE);
        }
    }
}
