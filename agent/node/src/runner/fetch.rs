//! Provides the image before a start: fetches it from other nodes if it is missing, and unpacks it. Users see
//! each phase.

use std::time::{Duration, Instant};

use agent_core::event::{RunEvent, StartRun};
use agent_images::{FetchError, FetchPhase, Fetched, Images, own_manifest};
use model::{
    image::{Pinned, folder},
    task::symptom::{Symptom, SymptomKind},
};
use oci_image::{content::Lease, digest::Digest};
use tokio::{sync::watch, time::sleep};

use super::{
    devices::is_spent_seed,
    prepare::{Failure, lasting, transient},
    watch::Watched,
};

/// Interval between progress reports of a fetch.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Protects an image from garbage collection.
pub(super) struct Hold {
    _image: Lease,
    _fetch: Option<watch::Receiver<FetchPhase>>,
}

/// Keeps the error of a failed attempt visible until a later attempt receives data.
#[derive(Default)]
struct Attempts {
    failure: Option<FetchPhase>,
    bytes_done: u64,
}

impl Attempts {
    fn phase_to_show(&mut self, phase: FetchPhase) -> FetchPhase {
        match &phase {
            FetchPhase::Waiting(_) => self.failure = Some(phase.clone()),
            FetchPhase::Fetching(progress) if progress.bytes_done != self.bytes_done => {
                self.bytes_done = progress.bytes_done;
                self.failure = None;
            }
            FetchPhase::Locating | FetchPhase::Fetching(_) => {}
            FetchPhase::Done(_) | FetchPhase::Failed(_) => self.failure = None,
        }
        self.failure.clone().unwrap_or(phase)
    }
}

impl Watched {
    /// Ensures that the task's image and those of its volumes are complete and unpacked. Keep the returned value until the run
    /// is registered: it protects them from garbage collection.
    pub(super) async fn have_images(&self, start: &StartRun) -> Result<Vec<Hold>, Failure> {
        let tenant = start.spec.storage_ceilings().map(|_| start.spec.job.owner.as_str());
        let images = self.containers.storage.images.charged_to(tenant);
        let pinned = start.spec.pinned();
        let manifest = own_manifest(&start.spec.image, pinned).map_err(lasting)?;
        let mut all = vec![self.have_image(&images, &start.spec.image, pinned, manifest).await?];
        if start.keeps_failing {
            images.verify_soon(&start.spec.job.owner, &start.spec.image, manifest);
        }
        // The files of a volume are the same on each architecture.
        for (name, digest) in Vec::from_iter(start.spec.container.images()) {
            if is_spent_seed(&self.containers, start, name) {
                continue;
            }
            all.push(self.have_image(&images, name, Pinned(digest), digest.parse().map_err(lasting)?).await?);
        }
        Ok(all)
    }

    async fn have_image(
        &self,
        images: &Images,
        name: &str,
        pinned: Pinned<'_>,
        digest: Digest,
    ) -> Result<Hold, Failure> {
        let mut lease = images.store().lease();
        lease.pin(&digest);
        images.store().mark_used(&digest);
        if images.store().is_unpacked(&digest) {
            return Ok(Hold { _image: lease, _fetch: None });
        }
        let charged = images.free_if_shared(name, digest).await;
        let mut phase = charged.fetch(name, digest);
        let begun = Instant::now();
        let fetched = self.fetched(images, name, &mut phase).await?;
        if fetched.bytes > 0 {
            let text = format!("fetched {name}: {fetched}");
            self.report_phase_done("fetched", text, begun);
        }
        self.tell(RunEvent::Phase(format!("unpacking {name}")));
        let begun = Instant::now();
        charged.unpack(digest).await.map_err(|why| lasting(images.public_text(&why.message)))?;
        self.report_phase_done("unpacked", format!("unpacked {name}"), begun);
        images.name_pulled_image(name, pinned, &fetched).await;
        Ok(Hold { _image: lease, _fetch: Some(phase) })
    }

    fn report_phase_done(&self, kind: &'static str, text: String, begun: Instant) {
        let ms = host::clock::millis(begun.elapsed());
        self.tell(RunEvent::PhaseDone { kind, text: format!("{text} in {ms} ms"), duration_ms: ms });
    }

    async fn fetched(
        &self,
        images: &Images,
        name: &str,
        phase: &mut watch::Receiver<FetchPhase>,
    ) -> Result<Fetched, Failure> {
        let mut last_reported = RunEvent::Phase(String::new());
        let mut attempts = Attempts::default();
        loop {
            let now = attempts.phase_to_show(phase.borrow_and_update().clone());
            let event = match now {
                FetchPhase::Done(fetched) => return Ok(fetched),
                FetchPhase::Failed(error) => {
                    let Symptom { kind, cause, .. } = *failed_pull(images, name, &error);
                    return Err(Failure { symptom: Some(kind), ..lasting(cause) });
                }
                FetchPhase::Locating => RunEvent::Phase(String::new()),
                FetchPhase::Fetching(moving) => RunEvent::Phase(format!("fetching {name}{moving}")),
                FetchPhase::Waiting(error) => RunEvent::StartBlocked(failed_pull(images, name, &error)),
            };
            if event != last_reported {
                self.tell(event.clone());
                last_reported = event;
                // Until the next report, only the end of the fetch is relevant.
                let ended =
                    phase.wait_for(|phase| matches!(phase, FetchPhase::Done(_) | FetchPhase::Failed(_)));
                tokio::select! {
                    _ = ended => {}
                    () = sleep(PROGRESS_INTERVAL) => {}
                }
                // `wait_for` has marked every phase since the report as seen, so `changed` would miss a failure.
                continue;
            }
            if phase.changed().await.is_err() {
                return Err(transient(format_args!("the fetch of {name} was interrupted")));
            }
        }
    }
}

fn failed_pull(images: &Images, name: &str, error: &FetchError) -> Box<Symptom> {
    let kind = SymptomKind::FailedPull { image: name.to_owned(), failure: error.pull_failure() };
    if folder::is_seed(name)
        && matches!(error, FetchError::NotFound { .. } | FetchError::AllSourcesFailed { .. })
    {
        let cause = "cannot fill a new volume: no node offers the uploaded folder, which covey deletes after its \
                     first use; if the service has lost its volume, `covey up` sends the folder again";
        return Symptom::new(kind, cause);
    }
    Symptom::new(kind, &format!("cannot pull the image: {}", images.public_text(&error.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fetching(bytes_done: u64) -> FetchPhase {
        let mut phase = FetchPhase::Fetching(Default::default());
        if let FetchPhase::Fetching(progress) = &mut phase {
            progress.bytes_done = bytes_done;
        }
        phase
    }

    #[test]
    fn a_failed_pull_stays_visible_until_a_retry_receives_data() {
        let failed = FetchPhase::Waiting(FetchError::Aborted { image: "app:1".into() });
        let mut attempts = Attempts::default();
        assert_eq!(attempts.phase_to_show(failed.clone()), failed);
        assert_eq!(attempts.phase_to_show(fetching(0)), failed);
        assert_eq!(attempts.phase_to_show(fetching(1)), fetching(1));
    }
}
