//! Passes the deadlines of strict singletons to their shims.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use agent_core::event::RunId;
use host::sync::locked;
use oci::bundle;
use tokio::task::spawn_blocking;

use super::Containers;

/// The latest deadline of each run, in monotonic milliseconds. It is kept in memory because leases are also
/// renewed while the image is being fetched, before there is a bundle.
#[derive(Default)]
pub struct Deadlines(Mutex<BTreeMap<RunId, u64>>);

impl Deadlines {
    pub(super) fn set(&self, run: RunId, kill_at_ms: u64) {
        locked(&self.0).insert(run, kill_at_ms);
    }

    /// Returns a run's deadline, or 0 if it no longer has one.
    pub(super) fn get(&self, run: RunId) -> u64 {
        locked(&self.0).get(&run).copied().unwrap_or(0)
    }

    pub(super) fn forget(&self, run: RunId) {
        locked(&self.0).remove(&run);
    }
}

/// Writes a deadline to the run's bundle without making the node's loop wait for the disk. If the write
/// fails, the previous deadline stays in force.
pub(super) fn renew(containers: Arc<Containers>, run: RunId, kill_at_ms: u64) {
    containers.deadlines.set(run, kill_at_ms);
    spawn_blocking(move || {
        let bundle = containers.bundle(run);
        match bundle.renew_lease(containers.deadlines.get(run)) {
            Ok(()) => {}
            // The run has not started yet, or has already ended.
            Err(bundle::Error::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!("cannot renew the lease of {run}: {error}"),
        }
    });
}
