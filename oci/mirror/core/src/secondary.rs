//! The copy that receives the primary's writes.

use model::mirror::{Epoch, Progress};

use crate::{
    disk::{Baseline, Chunked, Digest, Disk, DiskError, Stored},
    message::{Greeting, LinkId, MAX_COMPARED_CHUNKS, Request, Response},
};

/// The state machine of a secondary. Only the primary decides its size.
///
/// The shell passes each request to [`Secondary::receive`], and sends the responses in order. It also sends
/// [`Response::Heartbeat`] every [`HEARTBEAT_MS`](crate::HEARTBEAT_MS), even while `receive` waits for the disk.
#[derive(Debug)]
pub struct Secondary<D> {
    disk: D,
    stored: Stored,
    link: Option<LinkId>,
    phase: Phase,
    failure: Option<DiskError>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No changes are accepted.
    Idle,
    /// The primary acknowledges flushes alone, so its writes leave a mix of old and new data here.
    Resyncing,
    /// The primary's flushes wait for this copy, so a power cut could leave any subset of the arriving writes.
    Following,
}

/// Why the shell must close a connection, after it has sent [`Rejection::response`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    #[error("the primary has been replaced")]
    Fenced,
    #[error("a newer connection has replaced this one")]
    Superseded,
    #[error("the primary sent an invalid request")]
    Invalid,
    /// The secondary accepts nothing more, and its process should end.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl Rejection {
    /// The last message of the connection.
    pub fn response(&self) -> Option<Response> {
        match self {
            Rejection::Fenced => Some(Response::Fenced),
            Rejection::Disk(_) => Some(Response::Failed),
            Rejection::Superseded | Rejection::Invalid => None,
        }
    }
}

impl<D: Disk> Secondary<D> {
    /// Takes over a copy, which no other primary or secondary may use at the same time.
    pub fn new(disk: D, mut stored: Stored) -> Self {
        // Only the progress shows that a copy has gone back in time, and it does not cover half a resync. Without
        // a baseline, the primary compares all chunks (PROTOCOL mirror-position).
        if disk.progress().is_none() || !stored.consistent {
            stored.baseline = None;
        }
        Secondary { disk, stored, link: None, phase: Phase::Idle, failure: None }
    }

    /// The state of the copy.
    pub fn stored(&self) -> Stored {
        self.stored
    }

    /// The size of the disk image.
    pub fn bytes(&self) -> u64 {
        self.disk.bytes()
    }

    /// Whether the primary has found that the copy lacks no acknowledged write, and waits for it.
    pub fn is_following(&self) -> bool {
        self.phase == Phase::Following
    }

    /// Carries out a request from an authenticated connection.
    pub fn receive(&mut self, link: LinkId, request: Request) -> Result<Option<Response>, Rejection> {
        if let Some(error) = &self.failure {
            return Err(error.clone().into());
        }
        let result = self.apply(link, request);
        match &result {
            Err(Rejection::Disk(error)) => self.failure = Some(error.clone()),
            Err(Rejection::Invalid) => self.link = None,
            _ => {}
        }
        result
    }

    fn apply(&mut self, link: LinkId, request: Request) -> Result<Option<Response>, Rejection> {
        match request {
            Request::Hello { epoch } => return self.greet(link, epoch).map(Some),
            _ if self.link != Some(link) => return Err(Rejection::Superseded),
            Request::Ping => {}
            Request::Begin { baseline, bytes, resync } => self.begin(baseline, bytes, resync)?,
            _ if self.phase == Phase::Idle => return Err(Rejection::Invalid),
            Request::Write { offset, data } => return self.write(offset, &data).map(|()| None),
            Request::Compare { first, count, digest } => return self.compare(first, count, digest).map(Some),
            Request::Grow { bytes } if bytes < self.disk.bytes() => return Err(Rejection::Invalid),
            Request::Grow { bytes } => self.disk.resize(bytes)?,
            Request::Checkpoint => self.access(D::sync)?,
            Request::Flush => self.flush(None)?,
            Request::FlushAt(progress) => self.flush(Some(progress))?,
            Request::Seal => {
                self.access(D::sync)?;
                self.store(Stored { baseline: Some(Baseline::Sealed(self.stored.epoch)), ..self.stored })?;
                self.phase = Phase::Idle;
            }
        }
        Ok(Some(Response::Done))
    }

    /// PROTOCOL mirror-fencing
    fn greet(&mut self, link: LinkId, epoch: Epoch) -> Result<Response, Rejection> {
        if epoch < self.stored.epoch {
            return Err(Rejection::Fenced);
        }
        self.store(Stored { epoch, ..self.stored })?;
        self.link = Some(link);
        self.phase = Phase::Idle;
        let progress = Some(self.disk.progress().unwrap_or_default());
        Ok(Response::Welcome(Greeting { stored: self.stored, progress }))
    }

    fn flush(&mut self, progress: Option<Progress>) -> Result<(), DiskError> {
        if progress != self.disk.progress() {
            self.access(|disk| disk.mark(progress))?;
        }
        self.access(D::sync)?;
        self.store(Stored { consistent: true, ..self.stored })?;
        self.phase = Phase::Following;
        Ok(())
    }

    fn begin(&mut self, baseline: Baseline, bytes: u64, resync: bool) -> Result<(), DiskError> {
        self.phase = if resync { Phase::Resyncing } else { Phase::Following };
        self.store(Stored { baseline: Some(baseline), ..self.stored })?;
        if bytes < self.disk.bytes() {
            self.prepare_change()?;
        }
        if bytes != self.disk.bytes() {
            self.disk.resize(bytes)?;
        }
        // A chunk that compares equal is never sent, so it must not be equal only in the page cache.
        self.access(D::sync)
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), Rejection> {
        if !self.disk.contains(offset, data) {
            return Err(Rejection::Invalid);
        }
        self.prepare_change()?;
        debug_assert!(
            self.phase == Phase::Following || !self.stored.consistent,
            "a copy is marked as inconsistent before a resync changes it"
        );
        Ok(self.access(|disk| disk.write(offset, data))?)
    }

    fn compare(&mut self, first: u64, count: u64, digest: Digest) -> Result<Response, Rejection> {
        if count > MAX_COMPARED_CHUNKS || first.saturating_add(count) > self.disk.chunks() {
            return Err(Rejection::Invalid);
        }
        let mut differing = 0;
        for index in 0..count {
            if self.access(|disk| disk.digest(first + index))? != digest {
                differing |= 1 << index;
            }
        }
        Ok(Response::Compared { differing })
    }

    /// PROTOCOL mirror-resync
    fn prepare_change(&mut self) -> Result<(), DiskError> {
        if self.phase == Phase::Resyncing {
            self.store(Stored { consistent: false, ..self.stored })?;
        }
        Ok(())
    }

    /// Accesses the disk image. After an error its contents are unknown, so only a whole resync makes it usable.
    fn access<T>(&mut self, access: impl FnOnce(&mut D) -> Result<T, DiskError>) -> Result<T, DiskError> {
        access(&mut self.disk).inspect_err(|_| {
            self.stored = Stored { consistent: false, baseline: None, ..self.stored };
            // If this fails too, the primary still sends everything again that was not acknowledged.
            let _ = self.disk.store(&self.stored);
        })
    }

    fn store(&mut self, stored: Stored) -> Result<(), DiskError> {
        debug_assert!(stored.epoch >= self.stored.epoch, "the epoch of a copy never goes down");
        if stored != self.stored {
            self.disk.store(&stored)?;
            self.stored = stored;
        }
        Ok(())
    }
}
