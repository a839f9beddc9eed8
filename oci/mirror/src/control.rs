//! The process's side of the control socket, which only root can open.

use std::{
    io,
    os::unix::net::{UnixListener, UnixStream},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use mirror_core::VerificationMode;
use parking_lot::{Condvar, Mutex};

use crate::{
    exit, files,
    orders::{Call, End, Orders, Response, Status},
};

const MAX_CALLS: usize = 16;
const MAX_WAIT: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after `accept` has failed, which means that the node is short of memory or descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A primary or a secondary. Each method publishes its effect before it returns.
pub(crate) trait Controlled: Send + Sync {
    fn published(&self) -> &Published;
    fn update(&self, orders: &Orders);
    fn verify(&self, mode: VerificationMode) -> io::Result<()>;
    /// Flushes the copy, and accepts no more writes.
    fn stop(&self) -> io::Result<()>;
}

/// The latest status, which the agent can read without waiting for the disk.
pub(crate) struct Published {
    status: Mutex<Status>,
    changed: Condvar,
    last_call: Mutex<Instant>,
}

impl Published {
    pub(crate) fn new(status: Status) -> Published {
        Published { status: status.into(), changed: Condvar::new(), last_call: Instant::now().into() }
    }

    /// Replaces everything except `stalled`.
    pub(crate) fn set(&self, mut status: Status) {
        let mut current = self.status.lock();
        status.stalled = current.stalled;
        if *current != status {
            *current = status;
            self.changed.notify_all();
        }
    }

    /// The agent sees this at the end of its long poll.
    pub(crate) fn set_stalled(&self, stalled: bool) {
        self.status.lock().stalled = stalled;
    }

    /// When an agent last made a call.
    pub(crate) fn last_call(&self) -> Instant {
        *self.last_call.lock()
    }
}

pub(crate) fn serve(listener: &UnixListener, copy: &Arc<dyn Controlled>) -> ! {
    let calls = Arc::new(());
    loop {
        let Ok((stream, _)) = listener.accept() else {
            thread::sleep(ACCEPT_PAUSE);
            continue;
        };
        *copy.published().last_call.lock() = Instant::now();
        if Arc::strong_count(&calls) <= MAX_CALLS {
            let slot = calls.clone();
            let copy = copy.clone();
            // After any failure, the agent sees a closed connection.
            let _ = thread::Builder::new().spawn(move || {
                let _slot = slot;
                respond(&stream, &*copy)
            });
        }
    }
}

fn respond(stream: &UnixStream, copy: &dyn Controlled) -> io::Result<()> {
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    let call = files::read_line(stream)?;
    let response: Response = handle(&call, copy).map_err(|why| why.to_string());
    let sent = files::write_line(stream, &response);
    if call == Call::Stop && response.is_ok() {
        exit::now(&End::Stopped);
    }
    sent
}

fn handle(call: &Call, copy: &dyn Controlled) -> io::Result<Status> {
    let Published { status, changed, .. } = copy.published();
    match call {
        Call::Status => {}
        Call::Update(orders) => copy.update(orders),
        Call::Wait(known) => {
            changed.wait_while_for(&mut status.lock(), |status| status == known, MAX_WAIT);
        }
        Call::Verify { repair: true, .. } => copy.verify(VerificationMode::Repair)?,
        Call::Verify { in_background: true, .. } => copy.verify(VerificationMode::Background)?,
        Call::Verify { .. } => copy.verify(VerificationMode::Check)?,
        Call::Stop => {
            copy.stop()?;
            exit::record(&End::Stopped);
        }
        Call::Abort => exit::now(&End::Aborted),
    }
    Ok(status.lock().clone())
}
