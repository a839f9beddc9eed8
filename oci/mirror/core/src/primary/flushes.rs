//! A flush is done when both disks have synced, which they do in parallel.

use std::{collections::VecDeque, mem};

use model::mirror::Position;

use super::{
    Action, FlushId, Primary,
    link::{Awaited, Phase},
};
use crate::{
    disk::{Disk, DiskError},
    message::Request,
};

/// Each flush on the connection holds a bitmap. Further flushes wait, and then share one request.
const MAX_FLUSHES_IN_FLIGHT: usize = 4;
/// A flush stores that the previous one was acknowledged. If none follows within this time, the primary makes one.
const CLOSING_FLUSH_MS: u64 = 1_000;

/// Flushes are numbered from 1, and a sync covers all flushes that arrived before it began.
#[derive(Debug, Default)]
pub(super) struct Flushes {
    /// The file system's unfinished flushes, oldest first. The kernel bounds their number.
    waiting: VecDeque<Waiting>,
    newest: u64,
    local: Syncs,
    remote: Syncs,
    /// How long ago the progress was marked.
    unmarked_ms: u64,
}

#[derive(Debug)]
struct Waiting {
    id: FlushId,
    number: u64,
    position: Position,
}

/// The numbers of the last flushes that one disk has started and finished.
#[derive(Debug, Default)]
struct Syncs {
    started: u64,
    finished: u64,
}

impl<D: Disk> Primary<D> {
    /// Makes all earlier writes durable. [`Action::FlushDone`] or [`Action::FlushFailed`] follows.
    pub fn flush(&mut self, id: FlushId) {
        if !self.is_serving() {
            return self.actions.push_back(Action::FlushFailed(id));
        }
        self.flushes.newest += 1;
        let waiting = Waiting { id, number: self.flushes.newest, position: self.progress.reached };
        self.flushes.waiting.push_back(waiting);
        self.advance_flushes().unwrap_or_else(|error| self.disk_failed(error));
    }

    /// Reports the result of [`Action::Sync`].
    pub fn synced(&mut self, result: Result<(), DiskError>) {
        if let Err(error) = result {
            self.disk_failed(error);
        } else if self.is_serving() {
            self.flushes.local.finished = self.flushes.local.started;
            self.advance_flushes().unwrap_or_else(|error| self.disk_failed(error));
        }
    }

    /// Whether a flush waits for a disk or for the ledger.
    pub fn has_waiting_flush(&self) -> bool {
        !self.flushes.waiting.is_empty()
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.flushes.local.started != self.flushes.local.finished
    }

    pub(super) fn advance_flushes(&mut self) -> Result<(), DiskError> {
        let newest = self.flushes.newest;
        debug_assert!(
            self.flushes.local.finished <= self.flushes.local.started,
            "a sync ends after its start"
        );
        debug_assert!(
            self.flushes.remote.finished <= newest,
            "the secondary confirms only requested flushes"
        );
        if self.phase() == Some(Phase::Live)
            && self.flushes.remote.started < newest
            && self.count_awaited(|awaited| matches!(awaited, Awaited::Flush { .. })) < MAX_FLUSHES_IN_FLIGHT
        {
            self.send_flush();
        }
        if !self.is_syncing() && self.flushes.local.started < newest {
            self.mark()?;
            self.flushes.local.started = newest;
            self.actions.push_back(Action::Sync);
        }
        let remote = if self.waits_for_secondary() { self.flushes.remote.finished } else { newest };
        let finished = remote.min(self.flushes.local.finished);
        while let Some(flush) = self.flushes.waiting.pop_front_if(|flush| flush.number <= finished) {
            debug_assert!(flush.position <= self.progress.reached, "only completed writes are acknowledged");
            self.progress.acknowledged = flush.position;
            self.actions.push_back(Action::FlushDone(flush.id));
        }
        Ok(())
    }

    /// Writes the progress, so that the next sync makes it durable with the data (PROTOCOL mirror-position).
    pub(super) fn mark(&mut self) -> Result<(), DiskError> {
        self.flushes.unmarked_ms = 0;
        // A flush without a change must not reach the disk, because databases make thousands of them.
        if self.disk.progress() == Some(self.progress) {
            return Ok(());
        }
        self.disk.mark(Some(self.progress))
    }

    /// Makes the last acknowledgement durable once the file system has stopped flushing.
    pub(super) fn flush_when_idle(&mut self, elapsed_ms: u64) {
        self.flushes.unmarked_ms += elapsed_ms;
        let is_marked = self.disk.progress().is_some_and(|it| it.acknowledged == self.progress.acknowledged);
        if !is_marked && self.flushes.unmarked_ms >= CLOSING_FLUSH_MS {
            self.flushes.newest += 1;
        }
    }

    /// This must not write to the local disk: a primary whose disk has turned read-only can still finish a resync.
    pub(super) fn send_flush(&mut self) {
        let number = self.flushes.newest;
        let chunks = mem::take(&mut self.differences.unflushed);
        self.flushes.remote.started = number;
        let request = if self.secondary_marks() { Request::FlushAt(self.progress) } else { Request::Flush };
        self.ask(request, Awaited::Flush { number, position: self.progress.reached, chunks });
    }

    /// The secondary now has every acknowledged write, so the ledger may be told (PROTOCOL wait-before-in-sync).
    pub(super) fn secondary_flushed(&mut self, number: u64, position: Position) {
        self.flushes.remote.finished = number;
        self.differences.confirmed = position;
        self.promised_at.get_or_insert(self.pair.revision);
        self.gave_up = false;
        self.timers.interrupted_ms = None;
    }

    pub(super) fn fail_flushes(&mut self) {
        self.actions.extend(self.flushes.waiting.drain(..).map(|flush| Action::FlushFailed(flush.id)));
    }
}
