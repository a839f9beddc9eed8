//! Provides the image before a start: fetches it from other nodes if it is missing, and unpacks it. Users see
//! each phase.

use std::time::{Duration, Instant};

use agent_core::event::{Fault, RunEvent, StartRun};
use oci::content::Lease;
use placement::image::Pinned;
use tokio::{
    sync::{oneshot, watch},
    task::spawn_blocking,
    time::sleep,
};

use super::{
    prepare::{Failure, lasting, transient},
    watch::Watched,
};
use crate::images::{FetchPhase, Fetched, own_manifest};

/// Interval between progress reports of a fetch.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Protects an image from garbage collection.
pub(super) struct Hold {
    _image: Lease,
    _fetch: Option<watch::Receiver<FetchPhase>>,
}

impl Watched {
    /// Ensures that the image is complete and unpacked. Keep the returned value until the run is registered:
    /// it protects the image from garbage collection.
    pub(super) async fn have_image(
        &self,
        start: &StartRun,
        called_off: &mut oneshot::Receiver<()>,
    ) -> Result<Hold, Failure> {
        let digest = own_manifest(&start.image, Pinned(&start.pinned)).map_err(lasting)?;
        let images = &self.containers.storage.images;
        let mut lease = images.store().lease();
        lease.pin(&digest);
        images.store().mark_used(&digest);
        if images.store().is_unpacked(&digest) {
            return Ok(Hold { _image: lease, _fetch: None });
        }
        let mut phase = images.fetch(&start.image, digest);
        let begun = Instant::now();
        let fetched = tokio::select! {
            fetched = self.fetched(start, &mut phase) => fetched?,
            _ = called_off => {
                return Err(Failure { why: "its start was called off".into(), fault: Fault::External });
            }
        };
        if fetched.bytes > 0 {
            let text = format!("fetched {}: {fetched}", start.image);
            self.over("fetched", text, begun);
        }
        self.tell(RunEvent::Phase(format!("unpacking {}", start.image)));
        let begun = Instant::now();
        let store = images.store().clone();
        let unpacked = spawn_blocking(move || store.ensure_unpacked(&digest)).await;
        unpacked.map_err(transient)?.map_err(lasting)?;
        self.over("unpacked", format!("unpacked {}", start.image), begun);
        images.name_pulled_image(&start.image, Pinned(&start.pinned), &fetched).await;
        Ok(Hold { _image: lease, _fetch: Some(phase) })
    }

    fn over(&self, kind: &'static str, text: String, begun: Instant) {
        let ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.tell(RunEvent::PhaseDone { kind, text: format!("{text} in {ms} ms"), duration_ms: ms });
    }

    async fn fetched(
        &self,
        start: &StartRun,
        phase: &mut watch::Receiver<FetchPhase>,
    ) -> Result<Fetched, Failure> {
        let mut said = String::new();
        loop {
            let now = phase.borrow_and_update().clone();
            let text = match now {
                FetchPhase::Done(fetched) => return Ok(fetched),
                FetchPhase::Failed(error) => return Err(lasting(error)),
                FetchPhase::Locating => String::new(),
                FetchPhase::Fetching(moving) => format!("fetching {}{moving}", start.image),
                FetchPhase::Waiting(error) => error.to_string(),
            };
            if text != said {
                self.tell(RunEvent::Phase(text.clone()));
                said = text;
                // Until the next report, only the end of the fetch is relevant.
                let ended =
                    phase.wait_for(|phase| matches!(phase, FetchPhase::Done(_) | FetchPhase::Failed(_)));
                tokio::select! {
                    _ = ended => continue,
                    () = sleep(PROGRESS_INTERVAL) => {}
                }
            }
            if phase.changed().await.is_err() {
                return Err(transient(format_args!("the fetch of {} was interrupted", start.image)));
            }
        }
    }
}
