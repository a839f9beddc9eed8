//! The volumes on a machine's disk. Each block of a disk image holds one row, or zero.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher as _},
    sync::{Arc, Mutex, MutexGuard},
    time::SystemTime,
};

use agent_core::moves::Switch;
use mirror_core::{Disk, DiskError, Stored};
use model::{
    ids::Generation,
    mirror::{MirrorId, Progress},
    volume::VolumeKey,
};

use crate::runtime::chance;

/// What a program commits. No two rows are equal.
pub(in crate::whole) type Row = u64;

pub(super) const BLOCK_BYTES: usize = size_of::<Row>();
const BLOCKS: usize = 1024;

#[derive(Debug, Clone, Default)]
pub(in crate::whole) struct DataDisk {
    pub(in crate::whole) copies: BTreeMap<MirrorId, StoredCopy>,
    pub(in crate::whole) plain: BTreeMap<VolumeKey, PlainVolume>,
    pub(in crate::whole) moves: BTreeMap<VolumeKey, Switch>,
}

/// The directory of a copy.
#[derive(Debug, Clone, Default)]
pub(in crate::whole) struct StoredCopy {
    pub(in crate::whole) note: Option<Note>,
    pub(in crate::whole) image: Option<Image>,
    /// The disk error with which the last process has ended.
    pub(super) disk_error: Option<String>,
}

#[derive(Debug, Clone)]
pub(in crate::whole) struct Note {
    pub(super) key: VolumeKey,
    pub(in crate::whole) stage: Stage,
}

/// Like the agent's `Stage`, without the conversions of existing files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::whole) enum Stage {
    Built,
    Mirrored,
    Diverged { from: MirrorId },
}

#[derive(Debug, Clone, Default)]
pub(in crate::whole) struct PlainVolume {
    pub(in crate::whole) rows: BTreeSet<Row>,
    pub(in crate::whole) generation: Generation,
    pub(super) last_start: Option<SystemTime>,
    /// The generation of the move that has installed the volume, until a task uses it.
    pub(super) arrived: Option<Generation>,
}

impl DataDisk {
    pub(super) fn lose_power(&mut self) {
        for image in self.copies.values().filter_map(|copy| copy.image.as_ref()) {
            let medium = &mut *image.medium();
            for (durable, cached) in medium.durable.blocks.iter_mut().zip(&medium.cached.blocks) {
                if durable != cached && chance(500) {
                    *durable = *cached;
                }
            }
            if chance(500) {
                medium.durable.progress = medium.cached.progress;
            }
            medium.cached = medium.durable.clone();
            medium.is_read_only = false;
        }
    }

    /// What a hypervisor would copy, which excludes the page cache.
    pub(in crate::whole) fn snapshot(&self) -> DataDisk {
        let mut snapshot = self.clone();
        for image in snapshot.copies.values_mut().filter_map(|copy| copy.image.as_mut()) {
            let Medium { stored, durable, .. } = image.medium().clone();
            *image = Image::of(Medium { stored, cached: durable.clone(), durable, is_read_only: false });
        }
        snapshot
    }
}

/// A disk image and its state. Clones refer to the same files.
#[derive(Debug, Clone)]
pub(in crate::whole) struct Image(Arc<Mutex<Medium>>);

#[derive(Debug, Clone)]
pub(in crate::whole) struct Medium {
    pub(in crate::whole) stored: Stored,
    pub(in crate::whole) cached: Contents,
    pub(in crate::whole) durable: Contents,
    pub(super) is_read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::whole) struct Contents {
    pub(in crate::whole) blocks: Vec<Row>,
    pub(in crate::whole) progress: Option<Progress>,
}

impl Contents {
    pub(in crate::whole) fn rows(&self) -> BTreeSet<Row> {
        self.blocks.iter().copied().filter(|row| *row != 0).collect()
    }
}

impl Image {
    pub(super) const BYTES: u64 = (BLOCKS * BLOCK_BYTES) as u64;

    pub(super) fn new(consistent: bool) -> Image {
        let empty = Contents { blocks: vec![0; BLOCKS], progress: None };
        let stored = Stored { consistent, ..Stored::default() };
        Image::of(Medium { stored, cached: empty.clone(), durable: empty, is_read_only: false })
    }

    fn of(medium: Medium) -> Image {
        Image(Arc::new(Mutex::new(medium)))
    }

    pub(in crate::whole) fn medium(&self) -> MutexGuard<'_, Medium> {
        self.0.lock().unwrap()
    }

    fn change(&self, change: impl FnOnce(&mut Medium)) -> Result<(), DiskError> {
        let mut medium = self.medium();
        if medium.is_read_only {
            return Err(DiskError("read-only file system".into()));
        }
        change(&mut medium);
        Ok(())
    }
}

impl Disk for Image {
    const CHUNK_BYTES: u64 = 32 * BLOCK_BYTES as u64;

    fn bytes(&self) -> u64 {
        Image::BYTES
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let medium = self.medium();
        let rows = &medium.cached.blocks[offset as usize / BLOCK_BYTES..];
        buffer
            .chunks_mut(BLOCK_BYTES)
            .zip(rows)
            .for_each(|(bytes, row)| bytes.copy_from_slice(&row.to_le_bytes()));
        Ok(())
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.change(|medium| {
            let rows = &mut medium.cached.blocks[offset as usize / BLOCK_BYTES..];
            for (row, bytes) in rows.iter_mut().zip(data.chunks(BLOCK_BYTES)) {
                *row = Row::from_le_bytes(bytes.try_into().unwrap());
            }
        })
    }

    fn is_hole(&mut self, offset: u64, length: u64) -> bool {
        let blocks = offset as usize / BLOCK_BYTES..(offset + length) as usize / BLOCK_BYTES;
        self.medium().cached.blocks[blocks].iter().all(|row| *row == 0)
    }

    fn resize(&mut self, _: u64) -> Result<(), DiskError> {
        unreachable!("the simulation in `mirror-core` covers growth")
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        self.change(|medium| medium.durable = medium.cached.clone())
    }

    fn store(&mut self, stored: &Stored) -> Result<(), DiskError> {
        self.change(|medium| medium.stored = *stored)
    }

    fn progress(&self) -> Option<Progress> {
        self.medium().cached.progress
    }

    fn mark(&mut self, progress: Option<Progress>) -> Result<(), DiskError> {
        self.change(|medium| medium.cached.progress = progress)
    }

    fn hash(data: &[u8]) -> [u8; 32] {
        let mut hasher = DefaultHasher::new();
        hasher.write(data);
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&hasher.finish().to_le_bytes());
        hash
    }
}
