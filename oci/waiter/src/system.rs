//! System calls. Errors are `errno` values.

use core::ffi::{CStr, c_char, c_long};
use core::mem::MaybeUninit;
use core::ptr::null;

type Result<T> = core::result::Result<T, i32>;

/// An owned descriptor; closed when it is dropped.
pub(crate) struct Fd(pub(crate) i32);

impl Drop for Fd {
    fn drop(&mut self) {
        // Linux releases the descriptor even if `close` reports an error.
        let _ = call(libc::SYS_close, [self.0 as usize, 0, 0, 0, 0, 0]);
    }
}

fn call(number: c_long, args: [usize; 6]) -> Result<usize> {
    // SAFETY: the callers below pass the arguments that the call needs.
    let result = unsafe { crate::processor::system_call(number, args) };
    if result < 0 { Err(-result as i32) } else { Ok(result as usize) }
}

pub(crate) fn exit(code: u8) -> ! {
    loop {
        // `exit_group` never returns.
        let _ = call(libc::SYS_exit_group, [code as usize, 0, 0, 0, 0, 0]);
    }
}

fn at(dir: i32, path: *const c_char, flags: i32, mode: u32) -> Result<Fd> {
    let flags = (flags | libc::O_CLOEXEC) as usize;
    call(libc::SYS_openat, [dir as usize, path as usize, flags, mode as usize, 0, 0]).map(|fd| Fd(fd as i32))
}

/// Open a directory as a base for relative paths. `path` is relative to `dir` unless it is absolute.
pub(crate) fn open_dir(dir: i32, path: &CStr) -> Result<Fd> {
    at(dir, path.as_ptr(), libc::O_PATH | libc::O_DIRECTORY, 0)
}

/// Open a file for writing from its beginning; create it if it is missing.
pub(crate) fn open_file(dir: i32, name: &CStr, truncate: bool) -> Result<Fd> {
    let truncate = if truncate { libc::O_TRUNC } else { 0 };
    at(dir, name.as_ptr(), libc::O_WRONLY | libc::O_CREAT | truncate, 0o600)
}

pub(crate) fn open_to_read(dir: i32, name: &CStr) -> Result<Fd> {
    at(dir, name.as_ptr(), libc::O_RDONLY | libc::O_NOATIME, 0)
}

/// Create a directory with access for its owner only.
pub(crate) fn make_dir(dir: i32, name: &CStr) -> Result<()> {
    call(libc::SYS_mkdirat, [dir as usize, name.as_ptr() as usize, 0o700, 0, 0, 0]).map(drop)
}

pub(crate) fn unlink(dir: i32, name: &CStr) {
    // At worst, an old log segment stays until the run's log is deleted.
    let _ = call(libc::SYS_unlinkat, [dir as usize, name.as_ptr() as usize, 0, 0, 0, 0]);
}

pub(crate) fn rename(dir: &Fd, from: &CStr, to: &CStr) -> Result<()> {
    let dir = dir.0 as usize;
    let from = from.as_ptr() as usize;
    let to = to.as_ptr() as usize;
    call(libc::SYS_renameat2, [dir, from, dir, to, 0, 0]).map(drop)
}

pub(crate) fn truncate(file: &Fd, length: usize) -> Result<()> {
    call(libc::SYS_ftruncate, [file.0 as usize, length, 0, 0, 0, 0]).map(drop)
}

/// Returns the part of `buffer` that was read.
pub(crate) fn read(fd: i32, buffer: &mut [MaybeUninit<u8>]) -> Result<&[u8]> {
    let start = buffer.as_mut_ptr();
    let length = buffer.len();
    let n = call(libc::SYS_read, [fd as usize, start as usize, length, 0, 0, 0])?;
    // SAFETY: the kernel has written the first n bytes.
    Ok(unsafe { core::slice::from_raw_parts(start.cast(), n) })
}

/// Like [`read`], but starts at the beginning of the file.
pub(crate) fn read_start<'a>(file: &Fd, buffer: &'a mut [MaybeUninit<u8>]) -> Result<&'a [u8]> {
    call(libc::SYS_lseek, [file.0 as usize, 0, libc::SEEK_SET as usize, 0, 0, 0])?;
    read(file.0, buffer)
}

pub(crate) fn write(fd: i32, bytes: &[u8]) -> Result<usize> {
    call(libc::SYS_write, [fd as usize, bytes.as_ptr() as usize, bytes.len(), 0, 0, 0])
}

/// Writes numbers in the machine's byte order at `offset` in a file.
pub(crate) fn write_words_at(file: &Fd, words: &[u64], offset: u64) -> Result<usize> {
    call(
        libc::SYS_pwrite64,
        [file.0 as usize, words.as_ptr() as usize, size_of_val(words), offset as usize, 0, 0],
    )
}

/// Move bytes from a pipe to a file at its present position.
pub(crate) fn splice(pipe: i32, file: &Fd, length: usize) -> Result<usize> {
    let flags = (libc::SPLICE_F_NONBLOCK | libc::SPLICE_F_MOVE) as usize;
    call(libc::SYS_splice, [pipe as usize, 0, file.0 as usize, 0, length, flags])
}

/// The number of bytes in a pipe.
pub(crate) fn bytes_available(pipe: i32) -> i32 {
    let mut waiting = 0i32;
    let _ =
        call(libc::SYS_ioctl, [pipe as usize, libc::FIONREAD as usize, &raw mut waiting as usize, 0, 0, 0]);
    waiting
}

/// Polls `fds`, ignoring negative descriptors. A timeout of `None` waits indefinitely.
pub(crate) fn poll(fds: &mut [libc::pollfd], timeout_ms: Option<u32>) -> Result<usize> {
    let timeout = timeout_ms
        .map(|ms| libc::timespec { tv_sec: i64::from(ms / 1000), tv_nsec: i64::from(ms % 1000) * 1_000_000 });
    let timeout: *const libc::timespec = timeout.as_ref().map_or(null(), |t| t);
    call(libc::SYS_ppoll, [fds.as_mut_ptr() as usize, fds.len(), timeout as usize, 0, 0, 0])
}

pub(crate) fn readable(fd: i32) -> libc::pollfd {
    libc::pollfd { fd, events: libc::POLLIN, revents: 0 }
}

/// A signalfd for SIGCHLD: readable when a child has ended. Earlier exits are not reported; call [`reap`] for them.
pub(crate) fn child_exit_signals() -> Option<Fd> {
    // In the kernel's signal set, bit n - 1 is signal n.
    let set = 1u64 << (libc::SIGCHLD - 1);
    let at = &raw const set as usize;
    let size = size_of::<u64>();
    call(libc::SYS_rt_sigprocmask, [libc::SIG_BLOCK as usize, at, 0, size, 0, 0]).ok()?;
    let flags = (libc::SFD_NONBLOCK | libc::SFD_CLOEXEC) as usize;
    let fd = call(libc::SYS_signalfd4, [-1isize as usize, at, size, flags, 0, 0]).ok()?;
    Some(Fd(fd as i32))
}

/// Reset the descriptor of [`child_exit_signals`] after it was readable.
pub(crate) fn drain(ends: &Fd) {
    let mut buffer = [MaybeUninit::<u8>::uninit(); size_of::<libc::signalfd_siginfo>()];
    // The read fails with `EAGAIN` if no signal is pending, which is fine.
    let _ = read(ends.0, &mut buffer);
}

pub(crate) fn kill(pid: i32, signal: i32) {
    // The process may have exited already.
    let _ = call(libc::SYS_kill, [pid as usize, signal as usize, 0, 0, 0, 0]);
}

/// Reap one child that has ended, and return its pid and status; `None` if there is none.
pub(crate) fn reap() -> Result<Option<(i32, i32)>> {
    let mut status = 0i32;
    let any = -1isize as usize;
    let flags = (libc::__WALL | libc::WNOHANG) as usize;
    let pid = call(libc::SYS_wait4, [any, &raw mut status as usize, flags, 0, 0, 0])?;
    Ok((pid != 0).then_some((pid as i32, status)))
}

/// Milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    clock_ms(libc::CLOCK_REALTIME)
}

/// Returns the milliseconds since boot, including time spent suspended.
pub(crate) fn boot_ms() -> u64 {
    clock_ms(libc::CLOCK_BOOTTIME)
}

/// A timerfd on the clock of [`boot_ms`].
pub(crate) fn boot_timer() -> Result<Fd> {
    let clock = libc::CLOCK_BOOTTIME as usize;
    let flags = libc::TFD_CLOEXEC as usize;
    call(libc::SYS_timerfd_create, [clock, flags, 0, 0, 0, 0]).map(|fd| Fd(fd as i32))
}

/// Arms the timer so that it becomes readable at `at_ms`, and no earlier.
pub(crate) fn set_timer(timer: &Fd, at_ms: u64) -> Result<()> {
    let it_value =
        libc::timespec { tv_sec: (at_ms / 1000) as i64, tv_nsec: (at_ms % 1000) as i64 * 1_000_000 };
    let once = libc::itimerspec { it_interval: libc::timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
    let flags = libc::TFD_TIMER_ABSTIME as usize;
    call(libc::SYS_timerfd_settime, [timer.0 as usize, flags, &raw const once as usize, 0, 0, 0]).map(drop)
}

fn clock_ms(clock: libc::clockid_t) -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // This cannot fail with a valid clock and pointer.
    let _ = call(libc::SYS_clock_gettime, [clock as usize, &raw mut now as usize, 0, 0, 0, 0]);
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}

pub(crate) fn sleep_ms(ms: u32) {
    // An interrupted sleep only makes the caller retry sooner.
    let _ = poll(&mut [], Some(ms));
}

/// Set the process name, which `ps` shows.
pub(crate) fn set_name(name: &CStr) {
    // The name is only cosmetic.
    let _ = call(libc::SYS_prctl, [libc::PR_SET_NAME as usize, name.as_ptr() as usize, 0, 0, 0, 0]);
}
