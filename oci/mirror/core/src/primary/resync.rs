//! Finds and sends what the secondary lacks (PROTOCOL mirror-resync).
//!
//! Digests and chunks travel in the same ordered stream as writes. Both sides therefore look at a chunk after
//! the same writes, and the file system never has to pause.

use std::{mem, ops::Range};

use model::mirror::Position;

use super::{
    Action, Primary, Verification, VerificationMode, VerificationState,
    link::{Awaited, Phase},
};
use crate::{
    chunks::ChunkSet,
    disk::{Baseline, Chunked, Digest, Disk, DiskError},
    message::{Greeting, MAX_COMPARED_CHUNKS, Request},
};

/// The most chunks and comparisons in flight. This bounds memory, and how long one call keeps writes waiting.
const WINDOW: usize = 2;
/// Limits reading to 250 chunks a second. Holes are free.
const MS_PER_CHUNK: u64 = 4;
/// A verification in the background reads about 16 chunks a second.
const MS_PER_BACKGROUND_CHUNK: u64 = 64;
/// Reading is this many times slower while it gives way. The credit must still be able to reach the cost of a chunk.
const SLOWDOWN: u64 = 4;
/// The secondary syncs after this many chunks, so that the first flush that waits for it is short.
const CHUNKS_PER_CHECKPOINT: u64 = 32;

/// Where the secondary's disk may differ from the primary. Flushes and checkpoints in flight hold further chunks.
#[derive(Debug, Default)]
pub(super) struct Differences {
    /// The other fields apply only to a copy that has stored this baseline.
    pub(super) baseline: Option<Baseline>,
    /// The position of the last flush that the copy has finished.
    pub(super) confirmed: Position,
    pub(super) unsent: ChunkSet,
    /// Sent since the last flush or checkpoint.
    pub(super) unflushed: ChunkSet,
    uncompared: Range<u64>,
    /// How many chunks remained when the current resync began.
    initial: u64,
}

impl Differences {
    pub(super) fn none_from(baseline: Option<Baseline>) -> Self {
        Differences { baseline, ..Differences::default() }
    }

    fn remaining(&self) -> u64 {
        self.unsent.len() + (self.uncompared.end - self.uncompared.start)
    }
}

impl<D: Disk> Primary<D> {
    /// The progress of a resync, until the ledger says that the secondary is in sync.
    pub fn resync_percent(&self) -> Option<u8> {
        (self.is_streaming() && !self.pair.in_sync).then(|| {
            let done = self.differences.initial.saturating_sub(self.differences.remaining());
            (done * 100).checked_div(self.differences.initial).unwrap_or(100).min(99) as u8
        })
    }

    /// Starts to compare the copies, unless that is under way. Returns `false` if they are not connected and in sync.
    pub fn verify(&mut self, mode: VerificationMode) -> bool {
        let in_sync = self.pair.in_sync && self.request().is_none();
        let possible = in_sync && self.is_serving() && self.phase() == Some(Phase::Live);
        // The background may have compared its first chunks days ago, so a user's request starts anew.
        if self.verification_mode == VerificationMode::Background && mode > self.verification_mode {
            self.cancel_verification();
        }
        let is_running = self.running_verification().is_some();
        self.verification_mode = if is_running { mode.max(self.verification_mode) } else { mode };
        if possible && !is_running {
            self.verification = Some(Verification {
                state: VerificationState::Running,
                total_chunks: self.disk.chunks(),
                compared_chunks: 0,
                differing_chunks: 0,
            });
            self.advance();
        }
        possible
    }

    /// Slows resyncs and verifications, or ends that. Writes, and chunks that a flush waits for, are never slowed.
    pub fn give_way(&mut self, gives_way: bool) {
        self.gives_way = gives_way;
    }

    /// The latest verification.
    pub fn verification(&self) -> Option<Verification> {
        self.verification
    }

    pub(super) fn running_verification(&mut self) -> Option<&mut Verification> {
        self.verification.as_mut().filter(|verification| verification.state == VerificationState::Running)
    }

    pub(super) fn advance_resync(&mut self) -> Result<(), DiskError> {
        // PROTOCOL mirror-after-recovery
        if let Some(Phase::Greeted(copy)) = self.phase()
            && !self.pair.in_doubt
        {
            self.begin(copy)?;
        }
        if self.phase() == Some(Phase::CatchingUp) {
            self.catch_up()?;
        }
        if let Some(verification) = self.running_verification() {
            let chunks = verification.compared_chunks..verification.total_chunks;
            self.compare(chunks)?;
        }
        Ok(())
    }

    fn begin(&mut self, Greeting { stored: copy, progress }: Greeting) -> Result<(), DiskError> {
        // PROTOCOL mirror-position. The primary itself goes back in time if its snapshot includes the memory.
        let acknowledged = progress.unwrap_or_default().acknowledged;
        if acknowledged.epoch == self.stored.epoch && acknowledged > self.progress.acknowledged {
            return Err(DiskError("it has gone back in time, and the secondary has newer writes".into()));
        }
        let went_back = progress.is_some_and(|progress| progress.reached < self.differences.confirmed);
        let known = copy.baseline.filter(|_| copy.baseline == self.differences.baseline && !went_back);
        let resync = self.promised_at.is_none();
        if !resync && (known.is_none() || !copy.consistent) {
            // This is not the copy that the ledger may promote. The ledger has to learn that first.
            self.differences.baseline = None;
            return Ok(());
        }
        if known.is_none() {
            self.differences = Differences { uncompared: 0..self.disk.chunks(), ..Differences::default() };
        }
        let baseline = match known {
            Some(tracked @ Baseline::Tracked { .. }) => tracked,
            Some(Baseline::Sealed(_)) | None => {
                self.serial += 1;
                Baseline::Tracked { epoch: self.stored.epoch, serial: self.serial }
            }
        };
        self.differences.baseline = Some(baseline);
        self.differences.initial = self.differences.initial.max(self.differences.remaining());
        self.enter(Phase::CatchingUp);
        self.ask(Request::Begin { baseline, bytes: self.disk.bytes(), resync }, Awaited::Done);
        Ok(())
    }

    fn catch_up(&mut self) -> Result<(), DiskError> {
        // The rate is not limited while flushes wait for these chunks.
        while self.window_is_open()
            && (self.has_credit() || self.waits_for_secondary())
            && let Some(chunk) = self.differences.unsent.pop_first()
        {
            self.send_chunk(chunk)?;
        }
        self.compare(self.differences.uncompared.clone())?;
        if self.differences.unsent.is_empty() && self.differences.uncompared.is_empty() {
            self.differences.initial = 0;
            self.enter(Phase::Live);
            self.send_flush();
        } else if self.differences.unflushed.len() >= CHUNKS_PER_CHECKPOINT
            && self.count_awaited(|awaited| matches!(awaited, Awaited::Checkpoint { .. })) == 0
        {
            let chunks = mem::take(&mut self.differences.unflushed);
            self.ask(Request::Checkpoint, Awaited::Checkpoint { chunks });
        }
        Ok(())
    }

    fn send_chunk(&mut self, chunk: u64) -> Result<(), DiskError> {
        let write = Request::Write { offset: chunk * D::CHUNK_BYTES, data: self.disk.read_chunk(chunk)? };
        self.spend_credit();
        self.differences.unflushed.insert(chunk);
        self.actions.extend(self.link().map(|link| Action::Send(link, write)));
        self.ask(Request::Ping, Awaited::Chunk);
        Ok(())
    }

    /// Fills the window with comparisons of those `chunks` that are not in flight yet.
    fn compare(&mut self, chunks: Range<u64>) -> Result<(), DiskError> {
        let mut first = self.awaited().fold(chunks.start, |first, awaited| match awaited {
            Awaited::Comparison(sent) => sent.end,
            _ => first,
        });
        while first < chunks.end && self.window_is_open() && self.has_credit() {
            let run = first..chunks.end.min(first + MAX_COMPARED_CHUNKS);
            let holes = run.take_while(|&chunk| self.disk.chunk_is_hole(chunk)).count() as u64;
            let digest = if holes > 0 {
                Digest::Zeros
            } else {
                self.spend_credit();
                self.disk.digest(first)?
            };
            let count = holes.max(1);
            self.ask(Request::Compare { first, count, digest }, Awaited::Comparison(first..first + count));
            first += count;
        }
        Ok(())
    }

    pub(super) fn compared(&mut self, chunks: Range<u64>, mask: u64) {
        let differing = chunks.clone().filter(|chunk| mask & (1 << (chunk - chunks.start)) != 0);
        let Some(verification) = self.running_verification() else {
            differing.for_each(|chunk| self.differences.unsent.insert(chunk));
            self.differences.uncompared.start = chunks.end;
            return;
        };
        verification.compared_chunks = chunks.end;
        verification.differing_chunks += differing.count() as u64;
        if verification.compared_chunks == verification.total_chunks {
            verification.state = VerificationState::Finished;
            if verification.differing_chunks > 0 && self.verification_mode == VerificationMode::Repair {
                self.differences.baseline = None;
            }
        }
    }

    fn window_is_open(&self) -> bool {
        self.count_awaited(|awaited| matches!(awaited, Awaited::Chunk | Awaited::Comparison(_))) < WINDOW
    }

    fn ms_per_chunk(&self) -> u64 {
        // Only a verification reads chunks while the secondary lacks nothing.
        let is_verifying = self.phase() == Some(Phase::Live);
        let usual_ms = if is_verifying && self.verification_mode == VerificationMode::Background {
            MS_PER_BACKGROUND_CHUNK
        } else {
            MS_PER_CHUNK
        };
        if self.gives_way { usual_ms * SLOWDOWN } else { usual_ms }
    }

    fn has_credit(&self) -> bool {
        self.timers.credit_ms >= self.ms_per_chunk()
    }

    fn spend_credit(&mut self) {
        self.timers.credit_ms = self.timers.credit_ms.saturating_sub(self.ms_per_chunk());
    }
}
