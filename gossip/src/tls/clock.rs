//! The time by which certificates are checked: the cell's time in an agent, and the machine's clock in a client.

use std::{
    sync::OnceLock,
    time::{SystemTime, UNIX_EPOCH},
};

use rustls::{pki_types::UnixTime, time_provider::TimeProvider};

static CLOCK: OnceLock<fn() -> SystemTime> = OnceLock::new();

/// Makes this process check certificates and joining nodes by `clock`. Later calls have no effect.
pub fn use_clock(clock: fn() -> SystemTime) {
    CLOCK.get_or_init(|| clock);
}

pub(crate) fn now() -> SystemTime {
    CLOCK.get().map_or_else(SystemTime::now, |clock| clock())
}

pub(crate) fn unix_now() -> UnixTime {
    UnixTime::since_unix_epoch(now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

#[derive(Debug)]
pub(super) struct CertificateClock;

impl TimeProvider for CertificateClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix_now())
    }
}
