//! Reads the metadata embedded in a covey binary. The binary is not executed, because it may be built for
//! another architecture.

use std::{
    fs::File,
    io::{self, BufRead as _, Read as _},
    path::Path,
};

use api::upgrades::MAX_BINARY_BYTES;
use ledger::Binary;
use model::version::{MAJOR, is_earlier_major};
use ring::digest::{Context, SHA256};

/// The start of the build stamp, which `agent-control` puts into the binary.
pub const STAMP_PREFIX: &str = "covey build stamp: ";
pub const STAMP_BYTES: usize = 64;
/// How much of a binary is read at a time.
pub const CHUNK_BYTES: u64 = 1 << 20;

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
    #[error("is not a binary of covey, or is only its client")]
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
fn find_stamp(bytes: &[u8]) -> Option<(&str, u32)> {
    // The `y` of `covey` is rare in machine code, and `skip_until` is fast even in a debug build.
    const RARE_INDEX: usize = 4;
    let prefix = STAMP_PREFIX.as_bytes();
    let mut rest = bytes.get(RARE_INDEX..)?;
    while rest.skip_until(prefix[RARE_INDEX]).ok()? > 0 {
        let found_at = bytes.len() - rest.len() - 1;
        let candidate = &bytes[found_at - RARE_INDEX..];
        if candidate.starts_with(prefix)
            && let Some(stamp) = parse_stamp(candidate)
        {
            return Some(stamp);
        }
    }
    None
}

/// Returns the version and the ledger level of the stamp at the start of `bytes`.
pub fn parse_stamp(bytes: &[u8]) -> Option<(&str, u32)> {
    let text = bytes.get(STAMP_PREFIX.len()..STAMP_BYTES)?.split(|byte| *byte == 0).next()?;
    let (version, level) = str::from_utf8(text).ok()?.split_once(' ')?;
    let is_version = version.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-+".contains(&byte));
    (is_version && level.len() == 4).then_some((version, level.parse().ok()?))
}
