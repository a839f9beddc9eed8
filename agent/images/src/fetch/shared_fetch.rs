//! Fetches of images. All callers that need the same image share one fetch. It is cancelled when none of them
//! waits any more.

use std::{collections::BTreeSet, fmt};

use model::{error::Refusal, util::text::list};
use oci_image::digest::Digest;
use tokio::sync::watch;
use tracing::{Instrument, debug_span};

use crate::{FetchError, Images, format_bytes, locked};

/// Tenants do not share fetches, so that one tenant's limit cannot hold up anyone else. Each blob is still
/// transferred only once from each registry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FetchKey {
    pub(crate) digest: Digest,
    owner: Option<String>,
}

/// The state of a fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchPhase {
    /// Other nodes are asked which blobs they have.
    Locating,
    Fetching(FetchProgress),
    /// The image is not available now. The fetch tries again after a while, and whenever nodes or images
    /// change.
    Waiting(FetchError),
    Done(Fetched),
    /// The image can never be fetched.
    Failed(FetchError),
}

/// What was transferred so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FetchProgress {
    /// Names of the nodes and registries that sent something.
    pub sources: BTreeSet<String>,
    pub from_registry: bool,
    pub bytes_done: u64,
    pub bytes_total: u64,
    /// The number of completed blobs.
    pub blobs_done: usize,
    pub blobs_total: usize,
}

/// The result of a fetch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fetched {
    /// Names of the nodes and registries that sent something. Empty if the image was complete already.
    pub sources: Vec<String>,
    /// Whether a registry sent something.
    pub from_registry: bool,
    pub bytes: u64,
}

impl fmt::Display for FetchProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let from: Vec<String> = self.sources.iter().cloned().collect();
        let from = if from.is_empty() { String::new() } else { format!(" from {}", list(&from)) };
        write!(f, "{from}, {} of {}", format_bytes(self.bytes_done), format_bytes(self.bytes_total))
    }
}

impl fmt::Display for Fetched {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.sources.as_slice() {
            [] => write!(f, "{}", format_bytes(self.bytes)),
            from => write!(f, "{} from {}", format_bytes(self.bytes), list(from)),
        }
    }
}

impl Images {
    fn fetch_key(&self, digest: Digest) -> FetchKey {
        FetchKey { digest, owner: self.owner.clone() }
    }

    /// Starts a fetch of the image, or joins the running one. It ends when the last receiver is dropped. `name`
    /// is for messages.
    pub fn fetch(&self, name: &str, digest: Digest) -> watch::Receiver<FetchPhase> {
        let mut fetches = locked(&self.inner.fetches);
        if let Some(fetch) = fetches.get(&self.fetch_key(digest)) {
            return fetch.subscribe();
        }
        let (phase, watched) = watch::channel(FetchPhase::Locating);
        fetches.insert(self.fetch_key(digest), phase.clone());
        let images = self.clone();
        let span = debug_span!(parent: None, "pull", image = name, %digest);
        let name = name.to_string();
        tokio::spawn(async move { images.run_fetch(&name, digest, phase).await }.instrument(span));
        watched
    }

    /// Fetches and unpacks an image that a task will need soon.
    ///
    /// # Errors
    /// The first failure. Unlike the start of a task, this does not wait for the image to become available.
    pub async fn prefetch(&self, name: &str, digest: Digest) -> Result<(), Refusal> {
        let images = self.free_if_shared(name, digest).await;
        let mut phase = images.fetch(name, digest);
        let ended = phase.wait_for(|it| !matches!(it, FetchPhase::Locating | FetchPhase::Fetching(_))).await;
        let ended = ended.map(|it| it.clone()).map_err(Refusal::failed)?;
        if let FetchPhase::Waiting(why) | FetchPhase::Failed(why) = ended {
            return Err(Refusal::failed(self.public_text(&why.to_string())));
        }
        self.inner.store.mark_used(&digest);
        images.unpack(digest).await.map_err(|why| Refusal::failed(self.public_text(&why.message)))
    }

    async fn run_fetch(&self, name: &str, digest: Digest, phase: watch::Sender<FetchPhase>) {
        tracing::debug!("the fetch begins");
        let mut leases = Vec::new();
        let result = {
            let mut work = std::pin::pin!(self.fetch_with_retry(name, digest, &phase, &mut leases));
            loop {
                tokio::select! {
                    result = &mut work => break Some(result),
                    () = phase.closed() => {
                        // A caller may have joined meanwhile. Callers join while they hold this lock.
                        let mut fetches = locked(&self.inner.fetches);
                        if phase.receiver_count() == 0 {
                            fetches.remove(&self.fetch_key(digest));
                            break None;
                        }
                    }
                }
            }
        };
        match result {
            Some(Ok(fetched)) => {
                if fetched.bytes > 0 {
                    locked(&self.inner.fetched).insert(digest);
                    self.notify_changed();
                }
                locked(&self.inner.fetches).remove(&self.fetch_key(digest));
                phase.send_replace(FetchPhase::Done(fetched));
                // The callers keep the last phase until they have a lease or a name for the image. Until then
                // the leases of this fetch protect it.
                phase.closed().await;
            }
            failed => {
                let store = self.inner.store.clone();
                let abandoned = tokio::task::spawn_blocking(move || {
                    leases.into_iter().try_for_each(|lease: oci_image::content::Lease| lease.abandon(&store))
                });
                if let Ok(Err(error)) = abandoned.await {
                    tracing::warn!(
                        "blobs of the failed fetch of {name} stay until the next garbage collection: {error}"
                    );
                }
                if let Some(Err(error)) = failed {
                    locked(&self.inner.fetches).remove(&self.fetch_key(digest));
                    phase.send_replace(FetchPhase::Failed(error));
                }
            }
        }
    }
}
