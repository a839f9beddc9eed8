//! Transfers one blob, trying one node after another until it is complete. If no node has the blob, it comes
//! from a node that is pulling it, or else from the image's registry.

mod download;
mod pace;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
};

use host::lanes::Place;
use model::{
    error::{ErrorCode, Refusal},
    ids::NodeId,
    task::symptom::PullFailure,
    util::text::list,
};
use oci_image::{
    content::{self, ImageBlob, IncomingBlob, Lease},
    digest::Digest,
    reference::Reference,
};
use tokio::{
    sync::watch,
    task::{JoinError, spawn_blocking},
    time::{Instant, sleep},
};

use self::download::{CHUNK_BYTES, MinRate, write_chunk};
use crate::{
    FetchError, Images,
    fetch::{
        pull_claims::{Origin, PullClaim},
        shared_fetch::FetchPhase,
        turns::Slot,
    },
    locked,
    registry::{BlobDownload, Order, RegistryError},
};

pub(crate) use self::download::update_progress;

/// Bytes that a node must send within `Timing::chunk_timeout`, or it counts as stuck. If another node has the blob too,
/// it must send a whole chunk.
const MIN_CHUNK_BYTES: usize = 16 << 10;
/// A source with this many failures is not tried again for this blob. A source that sends nothing, or wrong
/// content, reaches the limit at once.
const MAX_FAILURES: u32 = 3;
/// How many failures wrong content from the registry counts as. The registry gets a second chance, because
/// the content may have been corrupted in transit.
const REGISTRY_MISMATCH_WEIGHT: u32 = 2;
/// After this many `busy` responses, the blob is located again, because more nodes may have it by now.
const MAX_BUSY_ANSWERS: u32 = 4;
/// After a failure, the same blob is not requested from the registry for this many times
/// `Timing::retry_interval`.
const FAILURE_RETRY_FACTOR: u32 = 60;

/// How the download from one source ended.
enum TransferEnd {
    Complete,
    /// The transfer broke off. The bytes received so far can be used.
    Interrupted(String),
    /// The source has other content under that digest, or none.
    Invalid(String),
    /// The node pulls the blob, but is gone or too slow. The bytes received so far can be used.
    Left(String),
    /// A mirror began to respond and then failed. The registry itself may still work.
    MirrorFailed(String),
    /// The node has no free slot for another transfer.
    Busy,
    /// The registry has failed. The bytes received so far can be used.
    RegistryFailed(RegistryError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Registry,
    Node(NodeId),
}

#[derive(Debug, Default)]
struct Failures {
    count: u32,
    /// The reason for the latest failure.
    why: String,
}

/// A source that is in use.
enum Chosen {
    Node(ActiveSource, MinRate),
    Registry(RegistryPull),
}

struct Transfer<'a> {
    images: &'a Images,
    /// The image's name.
    image: &'a str,
    blob: ImageBlob,
    lock: &'a BlobLock,
    slot: Slot<'a>,
    /// The image's registry reference, if its name has a registry.
    registry: Option<Reference>,
    /// Nodes that have the blob.
    nodes: Vec<NodeId>,
    incoming: Option<IncomingBlob>,
    /// The sources of the bytes received so far.
    contributors: BTreeSet<Source>,
    /// Some bytes are from an earlier transfer. Their source is not known.
    resumed: bool,
    /// Whether the next source must send the whole blob. This is set when a blob assembled from several
    /// sources was corrupt, to identify the culprit.
    single_source: bool,
    failures: BTreeMap<Source, Failures>,
    /// The code of the registry's latest error.
    registry_error: Option<ErrorCode>,
    busy_answers: u32,
    phase: &'a watch::Sender<FetchPhase>,
}

impl Images {
    /// Fetches one blob from one of `nodes`, or else from the image's registry. The returned lease protects
    /// it from garbage collection.
    pub(crate) async fn transfer(
        &self,
        image: &str,
        blob: ImageBlob,
        nodes: Vec<NodeId>,
        phase: &watch::Sender<FetchPhase>,
    ) -> Result<Lease, FetchError> {
        let registry = self.inner.registries.reference(image);
        let registry_host =
            registry.as_ref().map(|it| self.inner.registries.registry_host(it)).unwrap_or_default();
        let lock = self.lock_blob(blob.digest, &registry_host).await;
        let slot = if nodes.is_empty() {
            self.inner.turns.registry_slot(&registry_host).await
        } else {
            self.inner.turns.node_slot().await
        };
        let mut lease = self.inner.store.lease();
        lease.pin(&blob.digest);
        let already_here =
            |bytes| update_progress(phase, |it| it.bytes_total = it.bytes_total.saturating_sub(bytes));
        if self.has_blob(&blob) {
            // The fetch of another image has stored it meanwhile.
            already_here(blob.size.unwrap_or_default());
            return Ok(lease);
        }
        let refused = |why: Refusal| FetchError::Store { image: image.to_owned(), why: why.message };
        self.charge_blob(blob.digest, blob.size.unwrap_or_default()).await.map_err(refused)?;
        let incoming = self.resume(image, &blob, &lock).await?;
        let present = incoming.as_ref().map_or(0, IncomingBlob::received);
        already_here(present);
        let transfer = Transfer {
            images: self,
            image,
            blob,
            lock: &lock,
            slot,
            registry,
            nodes,
            incoming,
            contributors: BTreeSet::new(),
            resumed: present > 0,
            single_source: false,
            failures: BTreeMap::new(),
            registry_error: None,
            busy_answers: 0,
            phase,
        };
        let lease = transfer.run(lease).await?;
        // The size of a manifest is known only now.
        let size = self.inner.store.blob_size(&blob.digest).unwrap_or_default();
        if let Err(why) = self.charge_blob(blob.digest, size).await {
            self.blocking(move |store| lease.abandon(store)).await.map_err(refused)?;
            return Err(refused(why));
        }
        Ok(lease)
    }
}

impl Transfer<'_> {
    async fn run(mut self, mut lease: Lease) -> Result<Lease, FetchError> {
        loop {
            let Some(chosen) = self.choose().await? else { continue };
            let before = self.received();
            let (source, end) = match &chosen {
                Chosen::Node(ActiveSource { node, .. }, min_rate) => {
                    (Source::Node(*node), self.download(*node, min_rate).await)
                }
                Chosen::Registry(pull) => (Source::Registry, self.pull(pull).await),
            };
            let gained = self.received() > before;
            if gained {
                self.contributors.insert(source);
            }
            if let Ok(TransferEnd::RegistryFailed(error)) = &end {
                self.registry_error = Some(error.code());
            }
            match end.map_err(|error| store_failed(self.image, error))? {
                TransferEnd::Complete => {
                    let is_stored;
                    (lease, is_stored) = self.store(lease, source).await?;
                    if is_stored {
                        return Ok(lease);
                    }
                }
                TransferEnd::Interrupted(why) => {
                    self.fail(source, if gained { 1 } else { MAX_FAILURES }, why);
                }
                // The node has left the pull to another node, but may have the blob later.
                TransferEnd::Invalid(why) if matches!(chosen, Chosen::Node(_, MinRate::Registry(_))) => {
                    self.fail(source, 1, why);
                }
                TransferEnd::Invalid(why) | TransferEnd::Left(why) => self.fail(source, MAX_FAILURES, why),
                TransferEnd::MirrorFailed(why) => self.fail(source, 1, why),
                TransferEnd::Busy => {
                    drop(chosen);
                    self.wait_while_busy().await;
                }
                TransferEnd::RegistryFailed(error) if gained => self.fail(source, 1, error.to_string()),
                TransferEnd::RegistryFailed(error) => {
                    let quiet = self.images.inner.timing.retry_interval * FAILURE_RETRY_FACTOR;
                    self.images.inner.registries.note_failure(self.image, &self.blob.digest, &error, quiet);
                    self.fail(source, MAX_FAILURES, error.to_string());
                }
            }
        }
    }

    fn is_usable(&self, source: Source) -> bool {
        self.failures.get(&source).is_none_or(|failures| failures.count < MAX_FAILURES)
    }

    fn usable(&self, nodes: &[NodeId]) -> Vec<NodeId> {
        nodes.iter().copied().filter(|node| self.is_usable(Source::Node(*node))).collect()
    }

    fn choose_node(&self, nodes: &[NodeId]) -> Option<ActiveSource> {
        let failures = |node| self.failures.get(&Source::Node(node)).map_or(0, |failures| failures.count);
        self.images.choose_node(nodes, failures, &self.blob.digest)
    }

    /// Chooses the next source. Returns `None` if more nodes have the blob now, and the caller should choose
    /// again.
    async fn choose(&mut self) -> Result<Option<Chosen>, FetchError> {
        let nodes = self.usable(&self.nodes);
        if let Some(active) = self.choose_node(&nodes) {
            let min_bytes = if nodes.len() > 1 { CHUNK_BYTES } else { MIN_CHUNK_BYTES };
            return Ok(Some(Chosen::Node(active, MinRate::Bytes(min_bytes))));
        }
        let Some(reference) = self.registry.clone().filter(|_| self.is_usable(Source::Registry)) else {
            return Err(self.all_sources_failed());
        };
        let images = self.images;
        let registry_host = images.inner.registries.registry_host(&reference);
        images.inner.turns.switch_to_registry(&mut self.slot, &registry_host).await;
        let claim = self.images.claim_pull(self.blob.digest);
        let others = self.usable(&self.images.other_nodes());
        match self.images.find_origin(&self.blob, others).await {
            Origin::Stored(nodes) => {
                self.nodes = nodes;
                Ok(None)
            }
            Origin::Pulling(nodes) => {
                Ok(self.choose_node(&nodes).map(|active| Chosen::Node(active, MinRate::Registry(reference))))
            }
            Origin::Registry => {
                if self.incoming.is_none() {
                    self.incoming = self.images.resume(self.image, &self.blob, self.lock).await?;
                }
                if let Some(blob) = &self.incoming {
                    claim.begin(blob).map_err(|error| store_failed(self.image, error))?;
                }
                // The earlier failure may have come from a mirror, so retry with the registry first.
                let has_failed = self.failures.contains_key(&Source::Registry);
                let order = if has_failed { Order::RegistryFirst } else { Order::MirrorsFirst };
                Ok(Some(Chosen::Registry(RegistryPull { reference, order, claim })))
            }
        }
    }

    fn received(&self) -> u64 {
        self.incoming.as_ref().map_or(0, IncomingBlob::received)
    }

    /// What has arrived so far, or an empty blob of this size.
    fn take_incoming(&mut self, size: u64) -> Result<IncomingBlob, content::Error> {
        self.incoming.take().map_or_else(|| self.images.inner.store.receive_blob(&self.blob, size), Ok)
    }

    /// Verifies and stores the complete blob, whose last bytes came from `source`. Returns false if the
    /// content does not match the digest.
    async fn store(&mut self, mut lease: Lease, source: Source) -> Result<(Lease, bool), FetchError> {
        let Some(blob) = self.incoming.take() else { return Ok((lease, false)) };
        let size = blob.size();
        let store = self.images.inner.store.clone();
        let done = self.lock.blocking(move || (store.store_blob(blob, &mut lease), lease)).await;
        let (stored, lease) = done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        match stored {
            Ok(()) => return Ok((lease, true)),
            Err(content::Error::Mismatch { .. }) => {}
            Err(error) => return Err(store_failed(self.image, error)),
        }
        self.subtract_progress(size);
        self.report_mismatch();
        let is_source_known = self.contributors.len() <= 1 && !self.resumed;
        self.contributors.clear();
        self.resumed = false;
        self.single_source = !is_source_known;
        if is_source_known {
            let name = self.source_name(source);
            let why = "sent content that does not match the digest";
            match source {
                Source::Node(_) => self.fail(source, MAX_FAILURES, why.to_string()),
                Source::Registry => self.fail(source, REGISTRY_MISMATCH_WEIGHT, format!("{name} {why}")),
            }
        }
        Ok((lease, false))
    }

    fn report_mismatch(&self) {
        let mut from: Vec<String> =
            self.contributors.iter().map(|source| self.source_name(*source)).collect();
        from.extend(self.resumed.then(|| "an earlier attempt".to_string()));
        let ImageBlob { what, digest, .. } = self.blob;
        let from = list(&from);
        let text =
            format!("discarded {what} {digest} of {} from {from}: it does not match its digest", self.image);
        tracing::warn!("{text}");
        self.images.inner.journal.node("image_mismatch", self.images.public_text(&text));
    }

    fn fail(&mut self, source: Source, weight: u32, why: String) {
        let failures = self.failures.entry(source).or_default();
        failures.count += weight;
        failures.why = why;
        if self.single_source
            && let Some(part) = self.incoming.take()
        {
            self.subtract_progress(part.received());
            part.discard();
            self.contributors.clear();
        }
    }

    async fn wait_while_busy(&mut self) {
        self.busy_answers += 1;
        sleep(self.images.inner.timing.retry_interval).await;
        if self.busy_answers.is_multiple_of(MAX_BUSY_ANSWERS) {
            let mut locations = self.images.locate_blobs(&[self.blob.digest]).await;
            if let Some(nodes) = locations.nodes.remove(&self.blob.digest) {
                self.nodes = nodes;
            }
        }
    }

    fn add_progress(&self, source: Source, bytes: usize) {
        let name = self.source_name(source);
        update_progress(self.phase, |progress| {
            progress.bytes_done += bytes as u64;
            // A manifest's size is not known in advance.
            progress.bytes_total = progress.bytes_total.max(progress.bytes_done);
            progress.sources.insert(name);
            progress.from_registry |= source == Source::Registry;
        });
    }

    fn subtract_progress(&self, bytes: u64) {
        update_progress(self.phase, |progress| {
            progress.bytes_done = progress.bytes_done.saturating_sub(bytes);
        });
    }

    fn source_name(&self, source: Source) -> String {
        match (source, &self.registry) {
            (Source::Node(node), _) => self.images.node_name(node),
            (Source::Registry, Some(reference)) => self.images.registry_name(reference),
            (Source::Registry, None) => String::new(),
        }
    }

    fn pull_failure(&self) -> PullFailure {
        let Some(reference) = &self.registry else { return PullFailure::NoSource };
        match self.registry_error {
            Some(ErrorCode::Denied) => {
                PullFailure::NeedsLogin { registry: self.images.inner.registries.registry_host(reference) }
            }
            Some(ErrorCode::NotFound) => PullFailure::Deleted,
            _ => PullFailure::Unavailable,
        }
    }

    fn all_sources_failed(&self) -> FetchError {
        let why = self.failures.iter().map(|(source, failures)| match source {
            Source::Node(node) => format!("{}: {}", self.images.node_name(*node), failures.why),
            // The reason names the registry.
            Source::Registry => failures.why.clone(),
        });
        let ImageBlob { what, digest, .. } = self.blob;
        FetchError::AllSourcesFailed {
            image: self.image.to_string(),
            what,
            digest,
            why: why.collect(),
            failure: Box::new(self.pull_failure()),
        }
    }
}

fn store_failed(image: &str, why: impl Display) -> FetchError {
    FetchError::Store { image: image.to_string(), why: why.to_string() }
}

// Allows only one transfer of a blob at a time for each registry. Two images may need the same blob, and a new
// fetch may follow a cancelled one. Registries do not share the lock, because any user can run a slow one.

/// Held during the transfer of a blob.
struct BlobLock(Arc<Vec<Place>>);

impl BlobLock {
    /// Runs blocking work on the blob's file. Such work continues when its transfer is cancelled, so it holds the lock too.
    /// Otherwise the next transfer would find the partial blob in use, and begin at byte 0.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let guard = self.0.clone();
        // The result may own the file, so it is dropped first.
        spawn_blocking(move || (work(), guard)).await.map(|(result, _)| result)
    }
}

impl Images {
    /// Waits until no other transfer for this registry or this tenant uses the blob.
    async fn lock_blob(&self, blob: Digest, registry: &str) -> BlobLock {
        // A tenant pays for a blob once, so they must not download it from many registries at once.
        let of_tenant = self.owner.as_ref().map(|owner| format!("{blob} for {owner}"));
        let of_registry = format!("{blob} from {registry}");
        let mut places = Vec::new();
        for key in of_tenant.into_iter().chain([of_registry]) {
            places.push(self.inner.blob_locks.enter(&key).await);
        }
        BlobLock(Arc::new(places))
    }
}

// Chooses the node to download a blob from, spreading the load over all nodes that have it.

/// Counts one download from a node, until it is dropped.
struct ActiveSource {
    images: Images,
    node: NodeId,
}

impl Drop for ActiveSource {
    fn drop(&mut self) {
        let mut active = locked(&self.images.inner.active_sources);
        if let Some(count) = active.get_mut(&self.node) {
            *count -= 1;
            if *count == 0 {
                active.remove(&self.node);
            }
        }
    }
}

impl Images {
    /// Picks the node with the fewest failures, and then the one currently sending the fewest blobs to this
    /// node. A hash breaks ties differently for each blob.
    fn choose_node(
        &self,
        nodes: &[NodeId],
        failures: impl Fn(NodeId) -> u32,
        blob: &Digest,
    ) -> Option<ActiveSource> {
        let mut active = locked(&self.inner.active_sources);
        let load = |node: &NodeId| active.get(node).copied().unwrap_or_default();
        let order = |node: &NodeId| Digest::of(format!("{blob} {node}").as_bytes());
        let node = *nodes.iter().min_by_key(|node| (failures(**node), load(node), order(node)))?;
        *active.entry(node).or_default() += 1;
        Some(ActiveSource { images: self.clone(), node })
    }
}

// Blobs from the image's registry, if no node has them. `pull_claims` decides which node pulls a blob.

/// A slow pull writes partial chunks this many times per `Timing::chunk_timeout`, so that it does not look
/// stalled to other nodes.
const MIN_WRITES_PER_TIMEOUT: u32 = 8;

/// One attempt to pull a blob.
struct RegistryPull {
    reference: Reference,
    order: Order,
    /// The claim is held until the blob is stored, because until then it is how other nodes find the blob
    /// here.
    claim: PullClaim,
}

impl Transfer<'_> {
    /// Downloads the rest of the blob from the registry, as far as it sends it.
    async fn pull(&mut self, pull: &RegistryPull) -> Result<TransferEnd, content::Error> {
        let registries = &self.images.inner.registries;
        if let Some(error) = registries.recent_failure(self.image, &self.blob.digest) {
            self.registry_error = Some(error.code());
            return Ok(TransferEnd::Interrupted(error.to_string()));
        }
        let Some(size) = self.blob.size else { return self.pull_manifest(&pull.reference).await };
        let from = match self
            .images
            .inner
            .registries
            .blob(&pull.reference, &self.blob.digest, self.received(), pull.order)
            .await
        {
            Ok(from) => from,
            Err(error) => return Ok(TransferEnd::RegistryFailed(error)),
        };
        let is_from_mirror = from.is_from_mirror;
        Ok(match self.write_download(from, &pull.claim, size).await? {
            TransferEnd::Interrupted(why) | TransferEnd::Invalid(why) if is_from_mirror => {
                TransferEnd::MirrorFailed(format!("a mirror {why}"))
            }
            TransferEnd::RegistryFailed(error) if is_from_mirror => {
                TransferEnd::MirrorFailed(error.to_string())
            }
            end => end,
        })
    }

    async fn pull_manifest(&mut self, reference: &Reference) -> Result<TransferEnd, content::Error> {
        let bytes =
            match self.images.inner.registries.manifest(&reference.with_digest(self.blob.digest)).await {
                Ok(bytes) => bytes,
                Err(error) => return Ok(TransferEnd::RegistryFailed(error)),
            };
        let size = bytes.len() as u64;
        if size > ImageBlob::MAX_MANIFEST_BYTES {
            return Ok(TransferEnd::Invalid(format!("has {size} bytes under that digest")));
        }
        let mut blob = self.images.inner.store.receive_blob(&self.blob, size)?;
        blob.write(&bytes)?;
        self.incoming = Some(blob);
        self.add_progress(Source::Registry, bytes.len());
        Ok(TransferEnd::Complete)
    }

    async fn write_download(
        &mut self,
        mut from: BlobDownload,
        claim: &PullClaim,
        size: u64,
    ) -> Result<TransferEnd, content::Error> {
        if let Some(announced) = from.size.filter(|announced| *announced != size) {
            return Ok(TransferEnd::Invalid(format!("has {announced} bytes under that digest")));
        }
        let mut blob = self.take_incoming(size)?;
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        let write_interval = self.images.inner.timing.chunk_timeout / MIN_WRITES_PER_TIMEOUT;
        let mut written_at = Instant::now();
        loop {
            let left = usize::try_from(size - blob.received()).unwrap_or(usize::MAX);
            let next = match chunk.len() < left {
                true => from.next_chunk().await,
                false => Ok(None),
            };
            let over = !matches!(next, Ok(Some(_)));
            if let Ok(Some(bytes)) = &next {
                chunk.extend_from_slice(bytes);
            }
            // Bytes beyond the size are ignored.
            chunk.truncate(left);
            let is_due = chunk.len() >= CHUNK_BYTES.min(left) || written_at.elapsed() >= write_interval;
            if !chunk.is_empty() && (over || is_due) {
                let filled = chunk.len();
                (blob, chunk) = write_chunk(self.lock, blob, chunk, filled).await?;
                chunk.clear();
                written_at = Instant::now();
                claim.advance(&blob);
                self.add_progress(Source::Registry, filled);
            }
            let got = blob.received();
            if got == size || over {
                self.incoming = Some(blob);
                return match next {
                    _ if got == size => Ok(TransferEnd::Complete),
                    Ok(_) => Ok(TransferEnd::Interrupted(format!("ended after {got} of {size} bytes"))),
                    Err(error) => Ok(TransferEnd::RegistryFailed(error)),
                };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use host::lanes::Lanes;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_transfer_holds_the_lock_until_its_write_ends() {
        let locks = Lanes::<1>::new();
        let lock = BlobLock(Arc::new(vec![locks.enter("blob").await]));
        let (begin, begun) = oneshot::channel();
        let (end, ended) = oneshot::channel::<()>();
        let write = move || (begin.send(()), ended.blocking_recv());
        let transfer = tokio::spawn(async move { lock.blocking(write).await });
        assert!(begun.await.is_ok());
        transfer.abort();
        assert!(transfer.await.is_err_and(|error| error.is_cancelled()));
        assert!(locks.enter("blob").now_or_never().is_none());
        drop(end);
        drop(locks.enter("blob").await);
    }
}
