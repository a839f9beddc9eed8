//! Limits the disk space that each tenant's images use on this node. `access` keeps those images private.

use std::{collections::BTreeSet, io::Write as _};

use futures_util::{FutureExt, future::try_join_all};
use host::clock;
use ledger::{JobRecord, Ledger, Role};
use model::{
    ceilings::{CeilingUse, Ceilings, default_image_bytes},
    error::{ErrorCode, Refusal},
    ids::Principal,
    image::{ADMIN_PREFIX, Pinned, folder},
};
use oci_image::{
    accounts::{Payer, Reservation},
    content::{NamedImage, Store, StoredImage},
    digest::{Digest, Hasher},
    disk,
    manifest::blob_sizes,
    processor::ARCHITECTURES,
    reference::Reference,
};
use tokio::time::timeout;
use wire::images::{ImageName, ImageRequest, ImageResponse};

use crate::{
    Images, format_bytes, invalid, locked,
    names::{
        RUN_NAME_MS, admin_uploads,
        private_names::{is_private, user_of},
        user_image_name,
        variants::own_manifest,
    },
    registry::{DOCKER_HUB, Order, Resolved},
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
            self.remove_leftovers(&owner).await;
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
        if let Some(Payer { owner, limit_bytes }) = self.payer() {
            self.inner.journal.forget_older_tenant_limit(&owner, "image space", &format_bytes(limit_bytes));
        }
        let Err(refusal) = result else { return result };
        let payer = self.payer().filter(|payer| self.inner.store.accounts().take_refusal(&payer.owner));
        let Some(Payer { owner, limit_bytes }) = payer else { return Err(refusal) };
        self.inner.journal.tenant_limit(
            &owner,
            "image space",
            format_bytes(limit_bytes),
            Some("node-images=SIZE"),
        );
        self.remove_leftovers(&owner).await;
        Err(Refusal::over_quota(refusal.message, "`covey image ls` lists the images"))
    }

    /// Removes the unused images that `owner` pays for, but cannot remove by name.
    async fn remove_leftovers(&self, owner: &str) {
        // Until the ledger arrives, we do not know which images the cell's jobs use.
        if self.inner.cell.state().cell.is_none() {
            return;
        }
        let why = format!("to keep {owner} within their limit");
        let until = clock::file_cutoff_ms(MIN_UNUSED_MS);
        let store = self.inner.store.clone();
        let owner = owner.to_owned();
        let select = move |all: &mut Vec<StoredImage>| {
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

// All stacks of an owner share their image names, so a token for one stack could change what another stack runs at
// its next release (PROTOCOL stack-limit).

impl Images {
    /// Checks that no job outside the client's limit uses the name that the client is about to set. An API token
    /// also needs the rights of its owner's jobs that use the name (PROTOCOL no-escalation).
    pub fn check_jobs_using(&self, client: &Principal, text: &str) -> Result<(), Refusal> {
        let ledger = self.inner.cell.state();
        if !ledger.acts_as_token(client) {
            return Ok(());
        }
        let owner = client.owner();
        let stored_name = |text: &str| user_image_name(&text.parse::<Reference>().ok()?, owner).ok();
        // An invalid name is reported later, and a bare digest sets no name.
        let Some(stored) = stored_name(text) else { return Ok(()) };
        let stored_text = stored.to_string();
        for (job, record) in ledger.jobs.iter() {
            let is_own = job.owner == owner;
            let is_same = |name: &String| {
                *name == stored_text || (is_own && stored_name(name).as_ref() == Some(&stored))
            };
            if !record.images.keys().any(is_same) {
                continue;
            }
            if !ledger.may_read_job(client, job) {
                let what = format!("the image name {text}, because the job {job} uses it");
                return Err(ledger.outside_limit(client, what).with_hint("choose another tag"));
            }
            ledger.authorize_entry(client, job)?;
        }
        Ok(())
    }
}

// *Shared* images are built in, or were loaded or pulled by an admin. No tenant pays for them, even if a tenant's
// task brings one to a further node.

/// Whether an admin or the agent itself has set a name.
fn is_shared_name(name: &str, set_ms: u64) -> bool {
    set_ms > RUN_NAME_MS && user_of(name).is_none()
}

impl Images {
    /// Returns the handle with which to fetch and unpack an image. It charges nobody if the image is shared.
    pub async fn free_if_shared(&self, name: &str, manifest: Digest) -> Images {
        if self.payer().is_some() && self.is_shared(name, manifest).await {
            return self.charged_to(None);
        }
        self.clone()
    }

    async fn is_shared(&self, name: &str, manifest: Digest) -> bool {
        let digest = manifest.to_string();
        if self.is_shared_here(name, &digest).await.unwrap_or(false) {
            return true;
        }
        let request = ImageRequest::IsShared { reference: name.to_owned(), digest };
        let responses = self.request_each(self.other_nodes(), request).await;
        responses.values().any(|response| matches!(response, Ok(ImageResponse::Shared { shared: true })))
    }

    /// Whether a shared name on this node refers to the manifest. The repository must match too, because all
    /// owners wait for the same fetch of a shared image, so a tenant must not choose its registry.
    pub(crate) async fn is_shared_here(&self, name: &str, manifest: &str) -> Result<bool, Refusal> {
        let wanted: Reference = name.parse().map_err(invalid)?;
        let manifest: Digest = manifest.parse().map_err(invalid)?;
        let names = self.blocking(|store| store.list()).await?.names;
        let shares_it = |named: &NamedImage| {
            named.reference.name() == wanted.name()
                && is_shared_name(named.reference.name(), named.set_ms)
                && named.manifests().any(|digest| *digest == manifest)
        };
        Ok(names.iter().any(shares_it))
    }

    /// Refunds the tenants who brought parts of an image to this node before it became shared.
    pub(crate) async fn refund_if_shared(&self, name: &ImageName) {
        if is_shared_name(&name.reference, name.set_ms)
            && let Ok(manifest) = own_manifest(&name.reference, name.pinned())
            && let Err(why) = self.blocking(move |store| store.refund(&manifest)).await
        {
            tracing::warn!("tenants may still be charged for {}: {why}", name.reference);
        }
    }
}

// Keeps users from running each other's images. All users see the digest of a task's image, so knowing a digest
// must not be enough.

/// How many hex digits of a digest stay in a text that all users see.
const SHOWN_DIGITS: usize = 12;

impl Images {
    /// Whether `reader` may see and use a stored name.
    pub fn is_visible_to(&self, reader: &Principal, name: &ImageName) -> bool {
        let ledger = self.inner.cell.state();
        if !may_name_upload(&ledger, reader, &name.reference) {
            return false;
        }
        let Some(user) = user_of(&name.reference) else { return true };
        if ledger.is_image_of_other_stack(reader, &name.reference) {
            return false;
        }
        ledger.may_use_images_of(reader, &user) && !is_of_removed_user(&ledger, &user, name.set_ms)
    }

    /// Checks that `reader`, who is not an admin, may use the image that a reference selects by its digest or by a
    /// private name.
    pub async fn check_access(&self, reader: &Principal, text: &str) -> Result<(), Refusal> {
        // Resolving the reference reports a syntax error, and `file://` needs a right of its own.
        let Ok(reference) = text.parse::<Reference>() else { return Ok(()) };
        let message = format!("`{}` has no access to an image {text} in this cell", reader.name());
        let hint = "pull or build the image yourself, or ask an admin to load it for all users";
        let Some(digest) = reference.digest() else {
            if !may_name_upload(&self.inner.cell.state(), reader, text) {
                return Err(Refusal::not_found(message, hint));
            }
            let name = reference.name().to_ascii_lowercase();
            if self.inner.cell.state().is_image_of_other_stack(reader, &name) {
                return Err(self.inner.cell.state().outside_limit(reader, format!("the image {text}")));
            }
            if let Some(user) = user_of(text)
                && let Ok((set_ms, _)) = self.look_up(&reference).await
                && is_of_removed_user(&self.inner.cell.state(), &user, set_ms)
            {
                return Err(Refusal::not_found(message, hint));
            }
            return Ok(());
        };
        if self.is_known_to(reader, digest).await? {
            return Ok(());
        }
        if self.inner.registries.reference(text).is_none() || self.inner.registries.restricted(text).is_some()
        {
            return Err(Refusal::not_found(message, hint));
        }
        // The reader could pull any image that the registry has.
        let images = self.charged_to(Some(reader.owner()));
        let resolved = images.registry_resolve(&reference, &ARCHITECTURES).await;
        let resolved = resolved.map_err(|error| Refusal::not_found(format!("{message}; {error}"), hint))?;
        images.check_possession_promptly(&reference, &resolved).await
    }

    /// Whether a job or a name that `reader` may read refers to the digest.
    async fn is_known_to(&self, reader: &Principal, digest: &Digest) -> Result<bool, Refusal> {
        let digest = digest.to_string();
        if self.is_in_job_of(reader, &digest) {
            return Ok(true);
        }
        let grants =
            |name: &ImageName| has_digest(name.pinned(), &digest) && self.is_visible_to(reader, name);
        if self.local_names(None).await?.iter().any(grants) {
            return Ok(true);
        }
        Ok(self.list().await?.names.iter().any(|image| grants(&image.name)))
    }

    /// Whether a job that `reader` may read refers to the digest.
    pub(crate) fn is_in_job_of(&self, reader: &Principal, digest: &str) -> bool {
        let ledger = self.inner.cell.state();
        ledger.jobs.iter().any(|(job, record)| ledger.may_read_job(reader, job) && has_used(record, digest))
    }

    /// Prepares a text about a tenant's image for all users. With the full digest of a layer, another user's
    /// registry could offer an image that contains the layer.
    pub fn public_text(&self, text: &str) -> String {
        if self.owner.is_some() { shorten_digests(text) } else { text.to_owned() }
    }
}

/// Whether `reader` may reach an upload by this name. A token gets only the files, and the images from admins, that are
/// named after its stack. Whoever may read a job can still use its images by their digest.
fn may_name_upload(ledger: &Ledger, reader: &Principal, name: &str) -> bool {
    if !is_private(name) || ledger.role(reader) == Some(Role::Admin) {
        return true;
    }
    if user_of(name).is_some() {
        return folder::upload_name(name)
            .is_none_or(|upload| ledger.check_stack_image(reader, upload).is_ok());
    }
    name.strip_prefix(ADMIN_PREFIX).is_some_and(|name| admin_uploads::is_for_token(ledger, reader, name))
}

/// Whether a name was set by an earlier user who was also called `user`.
fn is_of_removed_user(ledger: &Ledger, user: &str, set_ms: u64) -> bool {
    ledger.reissued_names.get(user).is_some_and(|reissue| set_ms < reissue.at_ms)
}

fn has_used(job: &JobRecord, digest: &str) -> bool {
    let earlier = job.versions.iter().flat_map(|version| version.images.values());
    job.images.values().chain(earlier).any(|image| has_digest(Pinned(image), digest))
}

fn has_digest(image: Pinned<'_>, digest: &str) -> bool {
    image.digest() == digest || image.manifests().any(|(_, manifest)| manifest == digest)
}

/// Cuts each long run of hex digits. That also covers the digests in paths and URLs.
fn shorten_digests(text: &str) -> String {
    let mut digits = 0;
    let mut shortened = String::new();
    for character in text.chars() {
        digits = if character.is_ascii_hexdigit() { digits + 1 } else { 0 };
        if digits <= SHOWN_DIGITS {
            shortened.push(character);
        }
    }
    shortened
}

// Makes a tenant's registry prove that it has the blobs of an image. Otherwise, the digest of a private layer would be
// enough to publish an image that contains the layer, and the cell would supply the content. A blob that the cell
// lacks needs the proof too, because it may arrive before the image is fetched.

/// The maximum number of remembered proofs.
const MAX_PROVEN: usize = 4_096;
/// No runnable image has more blobs.
const MAX_BLOBS: usize = 501;
/// No tenant controls how these registries respond, so a successful response is proof enough.
const TRUSTED_REGISTRIES: [&str; 5] =
    [DOCKER_HUB, "ghcr.io", "mcr.microsoft.com", "public.ecr.aws", "registry.k8s.io"];
/// How many blobs a trusted registry is asked for at once.
const MAX_TRUSTED_REQUESTS: usize = 8;

impl Images {
    /// Checks all variants of an image, with a timeout that suits a user who submits a job.
    pub(crate) async fn check_possession_promptly(
        &self,
        reference: &Reference,
        resolved: &Resolved,
    ) -> Result<(), Refusal> {
        let manifests = match resolved {
            Resolved::Manifest(digest) => BTreeSet::from([*digest]),
            Resolved::Index(variants) => variants.manifests.values().copied().collect(),
        };
        let checking = self.check_possession(reference, manifests).boxed();
        timeout(self.inner.registries.small_blob_timeout(), checking).await.unwrap_or_else(|_| {
            let message = format!("the registry of {reference} did not deliver the layers to verify in time");
            let hint = format!("pull the image first: covey image pull {reference}");
            Err(Refusal::new(ErrorCode::Unreachable, message, Some(hint.as_str())))
        })
    }

    /// Checks that the registry has each blob of these manifests, unless the tenant can read the
    /// blob anyway. Does nothing for an admin.
    pub(crate) async fn check_possession(
        &self,
        reference: &Reference,
        manifests: BTreeSet<Digest>,
    ) -> Result<(), Refusal> {
        let Some(owner) = self.owner.as_deref() else { return Ok(()) };
        let readable = self.readable_blobs(owner).await?;
        for manifest in manifests {
            let document = self.inner.registries.manifest(&reference.with_digest(manifest)).await?;
            let mut blobs = blob_sizes(&document).map_err(invalid)?;
            if blobs.len() > MAX_BLOBS {
                return Err(invalid(format!("{reference} has too many layers")));
            }
            blobs.retain(|digest, _| !readable.contains(digest));
            let digests: Vec<Digest> = blobs.keys().copied().collect();
            let at_once = if self.is_trusted_registry(reference) { MAX_TRUSTED_REQUESTS } else { 1 };
            for batch in digests.chunks(at_once) {
                let _place = self.inner.proofs.enter(owner).await;
                let mut demands = Vec::new();
                for digest in batch {
                    demands.push(self.demand_blob(reference, *digest, blobs[digest]).boxed());
                }
                try_join_all(demands).await?;
            }
        }
        Ok(())
    }

    fn is_trusted_registry(&self, reference: &Reference) -> bool {
        let host = self.inner.registries.registry_host(reference);
        TRUSTED_REGISTRIES.into_iter().any(|trusted| host == trusted)
    }

    /// The blobs of the named images that `owner` may use, as far as this node has their manifests.
    async fn readable_blobs(&self, owner: &str) -> Result<BTreeSet<Digest>, Refusal> {
        let reader = Principal(owner.into());
        let mut manifests: BTreeSet<Digest> = BTreeSet::new();
        for image in self.list().await?.names {
            // The caller may be a token, which sees less than its owner.
            let name = image.name.reference.as_str();
            let is_own = user_of(name).as_deref() == Some(owner) && folder::upload_name(name).is_none();
            if (is_own || !is_private(name)) && self.is_visible_to(&reader, &image.name) {
                manifests.extend(own_manifest(&image.name.reference, image.name.pinned()).ok());
            }
        }
        self.blocking(move |store| {
            Ok(manifests.iter().flat_map(|manifest| store.blobs_of(manifest)).collect())
        })
        .await
    }

    /// Downloads a blob and verifies its digest, without storing it.
    async fn demand_blob(&self, reference: &Reference, digest: Digest, size: u64) -> Result<(), Refusal> {
        let key = (reference.name().to_owned(), digest);
        if locked(&self.inner.proven).contains(&key) {
            return Ok(());
        }
        let mut download = self.inner.registries.blob(reference, &digest, 0, Order::MirrorsFirst).await?;
        if self.is_trusted_registry(reference) {
            return Ok(());
        }
        if self.payer().is_some_and(|payer| size > payer.limit_bytes) {
            let message = format!("a layer of {reference} is larger than your limit for images");
            return Err(Refusal::over_quota(
                message,
                "an admin can pull the image, or raise the quota `node-images`",
            ));
        }
        let mut hasher = Hasher::default();
        let mut received = 0;
        while received < size {
            let Some(chunk) = download.next_chunk().await? else { break };
            hasher.write_all(&chunk).map_err(invalid)?;
            received += chunk.len() as u64;
        }
        if hasher.finish() != (digest, size) {
            return Err(invalid(format!("the registry of {reference} sent other content for {digest}")));
        }
        let mut proven = locked(&self.inner.proven);
        if proven.len() >= MAX_PROVEN {
            proven.clear();
        }
        proven.insert(key);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_public_text_has_no_full_digest() {
        let digest = Digest::of(b"");
        let text = format!("layer {digest}: cannot write partial/{}", digest.hex());
        assert_eq!(shorten_digests(&text), "layer sha256:e3b0c44298fc: cannot write partial/e3b0c44298fc");
    }
}
