//! Limits the disk space that each tenant's images use on this node. `access` keeps those images private.

mod access;
mod possession;
mod shared;
mod stacks;

use std::collections::BTreeSet;

use host::clock;
use model::{
    ceilings::{CeilingUse, Ceilings, default_image_bytes},
    error::Refusal,
};
use oci_image::{
    accounts::{Payer, Reservation},
    content::{Store, StoredImage},
    digest::Digest,
    disk,
    reference::Reference,
};

use crate::{
    Images, format_bytes,
    names::{RUN_NAME_MS, private_names::user_of},
};

/// The maximum number of image names of one tenant on a node.
const MAX_NAMES: usize = 1_000;
/// An image that was used more recently may belong to a job that is being submitted.
const MIN_UNUSED_MS: u64 = 60_000;

impl Images {
    /// Returns a handle that charges `owner` for all content that it brings to this node. Pass `None` for
    /// what an admin does in person. An admin's API tokens are no admins, so they are charged to that owner.
    pub fn charged_to(&self, owner: Option<&str>) -> Images {
        Images { inner: self.inner.clone(), owner: owner.map(str::to_owned) }
    }

    /// The tenant whom this handle charges, with their current limit.
    pub fn payer(&self) -> Option<Payer> {
        let owner = self.owner.clone()?;
        let ceilings = self.inner.cell.state().ceilings.get(&owner).copied().unwrap_or_default();
        Some(Payer { owner, limit_bytes: self.tenant_limit_bytes(ceilings) })
    }

    /// The space that a tenant's images use and may use.
    pub fn tenant_use(&self, owner: &str, ceilings: Ceilings) -> CeilingUse {
        CeilingUse {
            used: self.inner.store.accounts().used_bytes(owner),
            limit: self.tenant_limit_bytes(ceilings),
        }
    }

    fn tenant_limit_bytes(&self, ceilings: Ceilings) -> u64 {
        let disk_bytes = disk::size(self.inner.store.root()).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
        ceilings.node_image_bytes.unwrap_or(default_image_bytes(disk_bytes))
    }

    /// Reserves the space for the files that a client is about to send.
    pub(crate) async fn reserve_upload(&self, bytes: u64) -> Result<Option<Reservation>, Refusal> {
        let Some(payer) = self.payer() else { return Ok(None) };
        let reserved = self.blocking(move |store| {
            let reservation = store.accounts().reserve(&payer);
            reservation.grow(bytes)?;
            Ok(Some(reservation))
        });
        self.explain_limit(reserved.await).await
    }

    /// Charges for a blob that the caller has pinned.
    pub(crate) async fn charge_blob(&self, digest: Digest, size: u64) -> Result<(), Refusal> {
        let Some(payer) = self.payer() else { return Ok(()) };
        let charged = self.blocking(move |store| store.charge_blob(&payer, &digest, size)).await;
        self.explain_limit(charged).await
    }

    /// Prepares for a further image of the tenant. Fails if they have too many names.
    pub async fn make_room_for(&self, name: &Reference) -> Result<(), Refusal> {
        let Some(Payer { owner, limit_bytes }) = self.payer() else { return Ok(()) };
        if self.inner.store.accounts().used_bytes(&owner) > limit_bytes / 2 {
            self.remove_leftovers(&owner, self.of_stopped_jobs()).await;
        }
        let names = self.blocking(|store| store.list()).await?.names;
        let others = names.iter().filter(|named| named.reference != *name);
        let own =
            others.filter(|named| user_of(&named.reference.to_string()).as_deref() == Some(owner.as_str()));
        if own.count() >= MAX_NAMES {
            let message = format!("`{owner}` has {MAX_NAMES} image names on this node, which is the maximum");
            return Err(Refusal::over_quota(message, "`covey image rm NAME` removes one"));
        }
        Ok(())
    }

    /// Passes on a result. If the tenant has reached their limit, this reports it, and frees space for the next
    /// attempt.
    pub async fn explain_limit<T>(&self, result: Result<T, Refusal>) -> Result<T, Refusal> {
        let Err(refusal) = result else { return result };
        let payer = self.payer().filter(|payer| self.inner.store.accounts().take_refusal(&payer.owner));
        let Some(Payer { owner, limit_bytes }) = payer else { return Err(refusal) };
        self.inner.journal.tenant_limit(
            &owner,
            "image space",
            format_bytes(limit_bytes),
            Some("node-images=SIZE"),
        );
        self.remove_leftovers(&owner, BTreeSet::new()).await;
        Err(Refusal::over_quota(refusal.message, "`covey image ls` lists the images"))
    }

    /// Removes the unused images that `owner` pays for, but cannot remove by name. The `spared` images stay.
    async fn remove_leftovers(&self, owner: &str, spared: BTreeSet<Digest>) {
        // Until the ledger arrives, we do not know which images the cell's jobs use.
        if self.inner.cell.state().cell.is_none() {
            return;
        }
        let why = format!("to keep {owner} within their limit");
        let until = clock::file_cutoff_ms(MIN_UNUSED_MS);
        let store = self.inner.store.clone();
        let owner = owner.to_owned();
        let select = move |all: &mut Vec<StoredImage>| {
            all.retain(|image| !spared.contains(&image.digest));
            all.retain(|image| {
                image.used_ms <= until && store.is_paid_by(&owner, &image.digest) && !was_named(&store, image)
            });
        };
        match self.collect(select, false).await {
            Ok(pruned) => self.log_pruned(&pruned, &why),
            Err(refusal) => tracing::warn!("cannot remove unused images {why}: {refusal}"),
        }
    }
}

/// Whether the image has a name that someone gave it by a command.
fn was_named(store: &Store, image: &StoredImage) -> bool {
    let is_from_run =
        |name: &Reference| matches!(store.lookup(name), Ok(Some(named)) if named.set_ms <= RUN_NAME_MS);
    !image.names.iter().all(is_from_run)
}
