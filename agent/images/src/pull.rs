//! Pulls an image from its registry on request, or builds one from a file.

use std::{collections::BTreeSet, path::PathBuf};

use futures_util::FutureExt;
use host::clock;
use model::{
    error::{ErrorCode, Refusal},
    image::Pinned,
};
use oci_image::{binary, digest::Digest, manifest::Variants, processor::ARCHITECTURE, reference::Reference};
use tokio::{
    sync::mpsc,
    task::spawn_blocking,
    time::{Instant, sleep},
};
use wire::images::ImageName;

use crate::{
    FetchPhase, Fetched, Images, agent_ending, invalid,
    names::{
        FILE_SCHEME, RUN_NAME_MS, user_image_name,
        variants::{own_manifest, pin_index, variants_of},
    },
    registry::Resolved,
};

/// The progress of a pull: the current step, the bytes done, and the total bytes.
pub type PullProgress = (String, u64, u64);

/// The result of a pull.
pub struct PulledImage {
    /// `None` if the reference is only a digest.
    pub name: Option<ImageName>,
    pub digest: Digest,
    pub fetched: Fetched,
}

impl Images {
    /// Resolves a name at its registry, then fetches, unpacks and names the image. If `user` is set, the name
    /// applies only to that user.
    pub async fn pull_image(
        &self,
        text: &str,
        user: Option<&str>,
        progress_sender: mpsc::Sender<PullProgress>,
    ) -> Result<PulledImage, Refusal> {
        let wanted: Reference = text.parse().map_err(invalid)?;
        let Some(reference) = self.inner.registries.reference(text) else {
            let message = format!("{wanted} has no registry");
            let hint = "name one: REGISTRY/NAME:TAG; or load the image from a file: covey image load FILE";
            return Err(Refusal::new(ErrorCode::Invalid, message, Some(hint)));
        };
        let stored = match user.filter(|_| wanted.digest().is_none()) {
            Some(user) => user_image_name(&wanted, user)?,
            None => wanted.clone(),
        };
        self.make_room_for(&stored).await?;
        let begun = Instant::now();
        self.inner.registries.clear_failures();
        let from = self.registry_name(&reference);
        // Progress is best effort: a slow or disconnected client just misses it.
        let _ = progress_sender.try_send((format!("asking {from} for {wanted}"), 0, 0));
        let (digest, variants) = self.ask_registry(text, &reference).await?;
        let mut manifests = BTreeSet::from([digest]);
        if let Some(index) = &variants {
            manifests.extend(index.manifests.values().copied());
        }
        self.check_possession(&reference, manifests).boxed().await?;
        let mut phase = self.fetch(text, digest);
        // A task's fetch may be pausing after a failure, which says nothing about the registry now.
        let is_pausing = matches!(*phase.borrow_and_update(), FetchPhase::Waiting(_));
        if is_pausing {
            self.notify_changed();
            phase.changed().await.map_err(agent_ending)?;
        }
        let fetched = loop {
            let now = phase.borrow_and_update().clone();
            match now {
                FetchPhase::Done(fetched) => break fetched,
                FetchPhase::Waiting(error) | FetchPhase::Failed(error) => {
                    return Err(Refusal::new(ErrorCode::Unreachable, error, None));
                }
                FetchPhase::Locating => {}
                FetchPhase::Fetching(progress) => {
                    let what = format!(
                        "pulling {wanted}, {} of {} blobs",
                        progress.blobs_done, progress.blobs_total
                    );
                    // A dropped progress message is superseded by the next one.
                    let _ = progress_sender.try_send((what, progress.bytes_done, progress.bytes_total));
                }
            }
            tokio::select! {
                changed = phase.changed() => changed.map_err(agent_ending)?,
                // Clients close the connection if they receive nothing for too long.
                () = sleep(self.inner.timing.request_timeout) => {}
            }
        };
        // Progress is best effort: a slow or disconnected client just misses it.
        let _ = progress_sender.try_send((format!("unpacking {wanted}"), fetched.bytes, fetched.bytes));
        let name = stored.clone();
        self.unpack(digest).await?;
        let kept = self.blocking(move |store| {
            store.mark_used(&digest);
            if name.digest().is_none() {
                store.set_name_at(&name, &digest, variants, clock::now().wall_ms)?;
            }
            Ok(())
        });
        kept.await?;
        // Up to this point, the fetch protected the content from garbage collection.
        drop(phase);
        let ms = begun.elapsed().as_millis();
        let text = match fetched.bytes {
            0 => format!("pulled {wanted} ({digest}), which was here already, in {ms} ms"),
            _ => format!("pulled {wanted} ({digest}): {fetched}, in {ms} ms"),
        };
        self.inner.journal.node("image_pulled", text);
        self.notify_changed();
        let name = match wanted.digest() {
            None => self.named_image(&stored).map_err(invalid)?,
            Some(_) => None,
        };
        Ok(PulledImage { name, digest, fetched })
    }

    /// Resolves a name at its registry. Returns the manifest for this node's architecture, and the index that
    /// contains it, if any.
    async fn ask_registry(
        &self,
        text: &str,
        reference: &Reference,
    ) -> Result<(Digest, Option<Variants>), Refusal> {
        match self.registry_resolve(reference, &[ARCHITECTURE]).await? {
            Resolved::Manifest(digest) => Ok((digest, None)),
            Resolved::Index(index) => Ok((own_manifest(text, Pinned(&pin_index(&index)))?, Some(index))),
        }
    }

    /// Names an image that a run has fetched from a registry, provided that the registry resolves the name to
    /// that image.
    ///
    /// The check is needed because the stored name applies to all users, whereas in a job it may refer to an
    /// image that the owner uploaded.
    pub async fn name_pulled_image(&self, name: &str, image: Pinned<'_>, fetched: &Fetched) {
        let Some(reference) =
            self.inner.registries.reference(name).filter(|r| fetched.from_registry && r.digest().is_none())
        else {
            return;
        };
        let Ok(digest) = own_manifest(name, image) else { return };
        let mut variants = variants_of(image);
        if !self.was_resolved_to(&reference, image).boxed().await {
            let Ok((found, found_variants)) = self.ask_registry(name, &reference).await else { return };
            // A tenant's registry may have added variants since the job's image was checked.
            let is_unchecked = self.owner.is_some() && found_variants.is_some() && found_variants != variants;
            if found != digest || is_unchecked {
                return;
            }
            variants = found_variants;
        }
        let store = self.inner.store.clone();
        let named =
            spawn_blocking(move || store.set_name_at(&reference, &digest, variants, RUN_NAME_MS)).await;
        match named {
            Ok(Err(error)) => tracing::warn!("cannot store the name {name}: {error}"),
            _ => self.notify_changed(),
        }
    }

    /// Makes an image from a static binary on this machine, and replicates it.
    pub async fn image_from_file(&self, text: &str) -> Result<Digest, Refusal> {
        let path = PathBuf::from(text.strip_prefix(FILE_SCHEME).unwrap_or(text));
        if !path.is_absolute() {
            let hint = "write three slashes: file:///usr/local/bin/server";
            return Err(Refusal::new(ErrorCode::Invalid, format!("{text} has no absolute path"), Some(hint)));
        }
        let store = self.inner.store.clone();
        let made = spawn_blocking(move || binary::image_from_file(&store, &path));
        let made = made.await.map_err(agent_ending)?.map_err(invalid)?;
        self.inner.store.mark_used(&made.digest);
        if let Some(name) = self.named_image(&made.reference).map_err(invalid)? {
            let images = self.clone();
            // Replicate in the background, because the job can already start on this node.
            tokio::spawn(async move {
                let (progress_sender, _) = mpsc::channel(1);
                images.replicate(name, progress_sender).await
            });
        }
        Ok(made.digest)
    }
}
