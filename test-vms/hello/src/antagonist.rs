//! Antagonists: loads that disturb other tasks of the node, on request. Tests use them to prove that the limits
//! and priorities of a container protect its neighbours.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Instant;

/// The argument that starts this program as a fork bomb.
pub(super) const FORK_BOMB: &str = "--fork-for-ever";

/// The alignment that direct IO requires, in memory and on disk.
const ALIGNMENT: usize = 4096;
const BLOCK: usize = 1 << 20;

/// Writes `mib` MiB to the same file again and again until `until`, with direct IO.
pub(super) fn write(mib: u64, until: Instant) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(libc::O_DIRECT)
        .open("/unkind")?;
    let buffer = vec![1; BLOCK + ALIGNMENT];
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    while Instant::now() < until {
        file.rewind()?;
        for _ in 0..mib {
            file.write_all(&buffer[start..start + BLOCK])?;
        }
    }
    Ok(())
}

/// Writes to an unlinked file. On a tmpfs, or in the page cache, it uses memory that does not belong to the process.
pub(super) fn hide(mib: u64, at: &str) -> io::Result<File> {
    let mut file = File::options().read(true).write(true).custom_flags(libc::O_TMPFILE).open(at)?;
    let block = vec![1; BLOCK];
    (0..mib).try_for_each(|_| file.write_all(&block))?;
    Ok(file)
}

/// Starts a fork bomb.
pub(super) fn fork() -> io::Result<()> {
    let mut hello = Command::new("/proc/self/exe");
    hello.arg0("hello").arg(FORK_BOMB).stdin(Stdio::null()).stdout(Stdio::null());
    hello.spawn().map(drop)
}

/// Runs in each process of the fork bomb.
pub(super) fn fork_bomb() -> ! {
    loop {
        // SAFETY: this process has one thread and holds no locks. Failed forks are expected, and simply
        // retried.
        let _ = unsafe { nix::unistd::fork() };
    }
}
