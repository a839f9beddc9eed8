//! Verifies the unpacked layers of an image whose task keeps failing on this node.

use std::{collections::BTreeMap, time::Duration};

use oci_image::{cancellation::CancelOnDrop, content::Repair, digest::Digest};
use tokio::{sync::Mutex, task::spawn_blocking, time::Instant};

use crate::Images;

/// An image that was verified is left alone for this multiple of the time that it took.
const PAUSE_PER_WORK: u32 = 100;
const MIN_PAUSE: Duration = Duration::from_secs(60);

/// When each image may be verified again. The lock is held during the work, so only one image is read at a time.
static NOT_BEFORE: Mutex<BTreeMap<Digest, Instant>> = Mutex::const_new(BTreeMap::new());

impl Images {
    /// Verifies and repairs an image in the background, unless that was done recently. Later starts use the result.
    /// Only `owner` and the admins see the events.
    pub fn verify_soon(&self, owner: &str, name: &str, digest: Digest) {
        if self.inner.store.is_unpacked(&digest) {
            tokio::spawn(self.clone().verify_layers(owner.to_owned(), name.to_owned(), digest));
        }
    }

    async fn verify_layers(self, owner: String, name: String, digest: Digest) {
        let mut not_before = NOT_BEFORE.lock().await;
        let begun = Instant::now();
        not_before.retain(|_, at| *at > begun);
        if not_before.contains_key(&digest) {
            return;
        }
        let store = self.inner.store.clone();
        let waiting = CancelOnDrop::default();
        let cancellation = waiting.cancellation();
        let Ok(result) = spawn_blocking(move || store.repair(&digest, cancellation)).await else { return };
        not_before.insert(digest, Instant::now() + MIN_PAUSE.max(begun.elapsed() * PAUSE_PER_WORK));
        let record = |kind: &str, text: String| {
            self.inner.journal.node_for(Some(owner.clone()), kind, self.public_text(&text));
        };
        let repairs = result.unwrap_or_else(|error| {
            record("warning", format!("cannot verify or repair the image {name}: {error}"));
            Vec::new()
        });
        for repair in repairs {
            let done = match repair {
                Repair::Unpacked { file } => format!("{file:?} was wrong, so its layer was unpacked again"),
                Repair::BlobRemoved(blob) => {
                    // The unpacked layer can be verified only once the blob is back.
                    not_before.remove(&digest);
                    format!("the layer {blob} was corrupt, and is fetched again at the next start")
                }
            };
            record("image_damaged", format!("the image {name} was damaged on this node's disk: {done}"));
        }
    }
}
