//! Reads tar archives entry by entry, in the formats that container tools use: ustar, PAX and GNU long names.
//!
//! Only the header accessors of the `tar` crate are used. Its reader trusts the lengths of long names and PAX
//! records, which is unsafe for untrusted archives. The format is defined by POSIX.1-2017 (pax) and the GNU
//! tar manual. Where they are ambiguous, this reader follows Go's archive/tar, which writes most layers.

use std::io::{self, Read};

use tar::{EntryType, Header};

use super::Limits;
use super::fault::{Fault, shown};

const BLOCK: usize = 512;
/// Maximum size of the PAX records of one entry, without extended attributes and the two paths.
const MAX_PAX_BYTES: usize = 16 << 10;

/// The decoded header of an entry.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) path: Vec<u8>,
    pub(crate) kind: Kind,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The modification time, in seconds and nanoseconds since the Unix epoch.
    pub(crate) mtime: (i64, u32),
    pub(crate) xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

#[derive(Debug)]
pub(crate) enum Kind {
    /// A regular file; its content follows in the archive.
    File,
    Directory,
    Symlink(Vec<u8>),
    HardLink(Vec<u8>),
    Fifo,
    Device,
    /// The character device 0:0, with which overlayfs marks a deleted file.
    Whiteout,
}

/// Values of extension headers, for the entry that follows them.
#[derive(Default)]
struct Extensions {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u64>,
    gid: Option<u64>,
    mtime: Option<(i64, u32)>,
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// The total size of the extended attributes across all headers.
    xattr_bytes: usize,
}

pub(crate) struct Archive<'l, R> {
    pub(crate) reader: R,
    /// Skips up to the given number of bytes, and returns how many were skipped.
    skip: fn(&mut R, u64) -> io::Result<u64>,
    limits: &'l Limits,
    /// The number of entries so far.
    pub(super) entries: u64,
    /// Unread bytes of the current entry's content, and of the zeros that fill its last block.
    pub(crate) content: u64,
    padding: u64,
}

/// An error, and the entry that it concerns.
type Found = (Fault, Option<String>);

impl<'l, R: Read> Archive<'l, R> {
    pub(crate) fn new(reader: R, limits: &'l Limits) -> Self {
        let skip = |reader: &mut R, bytes| io::copy(&mut reader.take(bytes), &mut io::sink());
        Self::seeking(reader, limits, skip)
    }

    /// Like `new`, but for a reader that can skip data without reading it.
    pub(crate) fn seeking(reader: R, limits: &'l Limits, skip: fn(&mut R, u64) -> io::Result<u64>) -> Self {
        Self { reader, skip, limits, entries: 0, content: 0, padding: 0 }
    }

    /// The next entry. Skips the unread content of the previous one.
    pub(crate) fn next_entry(&mut self) -> Result<Option<Entry>, Found> {
        let mut extensions = Extensions::default();
        loop {
            let name = |extensions: &Extensions| extensions.path.as_deref().map(shown);
            self.skip_content().map_err(|fault| (fault, name(&extensions)))?;
            let block = self.read_header().map_err(|fault| (fault, name(&extensions)))?;
            let Some(block) = block else { return Ok(None) };
            let header = Header::from_byte_slice(&block);
            let path = extensions.path.clone().unwrap_or_else(|| header.path_bytes().into_owned());
            let entry = self
                .read_entry(header, &path, &mut extensions)
                .map_err(|fault| (fault, Some(shown(&path))))?;
            if entry.is_some() {
                return Ok(entry);
            }
        }
    }

    /// Decode one header. `None` if it was an extension, which is now in `extensions`.
    fn read_entry(
        &mut self,
        header: &Header,
        path: &[u8],
        extensions: &mut Extensions,
    ) -> Result<Option<Entry>, Fault> {
        // Extension headers count too, so that an endless chain of them is refused.
        self.entries += 1;
        if self.entries > self.limits.entries {
            return Err(Fault::TooMany { limit: self.limits.entries });
        }
        let size = field(header.entry_size(), &header.as_old().size, "the size is not a number")?;
        match header.entry_type() {
            EntryType::GNULongName => extensions.path = Some(self.long_name(size)?),
            EntryType::GNULongLink => extensions.link = Some(self.long_name(size)?),
            EntryType::XHeader => self.pax(size, extensions)?,
            // A global header sets defaults for all following entries. Tools use it for a commit id, which we
            // do not need.
            EntryType::XGlobalHeader => self.set_content(size),
            _ => return self.decode(header, size, path, std::mem::take(extensions)).map(Some),
        }
        Ok(None)
    }

    fn decode(&mut self, header: &Header, size: u64, path: &[u8], ext: Extensions) -> Result<Entry, Fault> {
        let link = || {
            ext.link.clone().or_else(|| header.link_name_bytes().map(|l| l.into_owned())).unwrap_or_default()
        };
        let kind = match header.entry_type() {
            // Before ustar, a directory was a file with a trailing slash.
            EntryType::Regular | EntryType::Continuous if path.ends_with(b"/") => Kind::Directory,
            EntryType::Regular | EntryType::Continuous => Kind::File,
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink(link()),
            EntryType::Link => Kind::HardLink(link()),
            EntryType::Fifo => Kind::Fifo,
            EntryType::Char if has_device_number_zero(header) => Kind::Whiteout,
            EntryType::Char | EntryType::Block => Kind::Device,
            EntryType::GNUSparse => return Err(Fault::Sparse),
            other => return Err(Fault::EntryType(char::from(other.as_byte()))),
        };
        // As in Go: only files have content, whatever the size field says.
        if matches!(kind, Kind::File) {
            self.set_content(ext.size.unwrap_or(size));
        }
        // chown(2) treats the highest id as "unchanged".
        let id = |id: u64| u32::try_from(id).ok().filter(|id| *id != u32::MAX).ok_or(Fault::Owner(id));
        let raw = header.as_old();
        let uid = ext.uid.map_or_else(|| field(header.uid(), &raw.uid, "the owner is not a number"), Ok)?;
        let gid = ext.gid.map_or_else(|| field(header.gid(), &raw.gid, "the owner is not a number"), Ok)?;
        let mode = field(header.mode().map(u64::from), &raw.mode, "the mode is not a number")?;
        let mtime = ext.mtime.or_else(|| Some((i64::try_from(header.mtime().ok()?).ok()?, 0)));
        Ok(Entry {
            kind,
            mode: (mode & 0o7777) as u32,
            uid: id(uid)?,
            gid: id(gid)?,
            mtime: mtime.unwrap_or_default(),
            xattrs: ext.xattrs,
            path: path.to_vec(),
        })
    }

    fn set_content(&mut self, size: u64) {
        self.content = size;
        self.padding = (BLOCK as u64 - size % BLOCK as u64) % BLOCK as u64;
    }

    fn skip_content(&mut self) -> Result<(), Fault> {
        // A bogus size is harmless, because either the archive ends first or the size limit is reached.
        let left = self.content.checked_add(self.padding).ok_or(Fault::Malformed("the size is too large"))?;
        self.content = 0;
        self.padding = 0;
        let skipped = (self.skip)(&mut self.reader, left).map_err(|error| Fault::read(error, self.limits))?;
        if skipped < left { Err(Fault::Truncated) } else { Ok(()) }
    }

    /// The next header. `None` at the end of the archive: blocks of zeros or, as in Go, the end of the file.
    fn read_header(&mut self) -> Result<Option<[u8; BLOCK]>, Fault> {
        let Some(block) = self.read_block()? else { return Ok(None) };
        if is_blank(&block) {
            return match self.read_block()? {
                Some(next) if !is_blank(&next) => {
                    Err(Fault::Malformed("unexpected data after the end of the archive"))
                }
                _ => Ok(None),
            };
        }
        let header = Header::from_byte_slice(&block);
        let sum = |byte: fn(u8) -> i64| -> i64 {
            let outside = block[..148].iter().chain(&block[156..]).map(|b| byte(*b)).sum::<i64>();
            outside + 8 * i64::from(b' ')
        };
        let stored = header.cksum().map_err(|_| Fault::Malformed("a header's checksum is not a number"))?;
        // Some old tools summed signed bytes.
        if i64::from(stored) != sum(i64::from) && i64::from(stored) != sum(|b| i64::from(b as i8)) {
            return Err(Fault::Malformed("a header's checksum is wrong"));
        }
        Ok(Some(block))
    }

    fn read_block(&mut self) -> Result<Option<[u8; BLOCK]>, Fault> {
        let mut block = [0; BLOCK];
        let mut filled = 0;
        while filled < BLOCK {
            match self.read(&mut block[filled..])? {
                0 if filled == 0 => return Ok(None),
                0 => return Err(Fault::Truncated),
                n => filled += n,
            }
        }
        Ok(Some(block))
    }

    fn long_name(&mut self, size: u64) -> Result<Vec<u8>, Fault> {
        // Allow one extra byte for the terminating NUL.
        if size > self.limits.path as u64 + 1 {
            return Err(Fault::LongPath { limit: self.limits.path });
        }
        let mut name = self.read_small(size)?;
        let end = name.iter().position(|byte| *byte == 0).unwrap_or(name.len());
        name.truncate(end);
        Ok(name)
    }

    fn read_small(&mut self, size: u64) -> Result<Vec<u8>, Fault> {
        self.set_content(size);
        let mut bytes = vec![0; usize::try_from(size).unwrap_or(0)];
        let mut filled = 0;
        while filled < bytes.len() {
            filled += self.read_content(&mut bytes[filled..])?;
        }
        Ok(bytes)
    }

    fn pax(&mut self, size: u64, extensions: &mut Extensions) -> Result<(), Fault> {
        let limit = self.limits.xattrs + 2 * self.limits.path + MAX_PAX_BYTES;
        if size > limit as u64 {
            return Err(Fault::LargeXattrs { limit: self.limits.xattrs });
        }
        let records = self.read_small(size)?;
        let mut rest = records.as_slice();
        while !rest.is_empty() {
            let (key, value, after) =
                pax_record(rest).ok_or(Fault::Malformed("a PAX record is malformed"))?;
            rest = after;
            match key {
                b"path" => extensions.path = Some(value.to_vec()),
                b"linkpath" => extensions.link = Some(value.to_vec()),
                b"size" => extensions.size = Some(number(value)?),
                b"uid" => extensions.uid = Some(number(value)?),
                b"gid" => extensions.gid = Some(number(value)?),
                b"mtime" => {
                    extensions.mtime =
                        Some(time(value).ok_or(Fault::Malformed("a PAX mtime is not a number"))?)
                }
                _ if key.starts_with(b"GNU.sparse.") => return Err(Fault::Sparse),
                _ => {
                    if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                        // Empty attributes take up memory too.
                        extensions.xattr_bytes += (name.len() + value.len()).max(1);
                        extensions.xattrs.push((name.to_vec(), value.to_vec()));
                    }
                }
            }
        }
        match extensions.xattr_bytes > self.limits.xattrs {
            true => Err(Fault::LargeXattrs { limit: self.limits.xattrs }),
            false => Ok(()),
        }
    }

    fn read(&mut self, buffer: &mut [u8]) -> Result<usize, Fault> {
        loop {
            match self.reader.read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => return read.map_err(|error| Fault::read(error, self.limits)),
            }
        }
    }

    /// Read from the current entry's content; 0 at its end.
    pub(crate) fn read_content(&mut self, buffer: &mut [u8]) -> Result<usize, Fault> {
        let wanted = usize::try_from(self.content).unwrap_or(usize::MAX).min(buffer.len());
        if wanted == 0 {
            return Ok(0);
        }
        let n = self.read(&mut buffer[..wanted])?;
        self.content -= n as u64;
        if n == 0 { Err(Fault::Truncated) } else { Ok(n) }
    }
}

/// Reads a numeric header field. As in Go, an empty field means 0.
fn field(value: io::Result<u64>, raw: &[u8], fault: &'static str) -> Result<u64, Fault> {
    match value {
        Err(_) if is_blank(raw) => Ok(0),
        value => value.map_err(|_| Fault::Malformed(fault)),
    }
}

fn has_device_number_zero(header: &Header) -> bool {
    let numbers = [header.device_major(), header.device_minor()];
    numbers.into_iter().all(|number| number.ok().flatten().unwrap_or_default() == 0)
}

fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Parse one record `LEN KEY=VALUE\n`, in which LEN is the length of the whole record. Values may contain any byte.
fn pax_record(records: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let space = records.iter().take(20).position(|byte| *byte == b' ')?;
    let len: usize = std::str::from_utf8(&records[..space]).ok()?.parse().ok()?;
    let record = records.get(space + 1..len)?.strip_suffix(b"\n")?;
    let equals = record.iter().position(|byte| *byte == b'=')?;
    Some((&record[..equals], &record[equals + 1..], &records[len..]))
}

fn number(text: &[u8]) -> Result<u64, Fault> {
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or(Fault::Malformed("a PAX size or owner is not a number"))
}

/// Parse `-12.345` into seconds, rounded down, and nanoseconds.
fn time(text: &[u8]) -> Option<(i64, u32)> {
    let text = std::str::from_utf8(text).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = whole.parse().ok()?;
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let nanos: u32 = format!("{fraction:0<9}").get(..9)?.parse().ok()?;
    match whole.starts_with('-') && nanos > 0 {
        true => Some((seconds.checked_sub(1)?, 1_000_000_000 - nanos)),
        false => Some((seconds, nanos)),
    }
}
