//! Reads a layer's blob: hashes it, decompresses it, hashes the result, and enforces the size limit.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

use flate2::bufread::MultiGzDecoder;

use super::{ExpectedLayer, Limits};
use crate::cancellation::Cancellation;
use crate::digest::Hasher;
use crate::disk;

const BUFFER_BYTES: usize = 1 << 17;
/// Free disk space is checked each time this many bytes have been read.
const ROOM_CHECK_BYTES: u64 = 1 << 18;
/// Magic numbers of gzip and zstd.
const GZIP: [u8; 2] = [0x1f, 0x8b];
const ZSTD: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Whether [`Decompressed`] would decompress a file that begins with these bytes.
pub(crate) fn is_compressed(start: &[u8]) -> bool {
    start.starts_with(&GZIP) || is_zstd(start)
}

/// Detects zstd data, which may also begin with a skippable frame (RFC 8878, 3.1.2), as `pzstd` output does.
fn is_zstd(start: &[u8]) -> bool {
    start.starts_with(&ZSTD) || matches!(start, [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..])
}

/// The archive in a blob: plain, gzip or zstd. The format is detected by the first bytes, since media types are often
/// wrong.
pub(crate) struct Decompressed<'a> {
    decoder: Decoder<'a>,
    hasher: Hasher,
    limit: u64,
    left: u64,
    cancellation: Cancellation,
    /// Where the archive is unpacked.
    target: Option<&'a Path>,
}

type Blob<'a> = BufReader<Hashed<'a>>;

enum Decoder<'a> {
    Plain(Blob<'a>),
    Gzip(Box<MultiGzDecoder<Blob<'a>>>),
    Zstd(zstd::Decoder<'static, Blob<'a>>),
}

impl<'a> Decompressed<'a> {
    pub(crate) fn new(blob: File, limits: &Limits, progress: &'a mut dyn FnMut(u64)) -> io::Result<Self> {
        let hashed = Hashed { file: blob, hasher: Hasher::default(), progress };
        let mut blob = BufReader::with_capacity(BUFFER_BYTES, hashed);
        let decoder = match blob.fill_buf()? {
            start if start.starts_with(&GZIP) => Decoder::Gzip(Box::new(MultiGzDecoder::new(blob))),
            start if is_zstd(start) => Decoder::Zstd(zstd::Decoder::with_buffer(blob)?),
            _ => Decoder::Plain(blob),
        };
        Ok(Self {
            decoder,
            hasher: Hasher::default(),
            limit: limits.bytes,
            left: limits.bytes,
            cancellation: limits.cancellation.clone(),
            target: None,
        })
    }

    /// Makes reads also fail with `OverLimit` once the file system of `target` has no more room for images.
    /// The size limit alone cannot protect the reserve, because there are concurrent writers and small files
    /// take more space than their size.
    pub(super) fn unpacked_to(self, target: &'a Path) -> Self {
        Self { target: Some(target), ..self }
    }

    /// Read the rest. Returns the actual digests and size of the layer, and the size of the decompressed archive.
    pub(super) fn finish(mut self) -> io::Result<(ExpectedLayer, u64)> {
        let mut buffer = vec![0; BUFFER_BYTES];
        while self.read(&mut buffer)? > 0 {}
        let bytes = self.limit - self.left;
        let (mut blob, decompressed) = match self.decoder {
            Decoder::Plain(blob) => (blob, None),
            Decoder::Gzip(decoder) => (decoder.into_inner(), Some(self.hasher)),
            Decoder::Zstd(decoder) => (decoder.finish(), Some(self.hasher)),
        };
        while blob.read(&mut buffer)? > 0 {}
        let (blob, size) = blob.into_inner().hasher.finish();
        let diff_id = decompressed.map_or(blob, |hasher| hasher.finish().0);
        Ok((ExpectedLayer { blob, size, diff_id }, bytes))
    }
}

impl Read for Decompressed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.cancellation.check().map_err(io::Error::other)?;
        let n = match &mut self.decoder {
            Decoder::Plain(blob) => blob.read(buffer)?,
            Decoder::Gzip(decoder) => decoder.read(buffer)?,
            Decoder::Zstd(decoder) => decoder.read(buffer)?,
        };
        let is_due = n as u64 > self.left % ROOM_CHECK_BYTES;
        if is_due && self.target.and_then(disk::room) == Some(0) {
            return Err(io::Error::other(OverLimit));
        }
        self.left = self.left.checked_sub(n as u64).ok_or_else(|| io::Error::other(OverLimit))?;
        // A plain archive is the blob itself, which is hashed already.
        if !matches!(self.decoder, Decoder::Plain(_)) {
            self.hasher.write_all(&buffer[..n])?;
        }
        Ok(n)
    }
}

/// Hashes a blob while it is read.
struct Hashed<'a> {
    file: File,
    hasher: Hasher,
    progress: &'a mut dyn FnMut(u64),
}

impl Read for Hashed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.file.read(buffer)?;
        self.hasher.write_all(&buffer[..n])?;
        (self.progress)(n as u64);
        Ok(n)
    }
}

/// The error of a read beyond the limit.
#[derive(Debug, thiserror::Error)]
#[error("more bytes than the limit allows")]
pub(super) struct OverLimit;
