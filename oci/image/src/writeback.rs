//! Sends images to the disk while they are being written.
//!
//! By default, the kernel collects a whole layer in memory and writes it in one burst when we flush it. Any task
//! that flushes its own data then has to wait behind that burst, which can be long enough for etcd to lose its leader.

use std::{
    fs::File,
    io::{self, Write as _},
    os::fd::AsRawFd as _,
};

use sys::pace;

/// How much we write before we wait for the disk to catch up.
const WINDOW_BYTES: usize = 8 << 20;

/// Limits the backlog that a series of writes, to one file or to many, creates for the disk.
///
/// This does not make the data durable. The caller still has to flush it at the end.
#[derive(Debug, Default)]
pub(crate) struct Writeback {
    bytes_in_window: usize,
}

impl Writeback {
    /// Writes all of `bytes` to `file`, and waits for the disk if the window is full. Gives way to production tasks.
    pub(crate) fn write(&mut self, file: &File, bytes: &[u8]) -> io::Result<()> {
        pace::step(|| self.write_now(file, bytes))
    }

    fn write_now(&mut self, mut file: &File, bytes: &[u8]) -> io::Result<()> {
        file.write_all(bytes)?;
        self.bytes_in_window += bytes.len();
        if self.bytes_in_window < WINDOW_BYTES {
            start_writeback(file);
            return pace::await_writeback(file, bytes.len());
        }
        self.bytes_in_window = 0;
        // Earlier files are ahead of this one in the disk's queue, so in practice this waits for them too.
        file.sync_data()
    }
}

/// Queues the file's dirty pages for the disk. This is only a hint, and the next flush reports any write error.
fn start_writeback(file: &File) {
    // SAFETY: the call takes no pointers, and `file` keeps the descriptor open.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}
