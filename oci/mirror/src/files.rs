//! The files in a copy's directory.
//!
//! The small ones are one sector of padded JSON, and are overwritten in place. A disk writes a sector atomically,
//! and this works on a full disk and in a process that cannot open files.

use std::{
    fs::{self, File},
    io::{self, BufRead as _, BufReader, Read, Write},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
};

use mirror_core::Stored;
use serde::{Serialize, de::DeserializeOwned};

use crate::orders::End;

pub(crate) const IMAGE: &str = "image";
pub(crate) const SERVED: &str = "served";
pub(crate) const SOCKET: &str = "control";
pub(crate) const LOCK: &str = "lock";
const STATE: &str = "state";
const END: &str = "end";
pub(crate) const FUSE_DEVICE: &str = "/dev/fuse";

pub(crate) const SECTOR_BYTES: usize = 512;
const MAX_LINE_BYTES: u64 = 16 << 10;

/// The open file of the durable state.
pub(crate) struct Store(File);

impl Store {
    /// Also creates the other files, while the disk still has room.
    pub(crate) fn create(dir: &Path, stored: Stored) -> io::Result<()> {
        EndFile::clear(dir)?;
        create(&dir.join(LOCK))?;
        Store(create(&dir.join(STATE))?).write(stored)
    }

    pub(crate) fn open(dir: &Path) -> io::Result<Store> {
        let file = create(&dir.join(STATE))?;
        // Damage may have made the file longer than what a write replaces.
        if file.metadata()?.len() > SECTOR_BYTES as u64 {
            file.set_len(SECTOR_BYTES as u64)?;
        }
        // The last process may have been killed between a write and its flush.
        file.sync_data()?;
        Ok(Store(file))
    }

    pub(crate) fn write(&self, stored: Stored) -> io::Result<()> {
        write_sector(&self.0, &stored)?;
        self.0.sync_data()
    }
}

/// The open file that says why the process has ended.
pub(crate) struct EndFile(File);

impl EndFile {
    pub(crate) fn clear(dir: &Path) -> io::Result<EndFile> {
        let file = create(&dir.join(END))?;
        write_sector(&file, &None::<End>)?;
        Ok(EndFile(file))
    }

    pub(crate) fn write(&self, end: &End) -> io::Result<()> {
        write_sector(&self.0, end)
    }
}

/// A damaged state reads as that of a new copy, which only a resync or the agent makes usable again.
pub(crate) fn stored(dir: &Path) -> io::Result<Stored> {
    let sector = read_sector(&dir.join(STATE))?;
    Ok(serde_json::from_slice(&sector).unwrap_or_default())
}

pub(crate) fn last_end(dir: &Path) -> Option<End> {
    serde_json::from_slice(&read_sector(&dir.join(END)).ok()?).ok()?
}

/// Opens a file for writing, and keeps what it contains.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).open(path)
}

fn write_sector(file: &File, value: &impl Serialize) -> io::Result<()> {
    let mut sector = [b' '; SECTOR_BYTES];
    serde_json::to_writer(&mut sector[..], value)?;
    file.write_all_at(&sector, 0)
}

fn read_sector(path: &Path) -> io::Result<Vec<u8>> {
    loop {
        let sector = fs::read(path)?;
        // A read can see half of a simultaneous write.
        if sector == fs::read(path)? {
            return Ok(sector);
        }
    }
}

/// Sends a message on the control socket.
pub(crate) fn write_line(mut stream: impl Write, value: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    stream.write_all(&line)
}

/// Receives the only message that the other side of the control socket sends.
pub(crate) fn read_line<T: DeserializeOwned>(stream: impl Read) -> io::Result<T> {
    let mut line = Vec::new();
    if BufReader::new(stream.take(MAX_LINE_BYTES)).read_until(b'\n', &mut line)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_slice(&line)?)
}
