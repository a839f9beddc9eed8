//! Keeps a job's container images ready on its secondary, so that a failover waits for no registry
//! (PROTOCOL mirror-placement). A handover waits until they are (PROTOCOL mirror-handover).

use std::{collections::BTreeSet, future::pending, time::Duration};

use agent_images::{FetchPhase, own_manifest};
use agent_member::retry::Retry;
use model::{error::Refusal, image::Pinned};
use oci_image::content::Lease;
use tokio::time::sleep;

use super::{Mirrors, reconcile::MAX_PROBLEM_CHARS, slot::Slot};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default, PartialEq, Eq)]
struct Wanted {
    /// The owner whose ceiling the images count against.
    tenant: Option<String>,
    /// The name and pinned digest of each image of the jobs that own or share the volumes.
    images: BTreeSet<(String, String)>,
}

impl Mirrors {
    /// Never returns.
    pub(super) async fn prefetch_images(&self, slot: &Slot) {
        let mut applied = self.cell.ledger.applied_index();
        loop {
            let wanted = self.wanted_images(slot);
            let outdated = async {
                while self.wanted_images(slot) == wanted {
                    if applied.changed().await.is_err() {
                        pending::<()>().await;
                    }
                }
            };
            tokio::select! {
                () = outdated => {}
                () = self.keep_images(slot, &wanted) => {}
            }
        }
    }

    /// Keeps a new agent's first report from allowing a handover before the prefetch has checked the images.
    pub(super) fn assume_images_missing(&self, slot: &Slot) {
        let first = self.wanted_images(slot).images.into_iter().next().map(|(name, _)| name);
        self.report_awaited(slot, first.as_deref());
    }

    fn report_awaited(&self, slot: &Slot, image: Option<&str>) {
        let image: Option<String> = image.map(|text| text.chars().take(MAX_PROBLEM_CHARS).collect());
        let mut state = slot.state();
        if state.awaited_image != image {
            state.awaited_image = image;
            self.shared.changed.notify_one();
        }
    }

    fn wanted_images(&self, slot: &Slot) -> Wanted {
        let ledger = self.cell.state();
        let found = ledger
            .volumes
            .mirror(slot.id)
            .filter(|(_, mirror)| mirror.pair.secondary == Some(self.cell.me()));
        let Some((key, _)) = found else { return Wanted::default() };
        let mut images = BTreeSet::new();
        for (job, record) in ledger.jobs_of(&key.job.owner).filter(|(_, record)| !record.stopped) {
            let shares = key.index == 0 && record.stored().borrows_volumes_of(&key.job.name);
            if *job == key.job || shares && record.desired_indexes().next().is_some() {
                images.extend(record.images.clone());
            }
        }
        Wanted { tenant: ledger.node_ceilings(&key.job.owner).map(|_| key.job.owner.clone()), images }
    }

    /// Provides the images, and protects them from garbage collection until the future is dropped.
    async fn keep_images(&self, slot: &Slot, wanted: &Wanted) {
        let what = format!("cannot fetch a container image for the failover of the disk image {}", slot.id);
        let mut retry = Retry::new(&self.journal, what, RETRY_INTERVAL);
        let mut lease = self.images.store().lease();
        for (name, pinned) in &wanted.images {
            self.report_awaited(slot, Some(name.as_str()));
            while let Err(why) = self.provide_image(slot, wanted, name, Pinned(pinned), &mut lease).await {
                self.report_awaited(slot, Some(format!("{name} ({why})").as_str()));
                let pause = retry.failed(why);
                sleep(pause).await;
            }
            retry.reset();
        }
        self.report_awaited(slot, None);
        pending().await
    }

    async fn provide_image(
        &self,
        slot: &Slot,
        wanted: &Wanted,
        name: &str,
        pinned: Pinned<'_>,
        lease: &mut Lease,
    ) -> Result<(), Refusal> {
        let images = self.images.charged_to(wanted.tenant.as_deref());
        // The image of a volume need not be for this architecture.
        let Some(digest) = own_manifest(name, pinned).ok().or_else(|| pinned.0.parse().ok()) else {
            return Ok(());
        };
        lease.pin(&digest);
        if images.store().is_unpacked(&digest) {
            return Ok(());
        }
        let charged = images.free_if_shared(name, digest).await;
        let mut phase = charged.fetch(name, digest);
        loop {
            let current = phase.borrow_and_update().clone();
            if let FetchPhase::Waiting(error) = &current {
                let why = images.public_text(&error.to_string());
                self.report_awaited(slot, Some(format!("{name} ({why})").as_str()));
            }
            match current {
                FetchPhase::Done(_) => break,
                FetchPhase::Failed(error) => {
                    return Err(Refusal::failed(images.public_text(&error.to_string())));
                }
                _ => phase.changed().await.map_err(|_| Refusal::failed("the fetch was interrupted"))?,
            }
        }
        charged.unpack(digest).await.map_err(|refusal| Refusal::failed(images.public_text(&refusal.message)))
    }
}
