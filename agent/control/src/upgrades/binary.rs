//! The build stamp, which marks a binary as one that can run a node. The stamp is defined here so that the
//! standalone client has none, and is never accepted as an upgrade.

use std::hint::black_box;

pub use artifacts::binary::{BinaryError, Inspected, inspect};
use artifacts::binary::{STAMP_BYTES, STAMP_PREFIX, parse_stamp};
use ledger::level::LEVEL;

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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::path::Path;

    use artifacts::binary::CHUNK_BYTES;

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
