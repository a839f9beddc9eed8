//! The waiter: the small process beside each running container. It copies the logs ([`pump`]), enforces a [`lease`],
//! waits for the container's end, writes the exit record ([`record`]) and exits. The agent does everything else when it sees that
//! exit. Begin with [`Waiter`].
//!
//! A node has one waiter per container, and they sleep almost all of the time, so their memory matters. On x86-64 a
//! waiter therefore runs before the C library is initialised and before the program's relocations are applied: these alone
//! would dirty most of a megabyte per process. The linker makes `covey_entry` (module `processor`) the program's entry
//! point. With a waiter's arguments it runs the waiter, otherwise it jumps to the usual `_start`. On other processors
//! `main` calls [`run_if_waiter`].
//!
//! The consequences for this crate: system calls are made directly; nothing of the standard or C library may be
//! called (even `memcpy` is a jump through a table that is not filled in yet); statics hold no addresses; nothing can
//! panic. All of this is only true in optimised code, so the crate is compiled with optimisation in every profile
//! (see the workspace's `Cargo.toml`).
#![no_std]
#![no_builtins]

pub mod lease;
mod processor;
pub mod pump;
pub mod record;
mod system;
mod wait;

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

/// Sent by the builder when the container's first process exists, and before that executes its program.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct StartMessage {
    /// The pid of the container's first process.
    pub init: u64,
    /// Maximum disk usage of each log stream, in bytes.
    pub log_cap: u64,
}

impl StartMessage {
    /// As sent through the pipe, in one write.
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

/// Runs the waiter and exits if these are its arguments, else returns. The first is the program's name.
///
/// # Safety
/// All arguments must be NUL-terminated strings.
pub unsafe fn run_if_waiter(arguments: &[*const c_char]) {
    let arg = |index: usize| arguments.get(index).copied();
    let is = |index, text: &CStr| arg(index).is_some_and(|found| same(found, text));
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
    // SAFETY: a C string that stays valid. `strlen` of the C library must not be called.
    let bundle = unsafe {
        while *bundle.add(length) != 0 {
            length += 1;
        }
        CStr::from_bytes_with_nul_unchecked(core::slice::from_raw_parts(bundle.cast(), length + 1))
    };
    system::exit(Waiter { bundle, builder, start_pipe: word, output: [stdout, stderr] }.run())
}

fn same(found: *const c_char, text: &CStr) -> bool {
    let mut at = found;
    for &byte in text.to_bytes_with_nul() {
        // SAFETY: not read beyond the first difference, and so not beyond the NUL.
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
        // SAFETY: read up to the NUL.
        let byte = unsafe { *at.cast::<u8>() };
        match byte {
            0 if at != text => return Some(sum),
            b'0'..=b'9' => sum = sum.checked_mul(10)?.checked_add(i32::from(byte - b'0'))?,
            _ => return None,
        }
        // SAFETY: it was not the NUL.
        at = unsafe { at.add(1) };
    }
}
