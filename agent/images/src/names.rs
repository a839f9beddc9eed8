//! Image names, both on one node and merged across all nodes. If nodes have different images for a name, the
//! newer one wins.

pub(crate) mod admin_uploads;
pub mod private_names;
pub(crate) mod resolutions;
pub(crate) mod variants;

use std::{collections::BTreeMap, str::FromStr};

use api::documents::images::ImageRemoved;
use futures_util::FutureExt;
use ledger::JobRecord;
use model::{
    error::{ErrorCode, Refusal},
    ids::{NodeId, Principal},
    image::Pinned,
    util::text::{list, nearest},
};
use oci_image::{content::NamedImage, digest::Digest, processor::ARCHITECTURES, reference::Reference};
use wire::images::{ImageName, ImageRequest, ImageResponse};

use self::{
    private_names::{is_private, user_of},
    variants::{checked, pin_index, pin_named, pin_own},
};
use crate::{Images, agent_ending, invalid, registry::Resolved};

/// The timestamp given to a name that a run has fetched from a registry, so that any other assignment of the
/// name is newer.
pub(crate) const RUN_NAME_MS: u64 = 1;

/// Returns the name under which a user's pulled image is stored, such as `ann.user.invalid/nginx:1`. No
/// registry can have such a name (RFC 6761).
pub(crate) fn user_image_name(reference: &Reference, user: &str) -> Result<Reference, Refusal> {
    prefixed_name(&format!("{user}.user.invalid/"), reference)
}

fn prefixed_name(prefix: &str, reference: &Reference) -> Result<Reference, Refusal> {
    let name = reference.name().to_ascii_lowercase().replace(':', "__");
    format!("{prefix}{name}:{}", reference.tag().unwrap_or_default()).parse().map_err(invalid)
}

/// A name in the cell, and the nodes that have its complete image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CellImage {
    pub name: ImageName,
    pub nodes: Vec<NodeId>,
}

/// An image that is stored under a user's own name.
pub struct PrivateImage {
    pub name: Reference,
    /// The text of a `Pinned`.
    pub pinned: String,
    /// When the name was set, in milliseconds since 1970.
    pub set_ms: u64,
}

/// The image names on all nodes.
pub struct CellImages {
    /// Sorted by reference.
    pub names: Vec<CellImage>,
    /// The names of the nodes that did not respond.
    pub unanswered: Vec<String>,
}

impl Images {
    /// Resolves an image reference to the text of a `Pinned`. Tries the names on this node, then the newest
    /// name on other nodes, then the image's registry. A `file://` reference creates a new image.
    pub async fn resolve(&self, text: &str) -> Result<String, Refusal> {
        match self.resolve_exactly(text).await {
            Err(refusal) if !text.starts_with(FILE_SCHEME) => {
                Err(self.with_similar_name(text, refusal).await)
            }
            resolved => resolved,
        }
    }

    /// Prepends a "did you mean" to the hint if `text` looks like a misspelling of an image name in the cell,
    /// or differs only in its tag.
    async fn with_similar_name(&self, text: &str, refusal: Refusal) -> Refusal {
        let (Ok(wanted), Ok(all)) = (Reference::from_str(text), self.list().await) else { return refusal };
        let names = all.names.iter().map(|image| image.name.reference.as_str());
        let names: Vec<&str> = names.filter(|name| !is_private(name)).collect();
        let is_other_tag =
            |name: &&str| Reference::from_str(name).is_ok_and(|name| name.name() == wanted.name());
        let similar = nearest(text, &names).or_else(|| names.iter().copied().find(is_other_tag));
        let Some(similar) = similar.filter(|name| *name != text && wanted.digest().is_none()) else {
            return refusal;
        };
        let otherwise = refusal.hint.map(|hint| format!(" If not, {hint}")).unwrap_or_default();
        Refusal { hint: Some(format!("did you mean {similar}?{otherwise}")), ..refusal }
    }

    async fn resolve_exactly(&self, text: &str) -> Result<String, Refusal> {
        if text.starts_with(FILE_SCHEME) {
            return self.image_from_file(text).await.map(|digest| pin_own(&digest));
        }
        if self.owner.is_none()
            && let Some(upload) = Box::pin(self.admin_upload(text)).await
        {
            self.mark_used(Pinned(&upload.pinned));
            return Ok(upload.pinned);
        }
        let refusal = match self.resolve_in_cell(text).await {
            Ok(image) => {
                self.mark_used(Pinned(&image));
                let named = Reference::from_str(text).map_err(invalid)?.digest().copied();
                return match named.filter(|_| !Pinned(&image).is_index()) {
                    Some(manifest) => self.pin_manifest(text, manifest).await,
                    None => Ok(image),
                };
            }
            Err(refusal) => refusal,
        };
        let reference = self.inner.registries.reference(text).filter(|_| refusal.code == ErrorCode::NotFound);
        let Some(reference) = reference else { return Err(refusal) };
        let begun = std::time::Instant::now();
        self.inner.registries.clear_failures();
        let recent = self.inner.resolutions.with_recent_digest(&reference);
        match self.registry_resolve(recent.as_ref().unwrap_or(&reference), &ARCHITECTURES).await {
            Ok(resolved) => {
                self.check_possession_promptly(&reference, &resolved).await?;
                let image = match resolved {
                    Resolved::Manifest(digest) => self.pin_manifest(text, digest).await?,
                    Resolved::Index(variants) => pin_index(&variants),
                };
                if recent.is_none() {
                    let digest = Pinned(&image).digest();
                    let from = self.registry_name(&reference);
                    let ms = begun.elapsed().as_millis();
                    let text = format!("{from} resolved {reference} to {digest} in {ms} ms");
                    self.inner.journal.node("image_resolved", text);
                }
                Ok(image)
            }
            Err(error) if error.code() == ErrorCode::Invalid => Err(invalid(error)),
            Err(error) => {
                let code = match error.code() {
                    ErrorCode::Unreachable => ErrorCode::NotFound,
                    code => code,
                };
                Err(Refusal::new(code, format!("{}; {error}", refusal.message), refusal.hint.as_deref()))
            }
        }
    }

    /// Like `resolve`, but for a job that `user` submits. An image that they have pulled or uploaded takes
    /// precedence, unless an admin has set the name since. Images from before `user_since_ms` are ignored,
    /// because they belong to an earlier user of the same name.
    pub async fn resolve_for(
        &self,
        text: &str,
        user: Option<&str>,
        user_since_ms: u64,
    ) -> Result<String, Refusal> {
        if let Some(user) = user
            && let Some(own) = self.newer_private_image(text, user, user_since_ms).await
        {
            self.mark_used(Pinned(&own.pinned));
            return Ok(own.pinned);
        }
        self.resolve(text).await
    }

    /// Returns the image that `user` has pulled or uploaded under a name, unless an admin has set the name since.
    pub async fn newer_private_image(
        &self,
        text: &str,
        user: &str,
        user_since_ms: u64,
    ) -> Option<PrivateImage> {
        let shared = self.inner.registries.reference(text).filter(|shared| shared.digest().is_none())?;
        let name = user_image_name(&shared, user).ok()?;
        let (pulled_ms, pinned) = self.look_up(&name).await.ok()?;
        let is_outdated = pulled_ms < user_since_ms
            || self.look_up(&shared).await.is_ok_and(|(set_ms, _)| set_ms >= pulled_ms);
        (!is_outdated).then_some(PrivateImage { name, pinned, set_ms: pulled_ms })
    }

    /// Whether `text` is a tag that no node has, either for all users or for `user`. No registry is contacted.
    pub async fn lacks_tag(&self, text: &str, user: Option<&str>, user_since_ms: u64) -> bool {
        let Ok(shared) = Reference::from_str(text) else { return false };
        if shared.digest().is_some() || self.look_up(&shared).await.is_ok() {
            return false;
        }
        let Some(user) = user else { return self.admin_upload(text).await.is_none() };
        self.newer_private_image(text, user, user_since_ms).await.is_none()
    }

    /// Returns the name under which an uploaded image is stored. `user` is `None` for an admin, who alone can
    /// `share` it. If users may pull only from certain registries, they may not upload images.
    pub fn name_of_upload(&self, text: &str, user: Option<&str>, share: bool) -> Result<Reference, Refusal> {
        let reference = Reference::from_str(text).map_err(invalid)?;
        match user {
            None if share || is_private(text) => Ok(reference),
            None => admin_uploads::stored_name(&reference),
            Some(_) if self.inner.registries.has_allow_list() => {
                let message = format!("only admins may send the image {text}: `registry.allow` is set");
                Err(Refusal::denied(message, "push it to one of those registries, or ask an admin"))
            }
            Some(user) => user_image_name(&reference, user),
        }
    }

    /// Checks that a non-admin user may use an image's registry. An image that the cell already has is always
    /// allowed, unless `pulls` is set.
    pub async fn check_registry(&self, reader: &Principal, text: &str, pulls: bool) -> Result<(), Refusal> {
        let Some(registry) = self.inner.registries.restricted(text) else { return Ok(()) };
        if !pulls && self.resolve_in_cell(text).await.is_ok() {
            return Ok(());
        }
        if !pulls && Box::pin(self.admin_upload_for(reader, text)).await.is_some() {
            return Ok(());
        }
        let message = format!("only admins may pull images from {registry}");
        let hint =
            "an admin can pull it, or add the registry to `registry.allow` in the agents' configuration";
        Err(Refusal::new(ErrorCode::Denied, message, Some(hint)))
    }

    /// Resolves a reference without contacting a registry. A manifest digest is returned as it is, regardless
    /// of its architecture.
    async fn resolve_in_cell(&self, text: &str) -> Result<String, Refusal> {
        let reference = Reference::from_str(text).map_err(invalid)?;
        let hint = format!("load it on any node: covey image load FILE --name {text}");
        if let Some(digest) = reference.digest() {
            let digest = *digest;
            if self.inner.store.blob_size(&digest).is_some() {
                return Ok(digest.to_string());
            }
            let locations = self.locate_blobs(&[digest]).await;
            let asked = self.queried(locations.answered, locations.unanswered);
            if locations.nodes.contains_key(&digest) {
                return Ok(digest.to_string());
            }
            // An index is not stored as a blob, but image names record its digest.
            let names = self.list().await?.names;
            let index = digest.to_string();
            let image = names.iter().map(|image| image.name.pinned()).find(|image| image.digest() == index);
            return image
                .and_then(checked)
                .ok_or_else(|| Refusal::not_found(format_args!("no node has {digest}{asked}"), &hint));
        }
        self.look_up(&reference)
            .await
            .map(|(_, image)| image)
            .map_err(|refusal| Refusal { hint: Some(hint), ..refusal })
    }

    /// Returns when a name was set, and to which image. Prefers this node's entry, and otherwise takes the
    /// newest on other nodes.
    pub(crate) async fn look_up(&self, reference: &Reference) -> Result<(u64, String), Refusal> {
        let here = self
            .inner
            .store
            .lookup(reference)
            .map_err(invalid)?
            .map(|named| (named.set_ms, pin_named(&named)));
        // Any user's task may have left the name here, so that must not hide what an admin has set on other nodes.
        if let Some(named) = here.as_ref().filter(|(set_ms, _)| *set_ms > RUN_NAME_MS) {
            return Ok(named.clone());
        }
        let (names, asked) = self.remote_names(Some(reference.to_string())).await;
        self.note_distant_holder(&names);
        let theirs = names.iter().filter_map(|(_, name)| Some((name.set_ms, checked(name.pinned())?)));
        let order = |(set_ms, image): &(u64, String)| (*set_ms, Pinned(image).is_index(), image.clone());
        theirs.chain(here).max_by_key(order).ok_or_else(|| {
            let message = format!("no node has an image named {reference}{asked}");
            Refusal::new(ErrorCode::NotFound, message, None)
        })
    }

    /// Lists the image names on all nodes that respond.
    pub async fn list(&self) -> Result<CellImages, Refusal> {
        let here = self.local_names(None).await?;
        let (names, asked) = self.remote_names(None).await;
        let me = self.inner.cell.me();
        let mut merged = BTreeMap::<(String, String), CellImage>::new();
        let mine = here.into_iter().map(|name| (me, name));
        for (node, name) in mine.chain(names) {
            let key = (name.reference.clone(), name.pinned().digest().to_owned());
            let row =
                merged.entry(key).or_insert_with(|| CellImage { name: name.clone(), nodes: Vec::new() });
            row.name.set_ms = row.name.set_ms.max(name.set_ms);
            row.nodes.push(node);
        }
        Ok(CellImages { names: merged.into_values().collect(), unanswered: asked.unanswered })
    }

    /// Removes the name from all nodes that respond, along with any content that nothing else needs.
    pub async fn remove(&self, text: &str) -> Result<ImageRemoved, Refusal> {
        let reference = Reference::from_str(text).map_err(invalid)?;
        if self.refuse_if_used(&reference).is_err() {
            // The job may have been stopped through another node just now.
            self.inner.cell.catch_up().await;
            self.refuse_if_used(&reference)?;
        }
        let asked_for = reference.to_string();
        let (names, mut asked) = self.remote_names(Some(asked_for.clone())).await;
        let theirs = names
            .iter()
            .max_by_key(|(_, name)| name.set_ms)
            .map(|(_, name)| name.pinned().digest().to_owned());
        let having: Vec<NodeId> = names.iter().map(|(node, _)| *node).collect();
        let mine = self.remove_local(text).await?;
        let removals = self.request_each(having, ImageRequest::Remove { reference: asked_for }).await;
        let mut nodes = Vec::new();
        for (node, removal) in removals {
            match removal {
                Ok(ImageResponse::Changed { changed: true }) => nodes.push(self.node_name(node)),
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!("image {text} may still be on {}: {error}", self.node_name(node));
                    asked.unanswered.push(self.node_name(node));
                }
            }
        }
        asked.unanswered.extend(self.absent_nodes());
        nodes.extend(mine.is_some().then(|| self.node_name(self.inner.cell.me())));
        nodes.sort();
        match mine.or(theirs) {
            Some(digest) if !nodes.is_empty() => {
                let reference = text.to_owned();
                let missing = asked.unanswered;
                Ok(ImageRemoved { reference, digest, changed: true, nodes, missing })
            }
            _ => {
                let message = format!("no node has an image named {reference}{asked}");
                let refusal = Refusal::not_found(message, "covey image ls lists all images");
                Err(self.with_similar_name(text, refusal).await)
            }
        }
    }

    /// Removes a name that `user` has pulled or uploaded. `text` may be the short or the stored name.
    pub async fn remove_own(&self, text: &str, user: &str) -> Result<ImageRemoved, Refusal> {
        if user_of(text).as_deref() == Some(user) {
            return self.remove(text).await;
        }
        let own = user_image_name(&Reference::from_str(text).map_err(invalid)?, user)?;
        self.remove(&own.to_string()).await
    }

    /// Fails if a job uses the name, because the job needs it for its next change or start.
    fn refuse_if_used(&self, reference: &Reference) -> Result<(), Refusal> {
        let ledger = self.inner.cell.state();
        let is_it = |name: &str, owner: &str| {
            Reference::from_str(name).is_ok_and(|name| {
                name == *reference
                    || user_image_name(&name, owner).is_ok_and(|own| own == *reference)
                    || admin_uploads::stored_name(&name).is_ok_and(|upload| upload == *reference)
            })
        };
        let uses = |owner: &str, record: &JobRecord| {
            needs_images(record) && record.images.keys().any(|name| is_it(name, owner))
        };
        let jobs: Vec<String> = ledger
            .jobs
            .iter()
            .filter(|(job, record)| uses(&job.owner, record))
            .map(|(job, _)| job.to_string())
            .collect();
        let text = match jobs.as_slice() {
            [] => return Ok(()),
            [one] => format!("the job {one} uses it"),
            [one, more @ ..] => format!("the job {one} uses it, and {} more", more.len()),
        };
        Err(Refusal::conflict(text, "remove the job with `covey rm`, or let it use another image"))
    }

    /// Looks up an image name on this node, and returns it in the form that is sent to other nodes.
    pub fn named_image(&self, reference: &Reference) -> Result<Option<ImageName>, oci_image::content::Error> {
        Ok(self.inner.store.lookup(reference)?.map(|named| image_name(&self.inner.store, named)))
    }

    /// Removes the name from this node. Returns the digest that it had.
    pub(crate) async fn remove_local(&self, text: &str) -> Result<Option<String>, Refusal> {
        let reference = Reference::from_str(text).map_err(invalid)?;
        let named = self.inner.store.lookup(&reference).map_err(invalid)?;
        let Some(named) = named.filter(|named| named.is_meant_by(&reference)) else { return Ok(None) };
        let in_use = self.in_use().await?;
        let remove = move |store: &oci_image::content::Store| {
            // Images without a name, such as those of earlier versions of jobs, are not what the user has asked to remove.
            let removed = store.remove(&reference)?;
            let others = store
                .stored_images()?
                .into_iter()
                .map(|image| image.digest)
                .filter(|other| *other != removed);
            store.collect(&others.chain(in_use).collect::<Vec<_>>())
        };
        self.blocking(remove).await?;
        let digest = Pinned(&pin_named(&named)).digest().to_owned();
        private_names::record(
            &self.inner.journal,
            "image_removed",
            format!("removed {} ({digest})", named.reference),
        );
        self.notify_changed();
        Ok(Some(digest))
    }

    /// Images of all tasks on this node, of all jobs in the cell, and of each stack's current and previous release.
    /// A seed that has filled its volumes does not count.
    pub(crate) async fn in_use(&self) -> Result<Vec<Digest>, Refusal> {
        let spent = self.spent_seeds().await?;
        let ignored = spent.clone();
        let of_tasks = self.inner.node.read(move |core| core.images_without(&ignored));
        let mut used = of_tasks.await.ok_or_else(|| agent_ending(()))?;
        let ledger = self.inner.cell.state();
        let of_jobs =
            ledger.jobs.values().filter(|job| needs_images(job)).flat_map(|job| job.needed_images());
        let of_stacks = ledger.stacks.values().flat_map(|stack| stack.needed_images());
        let needed = of_jobs.chain(of_stacks).filter(|(name, _)| !spent.contains(*name));
        let manifests = needed.flat_map(|(_, image)| Pinned(image).manifests());
        used.extend(manifests.map(|(_, manifest)| manifest.to_owned()));
        Ok(used.iter().filter_map(|digest| digest.parse().ok()).collect())
    }

    /// All names on this node, or only the given one.
    pub(crate) async fn local_names(&self, reference: Option<String>) -> Result<Vec<ImageName>, Refusal> {
        let only = reference.map(|text| Reference::from_str(&text).map_err(invalid)).transpose()?;
        let listing = self.blocking(move |store| {
            let named = match only {
                Some(only) => store.lookup(&only)?.into_iter().collect(),
                None => {
                    let listing = store.list()?;
                    for error in &listing.unreadable {
                        tracing::warn!("an image's name cannot be read: {error}");
                    }
                    listing.names
                }
            };
            let whole =
                named.into_iter().filter(|n| store.missing_blobs(&n.digest).is_ok_and(|m| m.is_empty()));
            Ok(whole.map(|named| image_name(store, named)).collect())
        });
        listing.await
    }

    /// Returns all image names on the other nodes, or only the given one, and which nodes responded.
    async fn remote_names(&self, reference: Option<String>) -> (Vec<(NodeId, ImageName)>, QueriedNodes) {
        let mut all = Vec::new();
        let mut answered = Vec::new();
        let mut unanswered = Vec::new();
        for (node, answer) in self.request_each(self.other_nodes(), ImageRequest::Names { reference }).await {
            match answer.inspect_err(|error| tracing::debug!("cannot list a node's image names: {error}")) {
                Ok(ImageResponse::Names { names }) => {
                    answered.push(node);
                    all.extend(names.into_iter().map(|name| (node, name)));
                }
                _ => unanswered.push(node),
            }
        }
        (all, self.queried(answered, unanswered))
    }

    fn queried(&self, answered: Vec<NodeId>, unanswered: Vec<NodeId>) -> QueriedNodes {
        QueriedNodes { answered: self.node_names(answered), unanswered: self.node_names(unanswered) }
    }
}

/// Whether the job runs, or is stopped and can be started again.
fn needs_images(job: &JobRecord) -> bool {
    !job.is_ended() || job.stopped && job.run.is_none()
}

fn image_name(store: &oci_image::content::Store, named: NamedImage) -> ImageName {
    let image = store.image(&named.digest).ok();
    ImageName {
        reference: named.reference.to_string(),
        digest: named.digest.to_string(),
        variants: Some(pin_named(&named)).filter(|image| !Pinned(image).is_plain()),
        set_ms: named.set_ms,
        made: named.built_here,
        loaded: named.loaded,
        size_bytes: image.as_ref().map(|image| image.size),
        layers: image.as_ref().map(|image| image.layers.len()),
        config: image.as_ref().and_then(|_| store.blobs_of(&named.digest).first().map(ToString::to_string)),
    }
}

/// The nodes that were asked, by name.
struct QueriedNodes {
    answered: Vec<String>,
    unanswered: Vec<String>,
}

impl std::fmt::Display for QueriedNodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.answered.as_slice() {
            [] => {}
            answered => write!(f, ": neither this node nor {}", list(answered))?,
        }
        match self.unanswered.as_slice() {
            [] => Ok(()),
            unanswered => write!(f, "; {} did not answer", list(unanswered)),
        }
    }
}

/// The prefix of an image that is made from a file.
pub const FILE_SCHEME: &str = "file://";

// What a stack needs in order to follow a tag.

impl Images {
    /// Resolves a tag at its registry to the text of a `Pinned`. The names in the cell are neither used nor changed.
    pub async fn resolve_at_registry(&self, text: &str) -> Result<String, Refusal> {
        let reference = self.inner.registries.reference(text);
        let reference = reference.ok_or_else(|| invalid(format!("{text} has no registry")))?;
        self.inner.registries.clear_failures();
        let resolved = self.registry_resolve(&reference, &ARCHITECTURES).await?;
        self.check_possession_promptly(&reference, &resolved).boxed().await?;
        match resolved {
            Resolved::Manifest(digest) => self.pin_manifest(text, digest).await,
            Resolved::Index(variants) => Ok(pin_index(&variants)),
        }
    }

    /// Whether the image that a tag means for `user`, or else for an admin, was pulled or uploaded after `since_ms`.
    pub async fn was_named_since(&self, text: &str, user: Option<&str>, since_ms: u64) -> bool {
        let own = match user {
            Some(user) => self.newer_private_image(text, user, since_ms).boxed().await,
            None => self.admin_upload(text).boxed().await,
        };
        if own.is_some_and(|own| own.set_ms > since_ms) {
            return true;
        }
        let Some(shared) = self.inner.registries.reference(text) else { return false };
        self.look_up(&shared).await.is_ok_and(|(set_ms, _)| set_ms > since_ms)
    }
}
