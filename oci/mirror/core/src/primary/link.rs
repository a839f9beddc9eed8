//! The connection to the secondary: responses, flow control and timeouts.

use std::{collections::VecDeque, mem, ops::Range};

use model::{ids::NodeId, mirror::Position};

use super::{Action, End, LinkProblem, Primary, VerificationState};
use crate::{
    chunks::ChunkSet,
    disk::Disk,
    message::{Greeting, HEARTBEAT_MS, LinkId, Request, Response},
};

/// How often the shell calls [`Primary::tick`].
pub const TICK_MS: u64 = 100;
/// After this long without any message, the primary asks to continue alone.
pub const SILENCE_MS: u64 = 2_000;
/// The time that a secondary gets if it sends heartbeats but finishes nothing.
pub const STUCK_MS: u64 = 15_000;
/// A longer gap between ticks means that the primary itself was held up, and could not hear the secondary.
const MAX_TICK_MS: u64 = 500;
/// How long a secondary that is out of sync anyway may hold up writes.
const RESYNC_STALL_MS: u64 = 500;
/// Writes are confirmed in batches of half a chunk or more. This many batches may be in flight.
const MAX_BATCHES_IN_FLIGHT: usize = 4;

#[derive(Debug)]
pub(super) struct Link {
    id: LinkId,
    phase: Phase,
    /// Whether the secondary's process stores the progress.
    marks: bool,
    /// The requests without a response, oldest first.
    awaited: VecDeque<Awaited>,
    batch_bytes: u64,
    /// How long no request has finished.
    stalled_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Greeting,
    /// The secondary has described its copy, which the primary may not change yet.
    Greeted(Greeting),
    /// The secondary gets new writes, and the chunks that it lacks.
    CatchingUp,
    /// Every write has been sent.
    Live,
}

/// What a response will confirm.
#[derive(Debug)]
pub(super) enum Awaited {
    Welcome,
    Done,
    Batch,
    Chunk,
    Comparison(Range<u64>),
    CancelledComparison,
    Checkpoint { chunks: ChunkSet },
    Flush { number: u64, position: Position, chunks: ChunkSet },
    Seal,
}

#[derive(Debug, Default)]
pub(super) struct Timers {
    last_tick_ms: Option<u64>,
    silent_ms: u64,
    since_ping_ms: u64,
    /// The time since a connection ended, until the secondary acknowledges a flush again.
    pub(super) interrupted_ms: Option<u64>,
    /// The time that a resync or a verification has saved up for reading chunks.
    pub(super) credit_ms: u64,
}

impl<D: Disk> Primary<D> {
    /// Reports an authenticated connection, which replaces any other. `node` must be the node that issued the
    /// endpoint, rather than be taken from the pair: otherwise the wrong copy could be marked as in sync.
    pub fn connected(&mut self, id: LinkId, node: NodeId) {
        if self.pair.secondary != Some(node) || !self.is_serving() {
            return self.actions.push_back(Action::Close(id));
        }
        self.close_link();
        self.link = Some(Link {
            id,
            phase: Phase::Greeting,
            marks: false,
            awaited: VecDeque::new(),
            batch_bytes: 0,
            stalled_ms: 0,
        });
        self.timers.silent_ms = 0;
        self.ask(Request::Hello { epoch: self.stored.epoch }, Awaited::Welcome);
        self.advance();
    }

    /// Reports that a connection has ended.
    pub fn disconnected(&mut self, id: LinkId) {
        if self.link() == Some(id) {
            self.problem = Some(LinkProblem::Lost);
            self.close_link();
            self.advance();
        }
    }

    /// The current connection. While there is none, the shell tries to connect to the pair's secondary.
    pub fn link(&self) -> Option<LinkId> {
        self.link.as_ref().map(|link| link.id)
    }

    /// Why the last connection ended, until the secondary accepts another.
    pub fn problem(&self) -> Option<LinkProblem> {
        self.problem
    }

    /// Whether the shell may pass on another write. Any call can make room, and the timeouts bound the wait.
    pub fn has_room(&self) -> bool {
        !self.is_congested() || self.skips_writes()
    }

    /// Handles a message from the secondary.
    pub fn receive(&mut self, id: LinkId, response: Response) {
        let Some(link) = self.link.as_mut().filter(|link| link.id == id) else { return };
        self.timers.silent_ms = 0;
        if response == Response::Heartbeat {
            return;
        }
        link.stalled_ms = 0;
        match (link.awaited.pop_front(), response) {
            (_, Response::Fenced) => self.finish(End::Deposed),
            (Some(Awaited::Welcome), Response::Welcome(greeting)) => {
                link.phase = Phase::Greeted(greeting);
                link.marks = greeting.progress.is_some();
                self.problem = None;
            }
            (Some(Awaited::Comparison(chunks)), Response::Compared { differing }) => {
                self.compared(chunks, differing)
            }
            (Some(Awaited::CancelledComparison), Response::Compared { .. }) => {}
            (Some(Awaited::Flush { number, position, .. }), Response::Done) => {
                self.secondary_flushed(number, position)
            }
            (Some(Awaited::Seal), Response::Done) => self.finish(End::Stopped),
            (
                Some(Awaited::Done | Awaited::Batch | Awaited::Chunk | Awaited::Checkpoint { .. }),
                Response::Done,
            ) => {}
            _ => {
                self.differences.baseline = None;
                self.give_up(if response == Response::Failed {
                    LinkProblem::Failed
                } else {
                    LinkProblem::Invalid
                });
            }
        }
        self.advance();
    }

    /// Tells the time of a monotonic clock. Safety does not depend on it.
    pub fn tick(&mut self, now_ms: u64) {
        let before_ms = self.timers.last_tick_ms.replace(now_ms).unwrap_or(now_ms);
        let elapsed_ms = now_ms.saturating_sub(before_ms).min(MAX_TICK_MS);
        self.timers.credit_ms = (self.timers.credit_ms + elapsed_ms).min(MAX_TICK_MS);
        self.check_timeouts(elapsed_ms);
        self.flush_when_idle(elapsed_ms);
        self.timers.since_ping_ms += elapsed_ms;
        if self.timers.since_ping_ms + TICK_MS > HEARTBEAT_MS {
            self.timers.since_ping_ms = 0;
            self.ask(Request::Ping, Awaited::Done);
        }
        self.advance();
    }

    fn check_timeouts(&mut self, elapsed_ms: u64) {
        self.timers.silent_ms += elapsed_ms;
        if self.timers.silent_ms >= SILENCE_MS
            && (self.link.is_some() || !self.gave_up && self.promised_at.is_some())
        {
            self.give_up(LinkProblem::Silent);
        }
        // Connections that keep breaking are never silent, but must not hold up flushes for ever.
        if let Some(interrupted_ms) = &mut self.timers.interrupted_ms {
            *interrupted_ms += elapsed_ms;
            self.gave_up |= *interrupted_ms >= STUCK_MS;
        }
        if let Some(link) = &mut self.link {
            link.stalled_ms += elapsed_ms;
            if link.stalled_ms >= STUCK_MS {
                self.give_up(LinkProblem::Stuck);
            }
        }
    }

    fn give_up(&mut self, problem: LinkProblem) {
        self.problem = Some(problem);
        self.gave_up = true;
        self.close_link();
    }

    /// Whatever the secondary has not flushed may be lost, and has to be sent again (PROTOCOL mirror-resync).
    pub(super) fn close_link(&mut self) {
        let Some(link) = self.link.take() else { return };
        self.actions.push_back(Action::Close(link.id));
        self.timers.interrupted_ms.get_or_insert(0);
        self.differences.unsent.merge(mem::take(&mut self.differences.unflushed));
        for awaited in link.awaited {
            if let Awaited::Flush { chunks, .. } | Awaited::Checkpoint { chunks } = awaited {
                self.differences.unsent.merge(chunks);
            }
        }
        self.cancel_verification();
    }

    pub(super) fn cancel_verification(&mut self) {
        let Some(verification) = self.running_verification() else { return };
        verification.state = VerificationState::Interrupted;
        for awaited in self.link.iter_mut().flat_map(|link| &mut link.awaited) {
            if let Awaited::Comparison(_) = awaited {
                *awaited = Awaited::CancelledComparison;
            }
        }
    }

    /// Sends a write of at most a chunk's length, or notes it for later.
    pub(super) fn forward(&mut self, offset: u64, data: &[u8]) {
        let sends = self.is_streaming() && !self.skips_writes();
        let chunks = if sends { &mut self.differences.unflushed } else { &mut self.differences.unsent };
        chunks.insert(offset / D::CHUNK_BYTES);
        chunks.insert((offset + data.len() as u64 - 1) / D::CHUNK_BYTES);
        let Some(link) = self.link.as_mut().filter(|_| sends) else { return };
        self.actions.push_back(Action::Send(link.id, Request::Write { offset, data: data.to_vec() }));
        link.batch_bytes += data.len() as u64;
        if link.batch_bytes >= D::CHUNK_BYTES / 2 {
            link.batch_bytes = 0;
            self.ask(Request::Ping, Awaited::Batch);
        }
    }

    fn is_congested(&self) -> bool {
        self.count_awaited(|awaited| matches!(awaited, Awaited::Batch)) >= MAX_BATCHES_IN_FLIGHT
    }

    /// A slow secondary throttles writes, or its resync might never finish. A stalled one gets them later.
    fn skips_writes(&self) -> bool {
        !self.waits_for_secondary()
            && self.link.as_ref().is_some_and(|link| link.stalled_ms >= RESYNC_STALL_MS)
            && self.is_congested()
    }

    /// Sends a request that has a response.
    pub(super) fn ask(&mut self, request: Request, awaited: Awaited) {
        if let Some(link) = &mut self.link {
            link.awaited.push_back(awaited);
            self.actions.push_back(Action::Send(link.id, request));
        }
    }

    pub(super) fn awaited(&self) -> impl Iterator<Item = &Awaited> {
        self.link.iter().flat_map(|link| &link.awaited)
    }

    pub(super) fn count_awaited(&self, counts: impl Fn(&Awaited) -> bool) -> usize {
        self.awaited().filter(|awaited| counts(awaited)).count()
    }

    pub(super) fn phase(&self) -> Option<Phase> {
        self.link.as_ref().map(|link| link.phase)
    }

    pub(super) fn secondary_marks(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.marks)
    }

    pub(super) fn enter(&mut self, phase: Phase) {
        if let Some(link) = &mut self.link {
            link.phase = phase;
        }
    }

    pub(super) fn is_streaming(&self) -> bool {
        matches!(self.phase(), Some(Phase::CatchingUp | Phase::Live))
    }
}
