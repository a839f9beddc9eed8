//! Keeps a job's container images ready on its secondary, so that a failover waits for no registry
//! (PROTOCOL mirror-placement).

use std::{collections::BTreeMap, future::pending, time::Duration};

use agent_images::{FetchPhase, own_manifest};
use agent_member::retry::Retry;
use model::image::Pinned;
use oci_image::content::Lease;
use tokio::time::sleep;

use super::{Mirrors, slot::Slot};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default, PartialEq, Eq)]
struct Wanted {
    /// The owner whose ceiling the images count against.
    tenant: Option<String>,
    /// The pinned digest of each image, by name.
    images: BTreeMap<String, String>,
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

    fn wanted_images(&self, slot: &Slot) -> Wanted {
        let ledger = self.cell.state();
        let found = ledger
            .volumes
            .mirror(slot.id)
            .filter(|(_, mirror)| mirror.pair.secondary == Some(self.cell.me()));
        let Some((key, _)) = found else { return Wanted::default() };
        let job = ledger.jobs.get(&key.job).filter(|job| !job.stopped);
        Wanted {
            tenant: ledger.node_ceilings(&key.job.owner).map(|_| key.job.owner.clone()),
            images: job.map(|job| job.images.clone()).unwrap_or_default(),
        }
    }

    /// Provides the images, and protects them from garbage collection until the future is dropped.
    async fn keep_images(&self, slot: &Slot, wanted: &Wanted) {
        let what = format!("cannot fetch a container image for the failover of the disk image {}", slot.id);
        let mut retry = Retry::new(&self.journal, what, RETRY_INTERVAL);
        let mut lease = self.images.store().lease();
        for (name, pinned) in &wanted.images {
            while let Err(why) = self.provide_image(wanted, name, Pinned(pinned), &mut lease).await {
                let pause = retry.failed(why);
                sleep(pause).await;
            }
            retry.reset();
        }
        pending().await
    }

    async fn provide_image(
        &self,
        wanted: &Wanted,
        name: &str,
        pinned: Pinned<'_>,
        lease: &mut Lease,
    ) -> Result<(), String> {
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
            match current {
                FetchPhase::Done(_) => break,
                FetchPhase::Failed(error) => return Err(images.public_text(&error.to_string())),
                _ => phase.changed().await.map_err(|_| "the fetch was interrupted")?,
            }
        }
        charged.unpack(digest).await.map_err(|refusal| images.public_text(&refusal.message))
    }
}
