//! The stream from the sender to the receiver. Each record is a length of four bytes, followed by its postcard encoding.

use std::{
    ffi::OsString,
    io::{self, BufRead, Write},
};

use serde::{Deserialize, Serialize};

use super::Flushed;
use crate::scan::Entry;

/// Enough for the extended attributes of a file on any common file system.
const MAX_RECORD_BYTES: usize = 16 << 20;

/// One change of the copy. Paths are relative to the source, and need not be UTF-8.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Record {
    /// Deletes an entry. A directory must already be empty.
    Remove {
        path: OsString,
    },
    /// Takes a file out of the tree, because it gets another name later in this pass.
    Park {
        path: OsString,
        slot: u64,
    },
    /// Gives a parked file its new name.
    Unpark {
        path: OsString,
        slot: u64,
    },
    CreateDirectory {
        path: OsString,
    },
    CreateFile {
        path: OsString,
    },
    CreateSymlink {
        path: OsString,
        target: OsString,
    },
    CreatePipe {
        path: OsString,
    },
    CreateHardLink {
        path: OsString,
        existing: OsString,
    },
    /// Selects the file that `Write` and `Punch` change, and sets its size.
    Open {
        path: OsString,
        size: u64,
    },
    /// Writes the `length` bytes of content that follow this record.
    Write {
        offset: u64,
        length: u32,
    },
    /// Turns a range into a hole.
    Punch {
        offset: u64,
        length: u64,
    },
    /// Follows all other changes of an entry and of its children, because those would change its times.
    SetMetadata {
        path: OsString,
        metadata: Metadata,
    },
    /// Ends a pass. The receiver returns the summary when it has flushed the pass.
    End(Flushed),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Metadata {
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// Seconds and nanoseconds since 1970.
    pub(super) mtime: (i64, i64),
    pub(super) attributes: Vec<Attribute>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Attribute {
    pub(super) name: String,
    pub(super) value: Vec<u8>,
}

impl Metadata {
    pub(super) fn of(entry: &Entry) -> Metadata {
        let (uid, gid) = entry.owner;
        let attributes = entry.attributes.iter().cloned().map(|(name, value)| Attribute { name, value });
        Metadata {
            mode: entry.mode,
            uid,
            gid,
            mtime: (entry.stamp.mtime.seconds, entry.stamp.mtime.nanoseconds),
            attributes: attributes.collect(),
        }
    }
}

impl Record {
    pub(super) fn write(&self, output: &mut dyn Write) -> io::Result<()> {
        let bytes = postcard::to_vec(self).map_err(io::Error::other)?;
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        output.write_all(&length.to_be_bytes())?;
        output.write_all(&bytes)
    }

    /// Returns `None` at the end of the stream.
    pub(super) fn read(input: &mut dyn BufRead) -> io::Result<Option<Record>> {
        if input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut length = [0; 4];
        input.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_RECORD_BYTES {
            return Err(io::Error::other(format!("record too large: {length} bytes")));
        }
        let mut bytes = vec![0; length];
        input.read_exact(&mut bytes)?;
        postcard::from_bytes(&bytes).map(Some).map_err(io::Error::other)
    }
}
