//! Lets a command clean up before a signal ends it.

use crate::{
    failure::Failure,
    os::{Signal, SignalKind, signal},
};

/// The signals that end a command.
pub(crate) struct Signals([(u8, Signal); 3]);

impl Signals {
    pub(crate) fn new() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(Failure::system("handle signals"));
        Ok(Signals([
            (1, listen(SignalKind::hangup())?),
            (2, listen(SignalKind::interrupt())?),
            (15, listen(SignalKind::terminate())?),
        ]))
    }

    /// The number of the next signal.
    pub(crate) async fn next(&mut self) -> u8 {
        let [hangup, interrupt, terminate] = &mut self.0;
        tokio::select! {
            // A signal carries no data.
            _ = hangup.1.recv() => hangup.0,
            // A signal carries no data.
            _ = interrupt.1.recv() => interrupt.0,
            // A signal carries no data.
            _ = terminate.1.recv() => terminate.0,
        }
    }
}
