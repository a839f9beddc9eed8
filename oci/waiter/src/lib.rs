//! The waiter is the small process beside each running container. It copies the logs ([`pump`]), enforces a
//! [`lease`], waits for the container to exit, writes the exit record ([`record`]) and then exits too. The
//! agent does everything else once it sees that exit. The main type is [`Waiter`].
//!
//! A node has one waiter per container, and they sleep almost all the time, so their memory usage is what
//! matters. On x86-64, a waiter therefore runs before the C library is initialised and before the program's
//! relocations are applied, which alone would dirty most of a megabyte per process. The linker makes
//! `covey_entry` (in the `processor` module) the program's entry point. It runs the waiter if it sees the
//! waiter's arguments, and jumps to the usual `_start` otherwise. On other architectures, and in a build without
//! the flags of `.cargo/config.toml`, `main` calls [`run_if_waiter`].
//!
//! This crate must therefore not rely on the C library:
//!
//! - System calls are made directly.
//! - Nothing in the standard library or the C library may be called. Even `memcpy` jumps through a table that
//!   is not filled in yet.
//! - Statics must not hold addresses.
//! - Nothing may panic.
//!
//! These properties only hold for optimised code, so the crate is optimised in every profile (see the
//! workspace's `Cargo.toml`).
#![no_std]
#![no_builtins]

pub mod lease;
mod processor;
pub mod pump;
pub mod record;
mod system;
mod wait;
pub mod write_times;

use core::ffi::{CStr, c_char};

/// The command line of a waiter: `covey shim --wait BUNDLE BUILDER START_PIPE STDOUT STDERR`.
pub const SUBCOMMAND: &CStr = c"shim";
/// See [`SUBCOMMAND`].
pub const WAIT_FLAG: &CStr = c"--wait";

/// The arguments of a waiter. It also inherits the descriptor of the bundle's lock, which it never uses, but which
/// must stay open as long as it lives.
pub struct Waiter<'a> {
    /// The bundle directory.
    pub bundle: &'a CStr,
    /// The pid of the builder, a child of this process. The container's first process becomes another child.
    pub builder: i32,
    /// The read end of the pipe through which the builder sends its [`StartMessage`]. Non-blocking.
    pub start_pipe: i32,
    /// The read ends of the container's stdout and stderr. Non-blocking.
    pub output: [i32; 2],
}

/// Sent by the builder once the container's first process exists, before that process executes its program.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct StartMessage {
    /// The pid of the container's first process.
    pub init: u64,
    /// Maximum disk usage of each log stream, in bytes.
    pub log_cap: u64,
}

impl StartMessage {
    /// Encodes the message, which must be sent through the pipe in a single write.
    pub fn bytes(self) -> [u8; 16] {
        ((u128::from(self.log_cap) << 64) | u128::from(self.init)).to_le_bytes()
    }

    fn from_bytes(bytes: [u8; 16]) -> StartMessage {
        let both = u128::from_le_bytes(bytes);
        StartMessage { init: both as u64, log_cap: (both >> 64) as u64 }
    }
}

impl Waiter<'_> {
    /// Wait until the container has ended. Returns the exit code for this process: 0 if the container ran and its
    /// exit record is written.
    ///
    /// Reaps all children of the calling process, which must have been executed anew, or be about to exit.
    pub fn run(&self) -> u8 {
        wait::run(self)
    }
}

/// Runs the waiter and exits if `arguments` is a waiter's command line, and returns otherwise. The first
/// argument is the program's name.
///
/// # Safety
/// All arguments must be NUL-terminated strings.
pub unsafe fn run_if_waiter(arguments: &[*const c_char]) {
    let arg = |index: usize| arguments.get(index).copied();
    let is = |index, text: &CStr| arg(index).is_some_and(|found| c_str_equals(found, text));
    if !is(1, SUBCOMMAND) || !is(2, WAIT_FLAG) {
        return;
    }
    let number = |index| arg(index).and_then(number);
    let (Some(bundle), Some(builder), Some(word), Some(stdout), Some(stderr)) =
        (arg(3), number(4), number(5), number(6), number(7))
    else {
        system::exit(2)
    };
    let mut length = 0;
    // SAFETY: `bundle` is a C string that stays valid. It is measured by hand because the C library's
    // `strlen` must not be called.
    let bundle = unsafe {
        while *bundle.add(length) != 0 {
            length += 1;
        }
        CStr::from_bytes_with_nul_unchecked(core::slice::from_raw_parts(bundle.cast(), length + 1))
    };
    system::exit(Waiter { bundle, builder, start_pipe: word, output: [stdout, stderr] }.run())
}

fn c_str_equals(found: *const c_char, text: &CStr) -> bool {
    let mut at = found;
    for &byte in text.to_bytes_with_nul() {
        // SAFETY: reading stops at the first difference, so it never goes past the NUL.
        unsafe {
            if *at.cast::<u8>() != byte {
                return false;
            }
            at = at.add(1);
        }
    }
    true
}

fn number(text: *const c_char) -> Option<i32> {
    let mut at = text;
    let mut sum = 0i32;
    loop {
        // SAFETY: `at` never moves past the string's NUL.
        let byte = unsafe { *at.cast::<u8>() };
        match byte {
            0 if at != text => return Some(sum),
            b'0'..=b'9' => sum = sum.checked_mul(10)?.checked_add(i32::from(byte - b'0'))?,
            _ => return None,
        }
        // SAFETY: the current byte is not the NUL, so the string continues.
        at = unsafe { at.add(1) };
    }
}
