//! Copies a container's output from a pipe to log segments by splice(2): no byte passes through the waiter's memory.
//!
//! A segment holds an eighth of the stream's cap. Before a new segment is created, the oldest are deleted, so that
//! the total never exceeds the cap. If the disk is full, bytes are dropped and counted. They keep their offsets: the
//! next segment begins after the gap.

use core::ffi::CStr;
use core::mem::MaybeUninit;

use crate::system::{self, Fd};

const SEGMENTS: u64 = 8;
/// Maximum number of segments. Gaps produce short segments, so at this count the oldest is deleted regardless
/// of size.
const MAX_SEGMENTS: usize = 16;
/// At most this much is moved at once, so that one busy stream does not delay the other.
const MAX_STEP_BYTES: u64 = 4 << 20;
/// The directory of the segments in the bundle.
const LOG_DIR: &CStr = c"log";
/// The length of a segment's path with its NUL: `log/stdout.`, then 20 digits.
const PATH_BYTES: usize = 32;

/// Copies one stream from the container to the disk.
pub struct Pump {
    stream: &'static [u8; 6],
    /// The pipe's descriptor, or a negative value once all writers have closed it.
    pipe: i32,
    /// The descriptor of the bundle directory.
    bundle: i32,
    cap: u64,
    /// Offset and length of the segments on disk, oldest first. The last one is being written if `file` is open.
    segments: [(u64, u64); MAX_SEGMENTS],
    count: usize,
    file: Option<Fd>,
    /// The offset of the next byte in the stream.
    offset: u64,
    lost: u64,
    /// False once the file system has refused splice(2).
    splices: bool,
}

enum Moved {
    Bytes(u64),
    /// Bytes that were stored, and bytes that were read from the pipe but lost.
    Torn(u64, u64),
    Nothing,
    End,
    Refused,
}

impl Pump {
    /// Copy from `pipe`, which must be non-blocking, to segments of `stream` in the directory `log` of `bundle`. The
    /// directory is created with the first byte: many containers write nothing.
    #[inline(always)]
    pub fn new(stream: &'static [u8; 6], pipe: i32, bundle: i32) -> Pump {
        let segments = [(0, 0); MAX_SEGMENTS];
        Pump {
            stream,
            pipe,
            bundle,
            cap: SEGMENTS,
            segments,
            count: 0,
            file: None,
            offset: 0,
            lost: 0,
            splices: true,
        }
    }

    /// Limit the disk usage to `cap` bytes from now on.
    pub fn set_cap(&mut self, cap: u64) {
        self.cap = if cap < SEGMENTS { SEGMENTS } else { cap };
    }

    /// Copy through memory, as on file systems without splice(2).
    pub fn without_splice(&mut self) {
        self.splices = false;
    }

    /// The descriptor to poll; negative at the end of the stream.
    pub fn pipe(&self) -> i32 {
        self.pipe
    }

    /// The number of dropped bytes.
    pub fn lost(&self) -> u64 {
        self.lost
    }

    pub(crate) fn cap(&self) -> u64 {
        self.cap
    }

    /// The offset after the last byte that was stored.
    pub(crate) fn stored_end(&self) -> u64 {
        self.newest().map_or(0, |segment| segment.0 + segment.1)
    }

    /// Move up to `MAX_STEP_BYTES`. Returns false when the pipe is empty or closed.
    pub fn step(&mut self) -> bool {
        let mut left = MAX_STEP_BYTES;
        while left > 0 {
            match self.move_some(left) {
                Moved::Bytes(n) => {
                    self.offset += n;
                    left = left.saturating_sub(n);
                }
                Moved::Torn(stored, lost) => {
                    self.offset += stored + lost;
                    self.lost += lost;
                    self.close_segment();
                    left = left.saturating_sub(stored + lost);
                }
                Moved::Nothing => return false,
                Moved::End => {
                    self.pipe = -1;
                    return false;
                }
                Moved::Refused => {
                    self.close_segment();
                    match self.drop_some() {
                        Some(n) => {
                            self.offset += n;
                            self.lost += n;
                            left = left.saturating_sub(n);
                        }
                        None => return false,
                    }
                }
            }
        }
        true
    }

    fn move_some(&mut self, most: u64) -> Moved {
        if self.pipe < 0 {
            return Moved::End;
        }
        let room = self.segment_size().saturating_sub(self.newest().map_or(0, |segment| segment.1));
        if self.file.is_none() || room == 0 {
            // Only create a segment if there is new output. Check for a hang-up first, because after one, all
            // output is already in the pipe.
            let end = hung_up(self.pipe);
            if system::bytes_available(self.pipe) == 0 {
                return if end { Moved::End } else { Moved::Nothing };
            }
            if !self.begin_segment() {
                return Moved::Refused;
            }
        }
        let pipe = self.pipe;
        let size = self.segment_size();
        let (Some(file), Some(segment)) = (&self.file, newest(&mut self.segments, self.count)) else {
            return Moved::Refused;
        };
        let room = size.saturating_sub(segment.1);
        let length = if most < room { most } else { room } as usize;
        let moved = match self.splices {
            true => system::splice(pipe, file, length).map(|n| (n, 0)),
            false => copy(pipe, file, length),
        };
        match moved {
            Ok((0, 0)) => Moved::End,
            Ok((stored, lost)) => {
                segment.1 += stored as u64;
                if lost == 0 { Moved::Bytes(stored as u64) } else { Moved::Torn(stored as u64, lost as u64) }
            }
            Err(libc::EAGAIN) => Moved::Nothing,
            Err(libc::EINTR) => Moved::Bytes(0),
            Err(libc::EINVAL) if self.splices => {
                self.splices = false;
                Moved::Bytes(0)
            }
            Err(_) => Moved::Refused,
        }
    }

    fn segment_size(&self) -> u64 {
        self.cap / SEGMENTS
    }

    fn newest(&self) -> Option<(u64, u64)> {
        self.segments.get(self.count.checked_sub(1)?).copied()
    }

    fn begin_segment(&mut self) -> bool {
        self.close_segment();
        while self.count > 0 {
            let used: u64 = self.segments.iter().take(self.count).map(|segment| segment.1).sum();
            if used + self.segment_size() <= self.cap && self.count < MAX_SEGMENTS {
                break;
            }
            self.drop_oldest();
        }
        let mut path = [0; PATH_BYTES];
        let path = segment_path(&mut path, self.stream, self.offset);
        // Open without `O_APPEND`, which splice rejects. With a single writer, the file position is enough.
        let mut opened = system::open_file(self.bundle, path, true);
        if matches!(opened, Err(libc::ENOENT)) && system::make_dir(self.bundle, LOG_DIR).is_ok() {
            opened = system::open_file(self.bundle, path, true);
        }
        match opened {
            Ok(file) => {
                self.count += 1;
                if let Some(segment) = newest(&mut self.segments, self.count) {
                    *segment = (self.offset, 0);
                }
                self.file = Some(file);
                true
            }
            Err(_) => false,
        }
    }

    fn drop_oldest(&mut self) {
        let mut path = [0; PATH_BYTES];
        if let Some((offset, _)) = self.segments.first() {
            system::unlink(self.bundle, segment_path(&mut path, self.stream, *offset));
        }
        for index in 1..self.count {
            if let (Some(&next), Some(at)) = (self.segments.get(index), index.checked_sub(1))
                && let Some(segment) = self.segments.get_mut(at)
            {
                *segment = next;
            }
        }
        self.count -= 1;
    }

    /// Close the segment, so that the next byte begins a new one. An empty segment is deleted: the next one would
    /// have the same name.
    pub fn close_segment(&mut self) {
        self.file = None;
        if let Some((offset, 0)) = self.newest() {
            let mut path = [0; PATH_BYTES];
            system::unlink(self.bundle, segment_path(&mut path, self.stream, offset));
            self.count -= 1;
        }
    }

    /// Read bytes from the pipe and drop them.
    fn drop_some(&mut self) -> Option<u64> {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        match system::read(self.pipe, &mut buffer) {
            Ok([]) => {
                self.pipe = -1;
                None
            }
            Ok(bytes) => Some(bytes.len() as u64),
            Err(libc::EINTR) => Some(0),
            Err(_) => None,
        }
    }
}

fn newest(segments: &mut [(u64, u64); MAX_SEGMENTS], count: usize) -> Option<&mut (u64, u64)> {
    segments.get_mut(count.checked_sub(1)?)
}

/// The path `log/STREAM.OFFSET`, with 20 digits.
fn segment_path<'a>(path: &'a mut [u8; PATH_BYTES], stream: &[u8; 6], offset: u64) -> &'a CStr {
    let mut left = offset;
    for (index, byte) in path.iter_mut().enumerate().rev() {
        *byte = match index {
            31 => 0,
            11..=30 => {
                let digit = b'0' + (left % 10) as u8;
                left /= 10;
                digit
            }
            10 => b'.',
            4..=9 => stream.get(index - 4).copied().unwrap_or(b'-'),
            3 => b'/',
            _ => LOG_DIR.to_bytes().get(index).copied().unwrap_or(b'-'),
        };
    }
    // SAFETY: the path's only NUL is its last byte.
    unsafe { CStr::from_bytes_with_nul_unchecked(path) }
}

fn hung_up(pipe: i32) -> bool {
    let mut fds = [system::readable(pipe)];
    system::poll(&mut fds, Some(0)).is_ok() && fds.iter().any(|fd| fd.revents & libc::POLLHUP != 0)
}

/// Copies through a buffer, for file systems without splice(2). Returns how many bytes were stored, and how
/// many were read but lost.
#[inline(never)]
fn copy(pipe: i32, file: &Fd, length: usize) -> Result<(usize, usize), i32> {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let buffer = buffer.get_mut(..if length < 4096 { length } else { 4096 }).unwrap_or_default();
    let bytes = system::read(pipe, buffer)?;
    let mut left = bytes;
    while !left.is_empty() {
        match system::write(file.0, left) {
            Ok(more) if more > 0 => left = left.get(more..).unwrap_or_default(),
            _ => break,
        }
    }
    Ok((bytes.len() - left.len(), left.len()))
}
