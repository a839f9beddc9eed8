//! Images in the cell: names are resolved to digests, a node downloads missing blobs from nodes that have them,
//! and loaded images are kept on several nodes.
//!
//! Content from other nodes becomes visible only when its digest and size are verified (`oci_image::content`). It
//! uses separate streams with a lower priority than all other traffic between two nodes.
//!
//! [`Images`] is the handle for all of this, and [`registry`] is the client for registries. This crate must
//! not know about containers or the handlers of requests.
#![forbid(unsafe_code)]

mod availability;
mod fetch;
pub mod names;
mod peer_requests;
mod prune;
mod pull;
mod push;
pub mod registry;
mod replica_check;
mod replicate;
mod seeds;
mod serve;
pub mod start;
mod tenants;
mod verify;
mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use agent_core::event::Event;
use agent_member::{cell::Cell, handles::node_handle::NodeHandle, journal::Journal};
use host::{lanes::Lanes, sync::locked};
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
};
use oci_image::{
    content::{self, Store},
    digest::Digest,
    reference::Reference,
};
use tokio::{
    sync::{Semaphore, watch},
    task::spawn_blocking,
};

use crate::registry::Registries;

pub use crate::{
    fetch::{
        FetchError,
        shared_fetch::{FetchPhase, Fetched},
    },
    names::{CellImage, CellImages, FILE_SCHEME, PrivateImage, variants::own_manifest},
    prune::{EndedRuns, GcPolicy, collect_garbage},
    pull::{PullProgress, PulledImage},
    push::Push,
    replica_check::maintain_replicas,
    replicate::ReplicaProgress,
    serve::handle_request,
    start::start,
    workers::handle_for_worker,
};

/// The maximum number of stored blobs sent to other nodes concurrently. Further requests wait briefly, and
/// are then rejected as busy.
const MAX_OUTGOING_BLOBS: usize = 8;
/// The maximum number of image digests in a node's report.
const MAX_REPORTED_IMAGES: usize = 256;

/// Timeouts and intervals of the communication with other nodes. Tests use shorter ones.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    /// How long to wait for the response to a request.
    pub request_timeout: Duration,
    /// How long to wait for further responses once every blob is located, to have more sources to choose
    /// from.
    pub extra_answers_timeout: Duration,
    /// The timeout for a blob's first byte and for each chunk (see `transfer`). It is also the interval over
    /// which the rate of a node that relays its pull is measured.
    pub chunk_timeout: Duration,
    /// Time until nodes are asked again for an image that none of them had. It doubles with each attempt, up to
    /// 32 times this value.
    pub retry_interval: Duration,
    /// Time between two checks whether loaded images have enough replicas.
    pub replica_check_interval: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            request_timeout: Duration::from_secs(1),
            extra_answers_timeout: Duration::from_millis(20),
            chunk_timeout: Duration::from_secs(5),
            retry_interval: Duration::from_millis(500),
            replica_check_interval: Duration::from_secs(60),
        }
    }
}

/// The images of this node, and access to those of other nodes. Clones share their state.
#[derive(Clone)]
pub struct Images {
    inner: Arc<Inner>,
    /// The owner who is charged for new content. See [`Images::charged_to`].
    owner: Option<String>,
}

struct Inner {
    store: Arc<Store>,
    node: NodeHandle,
    journal: Journal,
    timing: Timing,
    cell: Cell,
    registries: Registries,
    resolutions: names::resolutions::Resolutions,
    /// Running fetches.
    fetches: Mutex<BTreeMap<fetch::shared_fetch::FetchKey, watch::Sender<FetchPhase>>>,
    /// Held during the transfer of a blob, so that two images do not download it twice.
    blob_locks: Lanes<1>,
    /// Blobs that this node pulls from a registry, or is about to.
    pulls: Mutex<BTreeMap<Digest, fetch::pull_claims::Pull>>,
    /// The number of blobs that each node is currently sending to this one.
    active_sources: Mutex<BTreeMap<NodeId, usize>>,
    /// The complete files of unfinished pushes.
    pushed: push::ReceivedFiles,
    turns: fetch::turns::Turns,
    outgoing: Semaphore,
    /// The blobs that a repository has delivered to prove that it has them, with the repository's name.
    proven: Mutex<BTreeSet<(String, Digest)>>,
    /// Lets each tenant download one such proof at a time.
    proofs: Lanes<1>,
    /// The distant nodes on which image names were found recently, by the digest of the manifest.
    distant_holders: Mutex<BTreeMap<Digest, fetch::DistantHolder>>,
    /// Images that were fetched since the agent's start.
    fetched: Mutex<BTreeSet<Digest>>,
    /// Changes each time that an image may have become available, on any node.
    changed: watch::Sender<u64>,
}

impl Images {
    pub fn new(
        store: Arc<Store>,
        node: NodeHandle,
        journal: Journal,
        cell: Cell,
        registries: Registries,
        timing: Timing,
    ) -> Images {
        let inner = Inner {
            store,
            node,
            journal,
            cell,
            registries,
            timing,
            resolutions: names::resolutions::Resolutions::default(),
            fetches: Mutex::default(),
            blob_locks: Lanes::new(),
            pulls: Mutex::default(),
            active_sources: Mutex::default(),
            pushed: push::ReceivedFiles::default(),
            turns: fetch::turns::Turns::new(),
            outgoing: Semaphore::new(MAX_OUTGOING_BLOBS),
            proven: Mutex::default(),
            proofs: Lanes::new(),
            distant_holders: Mutex::default(),
            fetched: Mutex::default(),
            changed: watch::Sender::new(0),
        };
        Images { inner: Arc::new(inner), owner: None }
    }

    /// Returns this node's content store.
    pub fn store(&self) -> &Arc<Store> {
        &self.inner.store
    }

    /// Changes each time that an image may have become available, on any node.
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }

    /// The digests of all complete images on this node, for its report. If there are too many, named images
    /// come first.
    pub async fn complete_images(&self) -> BTreeSet<String> {
        let used = self.inner.node.read(|core| core.images()).await.unwrap_or_default();
        let images = self.clone();
        let whole = spawn_blocking(move || {
            let named = images.inner.store.list().map(|listing| listing.names).unwrap_or_default();
            let fetched = locked(&images.inner.fetched).clone();
            let used = used.iter().filter_map(|digest| digest.parse().ok());
            let mut seen = BTreeSet::new();
            let all = named.into_iter().map(|named| named.digest).chain(fetched).chain(used);
            let whole = all.filter(|digest| seen.insert(*digest) && images.is_complete(digest));
            whole.take(MAX_REPORTED_IMAGES).map(|digest| digest.to_string()).collect()
        });
        whole.await.unwrap_or_default()
    }

    /// Whether the image has all its blobs.
    fn is_complete(&self, digest: &Digest) -> bool {
        self.inner.store.missing_blobs(digest).is_ok_and(|missing| missing.is_empty())
    }

    /// Runs `work` on the store in a blocking thread.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, content::Error> + Send + 'static,
    ) -> Result<T, Refusal> {
        let store = self.inner.store.clone();
        spawn_blocking(move || work(&store)).await.map_err(agent_ending)?.map_err(invalid)
    }

    fn notify_changed(&self) {
        self.inner.changed.send_modify(|times| *times += 1);
    }

    /// A node's name, for messages.
    pub fn node_name(&self, node: NodeId) -> String {
        self.inner.cell.name(node)
    }

    /// Returns a registry's name for messages that would otherwise name a node.
    fn registry_name(&self, reference: &Reference) -> String {
        format!("registry {}", self.inner.registries.registry_host(reference))
    }

    fn node_names(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<String> {
        let mut names: Vec<String> = nodes.into_iter().map(|node| self.node_name(node)).collect();
        names.sort();
        names
    }
}

/// Reports the images of this node to its core, for as long as the agent runs.
pub async fn report(images: Images, node: NodeHandle) {
    let mut changed = images.changed();
    loop {
        changed.mark_unchanged();
        node.tell(Event::ImagesChanged(images.complete_images().await));
        if changed.changed().await.is_err() {
            return;
        }
    }
}

/// Formats a number of bytes for messages: `40 MiB`, `1.5 GiB`.
fn format_bytes(n: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let unit = (1..UNITS.len()).rev().find(|unit| n >= 1 << (10 * unit)).unwrap_or(0);
    let whole = n >> (10 * unit);
    match unit {
        0 => format!("{n} B"),
        unit if whole < 10 => format!("{whole}.{} {}", ((n * 10) >> (10 * unit)) % 10, UNITS[unit]),
        unit => format!("{whole} {}", UNITS[unit]),
    }
}

fn agent_ending<T>(_: T) -> Refusal {
    invalid("the agent is shutting down")
}

fn invalid(error: impl std::fmt::Display) -> Refusal {
    Refusal::new(ErrorCode::Invalid, error, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_short() {
        let shown: Vec<String> = [0, 1023, 1024, 1536, 40 << 20, 3 << 30, 1 << 50].map(format_bytes).into();
        assert_eq!(shown, ["0 B", "1023 B", "1.0 KiB", "1.5 KiB", "40 MiB", "3.0 GiB", "1024 TiB"]);
    }
}
