//! A flush is done when both disks have synced, which they do in parallel.

use alloc::collections::VecDeque;
use core::mem;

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

/// Flushes are numbered from 1, and a sync covers all flushes that arrived before it began.
#[derive(Debug, Default)]
pub(super) struct Flushes {
    /// The newest flushes, oldest first. The kernel bounds their number.
    waiting: VecDeque<FlushId>,
    newest: u64,
    local: Progress,
    remote: Progress,
}

/// The numbers of the last flushes that one disk has started and finished.
#[derive(Debug, Default)]
struct Progress {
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
        self.flushes.waiting.push_back(id);
        self.advance_flushes();
    }

    /// Reports the result of [`Action::Sync`].
    pub fn synced(&mut self, result: Result<(), DiskError>) {
        if let Err(error) = result {
            self.disk_failed(error);
        } else if self.is_serving() {
            self.flushes.local.finished = self.flushes.local.started;
            self.advance_flushes();
        }
    }

    /// Whether a flush waits for a disk or for the ledger.
    pub fn has_waiting_flush(&self) -> bool {
        !self.flushes.waiting.is_empty()
    }

    pub(super) fn advance_flushes(&mut self) {
        let newest = self.flushes.newest;
        if self.phase() == Some(Phase::Live)
            && self.flushes.remote.started < newest
            && self.count_awaited(|awaited| matches!(awaited, Awaited::Flush { .. })) < MAX_FLUSHES_IN_FLIGHT
        {
            self.send_flush();
        }
        let local = &mut self.flushes.local;
        if local.started == local.finished && local.started < newest {
            local.started = newest;
            self.actions.push_back(Action::Sync);
        }
        let remote = if self.waits_for_secondary() { self.flushes.remote.finished } else { newest };
        let unfinished = newest - remote.min(self.flushes.local.finished);
        let done = self.flushes.waiting.len().saturating_sub(unfinished as usize);
        self.actions.extend(self.flushes.waiting.drain(..done).map(Action::FlushDone));
    }

    pub(super) fn send_flush(&mut self) {
        let number = self.flushes.newest;
        let chunks = mem::take(&mut self.differences.unflushed);
        self.flushes.remote.started = number;
        self.ask(Request::Flush, Awaited::Flush { number, chunks });
    }

    /// The secondary now has every acknowledged write, so the ledger may be told (PROTOCOL wait-before-in-sync).
    pub(super) fn secondary_flushed(&mut self, number: u64) {
        self.flushes.remote.finished = number;
        self.promised_at.get_or_insert(self.pair.revision);
        self.gave_up = false;
        self.timers.interrupted_ms = None;
    }

    pub(super) fn fail_flushes(&mut self) {
        self.actions.extend(self.flushes.waiting.drain(..).map(Action::FlushFailed));
    }
}
