//! Reads the metadata embedded in a covey binary. The binary is not executed, because it may be built for
//! another architecture.

use std::{
    fs::File,
    hint::black_box,
    io::{self, Read as _},
    path::Path,
};

use api::upgrades::MAX_BINARY_BYTES;
use ledger::{Binary, level::LEVEL};
use model::version::{MAJOR, is_earlier_major};
use ring::digest::{Context, SHA256};

const STAMP_PREFIX: &str = "covey build stamp: ";
const STAMP_BYTES: usize = 64;
const CHUNK_BYTES: u64 = 1 << 20;

/// The build stamp: the prefix, the version, a space, the ledger level as four digits, and zero padding.
/// Other versions read it, so the format must not change.
static STAMP: [u8; STAMP_BYTES] = {
    let prefix = STAMP_PREFIX.as_bytes();
    let version = env!("CARGO_PKG_VERSION").as_bytes();
    let mut stamp = [0; STAMP_BYTES];
    let mut at = 0;
    while at < prefix.len() + version.len() {
        stamp[at] = if at < prefix.len() { prefix[at] } else { version[at - prefix.len()] };
        at += 1;
    }
    stamp[at] = b' ';
    let mut unit = 1000;
    while unit > 0 {
        at += 1;
        stamp[at] = b'0' + (LEVEL / unit % 10) as u8;
        unit /= 10;
    }
    stamp
};

/// The version of the running binary, from its stamp. This use also keeps the stamp in the file.
pub fn version() -> &'static str {
    parse_stamp(black_box(&STAMP)).map_or(env!("CARGO_PKG_VERSION"), |(version, _)| version)
}

/// The newest ledger level that the running binary knows, from its stamp. Tests of upgrades change the stamp in a copy of the binary.
pub fn level() -> u32 {
    parse_stamp(black_box(&STAMP)).map_or(LEVEL, |(_, level)| level)
}

/// The reason why a file cannot be used to upgrade a cell.
#[derive(Debug, thiserror::Error)]
pub enum BinaryError {
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
    #[error(
        "is not a Linux program. Name the binary itself; `dpkg-deb -x covey.deb DIR` takes it out of a package"
    )]
    NotElf,
    #[error("is built for an unsupported architecture (ELF machine {0})")]
    Processor(u16),
    #[error("is not a binary of covey")]
    NoStamp,
    #[error("is covey {0}, which cannot read the data of covey {MAJOR}.x. Name a binary of covey {MAJOR}.x")]
    EarlierMajor(String),
    #[error("is larger than {} MiB", MAX_BINARY_BYTES >> 20)]
    TooLarge,
}

/// The metadata of a covey binary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inspected {
    pub version: String,
    /// The newest ledger level that the binary supports.
    pub level: u32,
    pub binary: Binary,
}

/// Reads a whole binary to find its metadata and digest. This call blocks.
///
/// # Errors
/// Fails if the file is not a usable covey binary. The error's text is meant to follow the file's name in a
/// sentence.
pub fn inspect(path: &Path) -> Result<Inspected, BinaryError> {
    let mut file = File::open(path)?;
    let mut window = Vec::new();
    let mut bytes = (&mut file).take(20).read_to_end(&mut window)? as u64;
    let arch = match window[..] {
        [0x7f, b'E', b'L', b'F', .., low, high] if bytes == 20 => match u16::from_le_bytes([low, high]) {
            62 => "amd64",
            183 => "arm64",
            other => return Err(BinaryError::Processor(other)),
        },
        _ => return Err(BinaryError::NotElf),
    };
    let mut hash = Context::new(&SHA256);
    let mut stamp: Option<(String, u32)> = None;
    hash.update(&window);
    while bytes <= MAX_BINARY_BYTES {
        // A stamp may straddle two chunks.
        window.drain(..window.len().saturating_sub(STAMP_BYTES));
        let read = (&mut file).take(CHUNK_BYTES).read_to_end(&mut window)?;
        if read == 0 {
            let (version, level) = stamp.ok_or(BinaryError::NoStamp)?;
            if is_earlier_major(&version) {
                return Err(BinaryError::EarlierMajor(version));
            }
            let digest = format!("sha256:{}", api::hex(hash.finish().as_ref()));
            return Ok(Inspected { version, level, binary: Binary { arch: arch.into(), digest, bytes } });
        }
        bytes += read as u64;
        hash.update(&window[window.len() - read..]);
        stamp = stamp.or_else(|| find_stamp(&window).map(|(version, level)| (version.to_owned(), level)));
    }
    Err(BinaryError::TooLarge)
}

/// Finds the first valid stamp. Every binary also contains the bare prefix, which must be skipped.
fn find_stamp(mut bytes: &[u8]) -> Option<(&str, u32)> {
    loop {
        let prefix = STAMP_PREFIX.as_bytes();
        // SAFETY: `memmem` only reads the two slices, within the given lengths.
        let found =
            unsafe { libc::memmem(bytes.as_ptr().cast(), bytes.len(), prefix.as_ptr().cast(), prefix.len()) };
        bytes = bytes.get(found.addr().checked_sub(bytes.as_ptr().addr())?..)?;
        if let Some(stamp) = parse_stamp(bytes) {
            return Some(stamp);
        }
        bytes = bytes.get(1..)?;
    }
}

fn parse_stamp(bytes: &[u8]) -> Option<(&str, u32)> {
    let text = bytes.get(STAMP_PREFIX.len()..STAMP_BYTES)?.split(|byte| *byte == 0).next()?;
    let (version, level) = str::from_utf8(text).ok()?.split_once(' ')?;
    let is_version = version.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-+".contains(&byte));
    Some((version, level.parse().ok()?)).filter(|_| is_version && level.len() == 4)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_stamp_is_found_wherever_it_lies_and_other_files_are_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let inspected = |machine: u8, offset: usize, stamp: &[u8]| {
            let mut bytes = [&b"\x7fELF"[..], &[0; 14], &[machine, 0], STAMP_PREFIX.as_bytes()].concat();
            bytes.resize(offset, 1);
            bytes.extend(stamp);
            std::fs::write(file.path(), &bytes).unwrap();
            inspect(file.path()).map(|found| (found, oci_image::digest::Digest::of(&bytes).to_string()))
        };
        for offset in [100, CHUNK_BYTES as usize, CHUNK_BYTES as usize + 19, 2 * CHUNK_BYTES as usize + 20] {
            let (found, digest) = inspected(183, offset, &STAMP).unwrap();
            assert_eq!((&*found.version, found.level), (env!("CARGO_PKG_VERSION"), LEVEL));
            assert_eq!((&*found.binary.arch, found.binary.digest), ("arm64", digest));
        }
        assert!(matches!(inspected(62, 100, b""), Err(BinaryError::NoStamp)));
        let of_1_x = format!("{STAMP_PREFIX}1.0.0 0009{}", "\0".repeat(STAMP_BYTES));
        assert!(matches!(inspected(62, 100, of_1_x.as_bytes()), Err(BinaryError::EarlierMajor(_))));
        assert!(matches!(inspected(243, 100, &STAMP), Err(BinaryError::Processor(243))));
        assert!(matches!(inspect(Path::new("/dev/zero")), Err(BinaryError::NotElf)));
    }
}
