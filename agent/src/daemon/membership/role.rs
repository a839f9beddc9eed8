//! Handles the promotion or demotion of this node (PROTOCOL worker-certificate).
//!
//! The node obtains a certificate for its new role, and the agent re-executes itself so that nothing remains
//! in memory. On startup, it deletes the files that belong to its previous role.

use std::{fs, future::pending, time::Duration};

use agent_member::{
    cell::Cell,
    dir::{DataDir, HTTP_KEYS, ROTATION_KEYS, SURPLUS, WORKER, quarantine},
    identity::{Identity, IdentityError, IdentityHandle},
    join::certificates::{self, CertificateError},
    journal::Journal,
    retry::Retry,
};
use agent_node::observe::recording;
use sys::os::if_found;
use tokio::{sync::mpsc::UnboundedSender, time::sleep};

use crate::daemon::{AgentError, end::End};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The files that hold the ledger in any form. Neither role can use the other role's ledger.
const LEDGER: [&str; 5] = ["ledger.redb", "ledger.commits", "copy.redb", "copy.damaged", SURPLUS];
/// The other files that a worker must not have. A full node's history contains copies from other nodes and
/// events about all jobs.
const OF_FULL_NODES: [&str; 8] = [
    "authority.copy",
    "authority.json",
    ROTATION_KEYS,
    "audit.redb",
    "registries.json",
    HTTP_KEYS,
    "history",
    quarantine::DIRECTORY,
];

/// Deletes the files that do not belong to the role in the certificate. Returns whether the node is a worker.
pub(crate) fn tidy(dir: &DataDir, identity: &Identity) -> Result<bool, AgentError> {
    let is_worker = identity.credentials()?.is_of_worker();
    let mark = dir.join(WORKER);
    if is_worker == mark.exists() {
        return Ok(is_worker);
    }
    for path in LEDGER.iter().chain(OF_FULL_NODES.iter().filter(|_| is_worker)).map(|name| dir.join(name)) {
        let deleted = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        if_found(deleted).map_err(|source| AgentError::Io { what: "delete", path, source })?;
    }
    // Change the marker last, so that an interrupted cleanup is repeated at the next start.
    let sync = || fs::File::open(dir.path())?.sync_all();
    let marked = sync().and_then(|()| if is_worker { fs::write(&mark, "") } else { fs::remove_file(&mark) });
    marked.and_then(|()| sync()).map_err(|source| AgentError::Io { what: "change", path: mark, source })?;
    Ok(is_worker)
}

/// Restarts the agent once the node has obtained a certificate for a different role. Never returns.
pub(crate) async fn follow(cell: Cell, held: IdentityHandle, journal: Journal, ends: UnboundedSender<End>) {
    let was_worker = cell.peers.is_worker_here();
    let mut retry = Retry::new(&journal, "cannot get a certificate for this node's new role", RETRY_INTERVAL);
    loop {
        let differs =
            || cell.state().roster.get(&cell.me()).is_some_and(|me| me.worker.is_some() != was_worker);
        if !differs() {
            retry.reset();
        }
        tokio::select! {
            () = cell.wait_until(differs) => {}
            () = cell.called_worker.notified() => {}
        }
        let pause = match renew(&cell, &held, was_worker).await {
            Ok(true) => break,
            Ok(false) => RETRY_INTERVAL,
            Err(error) => retry.failed(error),
        };
        sleep(pause).await;
    }
    recording::copy_now(journal.history(), &cell).await;
    // If the receiver is gone, the agent is already shutting down.
    let _ = ends.send(End::NewRole);
    pending().await
}

/// Requests a certificate from another node, and stores it if it is for a different role. Returns whether the
/// role changed.
#[expect(clippy::result_large_err, reason = "this runs too rarely for the size to matter")]
async fn renew(cell: &Cell, held: &IdentityHandle, was_worker: bool) -> Result<bool, CertificateError> {
    let identity = held.identity();
    let key = gossip::tls::Key::from_pem(&identity.key)?;
    let certificate = certificates::from_others(cell, &key, &identity.cell).await?;
    let new = Identity { certificate: certificate.clone(), ..identity };
    if new.credentials().map_err(IdentityError::Make)?.is_of_worker() == was_worker {
        return Ok(false);
    }
    // Drop the authority's key, or the restarted agent could issue itself a full node's certificate.
    held.drop_authority()?;
    held.store_certificate(certificate)?;
    Ok(true)
}
