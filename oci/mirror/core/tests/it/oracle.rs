//! Judges disk images by what the file systems wrote and were told. It knows nothing about the protocol.

use mirror_core::FlushId;

use crate::disk::Block;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Violation {
    LostWrite,
    TwoWriters,
    /// A copy claims to be consistent, but no power cut could have left it like this.
    Inconsistent,
    CopiesDiffer,
    NeverInSync,
}

/// What a file system saw when it was mounted, or when it issued a flush.
#[derive(Clone)]
struct Snapshot {
    run: usize,
    image: Vec<Block>,
    /// The last write before the snapshot.
    after: usize,
    /// The last write before the next flush was acknowledged.
    until: usize,
    /// Another primary had started already.
    replaced: bool,
}

#[derive(Default)]
pub(crate) struct Oracle {
    /// The run that made each write. Writes are numbered from 1.
    writers: Vec<usize>,
    flushes: Vec<Snapshot>,
    /// For each run of a primary, its first snapshot and those that it has acknowledged.
    runs: Vec<Vec<Snapshot>>,
    pub(crate) acknowledged: usize,
    pub(crate) violation: Option<Violation>,
}

impl Oracle {
    pub(crate) fn require(&mut self, holds: bool, violation: Violation) {
        if !holds {
            self.violation.get_or_insert(violation);
        }
    }

    pub(crate) fn started(&mut self, image: &[Block]) -> usize {
        let complete = self.runs.last().is_none_or(|run| self.could_leave(run.last().unwrap(), image));
        self.require(complete, Violation::LostWrite);
        let run = self.runs.len();
        self.runs.push(vec![self.snapshot(run, image)]);
        run
    }

    fn is_replaced(&self, run: usize) -> bool {
        run + 1 < self.runs.len()
    }

    pub(crate) fn write(&mut self, run: usize) -> Block {
        self.writers.push(run);
        self.writers.len() as Block
    }

    pub(crate) fn flush(&mut self, run: usize, image: &[Block]) -> FlushId {
        self.flushes.push(self.snapshot(run, image));
        FlushId(self.flushes.len() as u64 - 1)
    }

    /// An acknowledgement may arrive after a failover, but only for writes that the successor has.
    pub(crate) fn acknowledge(&mut self, id: FlushId) {
        let flush = self.flushes[id.0 as usize].clone();
        self.require(!flush.replaced, Violation::TwoWriters);
        let kept = self.runs.get(flush.run + 1).is_none_or(|next| self.could_leave(&flush, &next[0].image));
        self.require(kept, Violation::LostWrite);
        let run = &mut self.runs[flush.run];
        run.last_mut().unwrap().until = self.writers.len();
        run.push(flush);
        self.acknowledged += 1;
    }

    pub(crate) fn check_consistent(&mut self, image: &[Block]) {
        let possible = self.runs.iter().flatten().rev().any(|snapshot| self.could_leave(snapshot, image));
        self.require(possible || self.runs.is_empty(), Violation::Inconsistent);
    }

    fn snapshot(&self, run: usize, image: &[Block]) -> Snapshot {
        let replaced = self.is_replaced(run);
        Snapshot { run, image: image.to_vec(), after: self.writers.len(), until: usize::MAX, replaced }
    }

    /// Whether the image is the snapshot plus any of the unflushed writes that followed.
    fn could_leave(&self, snapshot: &Snapshot, image: &[Block]) -> bool {
        image.len() >= snapshot.image.len()
            && image.iter().enumerate().all(|(index, &block)| {
                let write = block as usize;
                block == snapshot.image.get(index).copied().unwrap_or(0)
                    || (snapshot.after < write
                        && write <= snapshot.until
                        && self.writers[write - 1] == snapshot.run)
            })
    }
}
