//! Builds an image from a user's static executable: `file:///path`.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::{Binary, Executable, build};
use crate::content::{self, Record, Store};
use crate::layout::LoadedImage;
use crate::processor::{ARCHITECTURE, THIS, elf_machine_names};
use crate::reference::Reference;

/// An error for a file that cannot become an image.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{} is {found}: file:// needs a static executable", path.display())]
    NotAFile { path: PathBuf, found: &'static str },
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{} is a script: file:// needs a static executable, since nothing else is in the container; \
         put the script and its interpreter into an image",
        path.display()
    )]
    Script { path: PathBuf },
    #[error("{} is not a Linux executable (ELF)", path.display())]
    NotElf { path: PathBuf },
    #[error("{} is for {found}, this machine is {wanted}: build it for this machine", path.display())]
    Architecture { path: PathBuf, found: String, wanted: &'static str },
    #[error(
        "{} is linked dynamically (it needs {interpreter}), and nothing else is in the container: link it statically, \
         or put it into an image with its libraries",
        path.display()
    )]
    Dynamic { path: PathBuf, interpreter: String },
    #[error("{} is not a program, but a library or an object file", path.display())]
    NotAProgram { path: PathBuf },
    #[error(transparent)]
    Content(#[from] content::Error),
}

/// Build an image from the static executable at `path`, unpack it, flush it and name it `file/NAME:HASH`. Its
/// entrypoint is `/NAME`, the name of the file. Equal content under an equal name gives an equal digest on every
/// machine.
pub fn image_from_file(store: &Store, path: &Path) -> Result<LoadedImage, Error> {
    let failed = |source| Error::Io { path: path.to_owned(), source };
    let meta = std::fs::metadata(path).map_err(failed)?;
    if !meta.is_file() {
        let found = if meta.is_dir() { "a directory" } else { "not a regular file" };
        return Err(Error::NotAFile { path: path.to_owned(), found });
    }
    let exe = File::open(path).map_err(failed)?;
    check_static_elf(&exe, path)?;
    let name = path.file_name().and_then(|name| name.to_str()).filter(|name| name.len() <= MAX_NAME_BYTES);
    let name =
        name.ok_or_else(|| Error::NotAFile { path: path.to_owned(), found: "a file with an unusable name" })?;
    let mut lease = store.lease();
    let exe = Executable { binary: &Binary { exe: path, name, cmd: &[] }, file: exe, len: meta.len() };
    let made = build(store, &mut lease, &exe)?;
    let reference = reference(name, &made.digest.hex());
    // Keep the time of the first build: building it again changes nothing.
    if store.record(&reference).is_none_or(|record| record.digest != made.digest || record.made.is_some()) {
        store.write_record(&Record::new(&reference, made.digest))?;
    }
    Ok(LoadedImage { reference, digest: made.digest, size: made.size })
}

/// Maximum length of a name in a tar header.
const MAX_NAME_BYTES: usize = 100;

/// A name for the image: references allow fewer characters than file names.
fn reference(name: &str, hex: &str) -> Reference {
    let name = name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let name = name.trim_matches('-');
    let name = if name.is_empty() { "binary" } else { name };
    Reference::built_here(name, &hex[..12])
}

const CLASS_64: u8 = 2;
const EXECUTABLE: u16 = 2;
const SHARED: u16 = 3;
const INTERPRETER: u32 = 3;
const DYNAMIC: u32 = 2;
/// Maximum number of ELF segments. Real programs have about a dozen.
const MAX_SEGMENTS: u16 = 256;
const MAX_PATH_BYTES: u64 = 4096;

/// Check the ELF header (System V ABI, chapter 4) and the program headers.
fn check_static_elf(exe: &File, path: &Path) -> Result<(), Error> {
    let io = |source| Error::Io { path: path.to_owned(), source };
    let path = path.to_owned();
    let mut header = Vec::new();
    exe.take(64).read_to_end(&mut header).map_err(io)?;
    if header.starts_with(b"#!") {
        return Err(Error::Script { path });
    }
    if header.len() < 64 || !header.starts_with(b"\x7fELF") {
        return Err(Error::NotElf { path });
    }
    // Read fields as little-endian. A big-endian file could not run on this machine anyway.
    let u16_at = |at: usize| u16::from_le_bytes([header[at], header[at + 1]]);
    let machine = u16_at(18);
    if header[4] != CLASS_64 || header[5] != 1 || machine != THIS.elf_machine {
        let found = if header[5] == 1 { machine_name(machine) } else { machine_name(machine.swap_bytes()) };
        return Err(Error::Architecture { path, found, wanted: ARCHITECTURE });
    }
    if !matches!(u16_at(16), EXECUTABLE | SHARED) {
        return Err(Error::NotAProgram { path });
    }
    let u64_of = |bytes: &[u8]| bytes.iter().rev().fold(0_u64, |sum, byte| sum << 8 | u64::from(*byte));
    let start = u64_of(&header[32..40]);
    let size = u16_at(54);
    let count = u16_at(56);
    if size < 56 || count > MAX_SEGMENTS {
        return Err(Error::NotElf { path });
    }
    let mut dynamic = false;
    for number in 0..count {
        let mut segment = [0; 56];
        let at = start.saturating_add(u64::from(number) * u64::from(size));
        exe.read_exact_at(&mut segment, at).map_err(|_| Error::NotElf { path: path.clone() })?;
        match u32::from_le_bytes([segment[0], segment[1], segment[2], segment[3]]) {
            INTERPRETER => {
                let mut text =
                    vec![0; usize::try_from(u64_of(&segment[32..40]).min(MAX_PATH_BYTES)).unwrap_or(0)];
                let found = exe.read_exact_at(&mut text, u64_of(&segment[8..16]));
                let text = found.map(|()| String::from_utf8_lossy(&text).trim_end_matches('\0').to_string());
                let interpreter = text.unwrap_or_else(|_| "an interpreter".into());
                return Err(Error::Dynamic { path, interpreter });
            }
            DYNAMIC => dynamic = true,
            _ => {}
        }
    }
    // A position-independent static executable is a shared object with an entry point.
    let entry = u64_of(&header[24..32]);
    if entry == 0 || (u16_at(16) == SHARED && !dynamic) {
        return Err(Error::NotAProgram { path });
    }
    Ok(())
}

fn machine_name(machine: u16) -> String {
    elf_machine_names(machine).map_or_else(|| format!("ELF machine {machine}"), |(name, _)| name.into())
}
