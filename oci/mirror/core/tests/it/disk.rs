//! A tiny disk with a page cache. Each block holds the number of the write that filled it.

use std::{cell::RefCell, collections::VecDeque, rc::Rc};

use mirror_core::{Disk, DiskError, Stored};
use model::mirror::Progress;

pub(crate) type Block = u32;
pub(crate) const BLOCK_BYTES: usize = size_of::<Block>();
pub(crate) const CHUNK_BLOCKS: usize = 4;

#[derive(Debug, Clone, Default)]
pub(crate) struct Medium {
    pub(crate) stored: Stored,
    pub(crate) cached: Vec<Block>,
    pub(crate) durable: Vec<Block>,
    pub(crate) progress: Option<Progress>,
    durable_progress: Option<Progress>,
    /// The index and contents of each block that was written but not synced.
    unflushed: VecDeque<(usize, Block)>,
    pub(crate) writes: usize,
    pub(crate) reads: usize,
    /// Each operation takes the lowest bit, and fails if it is set.
    pub(crate) errors: u64,
    /// Whether the progress can no longer be written.
    pub(crate) rejects_marks: bool,
}

impl Medium {
    pub(crate) fn new(blocks: usize) -> Medium {
        Medium { cached: vec![0; blocks], durable: vec![0; blocks], ..Medium::default() }
    }

    /// Syncs only the first `writes` writes, like an `fsync` that began at that point.
    pub(crate) fn sync_until(&mut self, writes: usize) -> Result<(), DiskError> {
        let result = self.operate();
        if result.is_ok() {
            self.durable_progress = self.progress;
        }
        let count = self.unflushed.len().saturating_sub(self.writes - writes);
        // Like Linux, a failed sync forgets that the pages were dirty.
        for (index, block) in self.unflushed.drain(..count).filter(|_| result.is_ok()) {
            if let Some(durable) = self.durable.get_mut(index) {
                *durable = block;
            }
        }
        result
    }

    pub(crate) fn cut_power(&mut self, mut survives: impl FnMut() -> bool) {
        if !survives() {
            self.progress = self.durable_progress;
        }
        self.durable_progress = self.progress;
        self.unflushed.retain(|_| survives());
        self.drop_clean_pages();
        self.unflushed.clear();
        self.durable = self.cached.clone();
    }

    pub(crate) fn drop_clean_pages(&mut self) {
        self.cached = self.durable.clone();
        for &(index, block) in &self.unflushed {
            self.cached[index] = block;
        }
    }

    fn operate(&mut self) -> Result<(), DiskError> {
        let fails = self.errors & 1 == 1;
        self.errors >>= 1;
        if fails { Err(DiskError("I/O error".into())) } else { Ok(()) }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct SimDisk(pub(crate) Rc<RefCell<Medium>>);

impl Disk for SimDisk {
    const CHUNK_BYTES: u64 = (CHUNK_BLOCKS * BLOCK_BYTES) as u64;

    fn bytes(&self) -> u64 {
        (self.0.borrow().cached.len() * BLOCK_BYTES) as u64
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let mut medium = self.0.borrow_mut();
        medium.reads += 1;
        for (bytes, index) in buffer.chunks_mut(BLOCK_BYTES).zip(offset as usize / BLOCK_BYTES..) {
            bytes.copy_from_slice(&medium.cached[index].to_le_bytes());
        }
        medium.operate()
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        let mut medium = self.0.borrow_mut();
        for (bytes, index) in data.chunks(BLOCK_BYTES).zip(offset as usize / BLOCK_BYTES..) {
            medium.operate()?;
            let block = Block::from_le_bytes(bytes.try_into().unwrap());
            medium.cached[index] = block;
            medium.unflushed.push_back((index, block));
            medium.writes += 1;
        }
        Ok(())
    }

    fn is_hole(&mut self, offset: u64, length: u64) -> bool {
        let blocks = offset as usize / BLOCK_BYTES..(offset + length) as usize / BLOCK_BYTES;
        self.0.borrow().cached[blocks].iter().all(|&block| block == 0)
    }

    fn resize(&mut self, bytes: u64) -> Result<(), DiskError> {
        let mut medium = self.0.borrow_mut();
        medium.operate()?;
        let blocks = bytes as usize / BLOCK_BYTES;
        medium.cached.resize(blocks, 0);
        medium.durable.resize(blocks, 0);
        medium.unflushed.retain(|&(index, _)| index < blocks);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskError> {
        let writes = self.0.borrow().writes;
        self.0.borrow_mut().sync_until(writes)
    }

    /// Can fail before or after it takes effect.
    fn store(&mut self, stored: &Stored) -> Result<(), DiskError> {
        let mut medium = self.0.borrow_mut();
        medium.operate()?;
        medium.stored = *stored;
        medium.operate()
    }

    fn progress(&self) -> Option<Progress> {
        self.0.borrow().progress
    }

    fn mark(&mut self, progress: Option<Progress>) -> Result<(), DiskError> {
        let mut medium = self.0.borrow_mut();
        medium.operate()?;
        if medium.rejects_marks {
            return Err(DiskError("read-only file system".into()));
        }
        medium.progress = progress;
        Ok(())
    }

    fn hash(data: &[u8]) -> [u8; 32] {
        let mut hash = [0; 32];
        hash[..data.len()].copy_from_slice(data);
        hash
    }
}
