//! What the agent stores beside each copy, so that it knows the copy's volumes without the ledger.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use host::private_files::{self, Flush};
use model::{
    mirror::{Epoch, MirrorId},
    volume::VolumeKey,
};
use serde::{Deserialize, Serialize};
use sys::os::if_found;

const NOTE_FILE: &str = "note.json";

/// The volumes that a copy holds, and how far their conversion has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) key: VolumeKey,
    pub(crate) stage: Stage,
}

/// The stages of a conversion (PROTOCOL mirror-conversion). A mirror process starts only in the stage `Mirrored`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    /// The disk image is incomplete, and the ledger has not heard of it.
    Building,
    /// The disk image is complete, and the ledger may have recorded it. The plain files may still exist.
    Built,
    /// No conversion is in progress.
    Mirrored,
    /// The files are in a staging directory, and the ledger may have removed the mirror.
    Extracted {
        /// The epoch in which the files were staged. In any later one, they may be outdated.
        epoch: Epoch,
    },
    /// The copy is being set aside (PROTOCOL mirror-divergence). It first gets a new id, and then a record.
    Diverged {
        /// The mirror to which the copy has belonged.
        from: MirrorId,
    },
}

impl Note {
    pub(super) fn read(dir: &Path) -> io::Result<Option<Note>> {
        let Some(bytes) = if_found(fs::read(dir.join(NOTE_FILE)))? else { return Ok(None) };
        Ok(Some(serde_json::from_slice(&bytes)?))
    }

    /// Writes the note atomically and durably, and creates the copy's directory if necessary.
    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        private_files::create_directory(dir)?;
        private_files::replace(&dir.join(NOTE_FILE), &serde_json::to_vec(self)?, Flush::Yes)?;
        dir.ancestors().take(3).try_for_each(|dir| File::open(dir)?.sync_all())
    }
}
