//! The limits of the child process, and how each system enforces them.
//!
//! The language itself cannot reach files or the network. On Linux a sandbox also guards against bugs in the
//! interpreter.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(not(target_os = "linux"))]
pub(crate) use tempfile::tempfile as unnamed_file;

#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;

/// The size of the region at the start of the child's stderr file that holds its [`Position`]. Any crash
/// output follows this region.
pub(crate) const PAGE_BYTES: u64 = 4096;
pub(crate) const MAX_MEMORY_GIB: u64 = 1;
/// The CPU time limit in seconds. A loop must reach the step limit first, because that limit is the same on all
/// machines. On a slow machine this takes 0.4 s, or 6 s with the unoptimized interpreter of a debug build.
pub(crate) const MAX_CPU_S: u64 = if cfg!(debug_assertions) { 20 } else { 2 };
