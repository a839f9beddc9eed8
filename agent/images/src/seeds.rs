//! Deletes the uploaded folders that have filled their volumes, so that the cell stores their data only once.

use std::{collections::BTreeSet, time::Duration};

use model::{error::Refusal, image::folder};
use oci_image::{content::StoredImage, digest::Digest};
use tokio::time::sleep;

use crate::{Images, agent_ending};

const CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// Deletes spent seeds from this node, for as long as the agent runs.
pub(crate) async fn collect_seeds(images: Images) {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Err(refusal) = images.remove_spent_seeds().await {
            tracing::warn!("cannot remove the folders that have filled their volumes: {refusal}");
        }
    }
}

impl Images {
    /// Returns the seeds that no job and no task of this node needs, as `NAME@DIGEST`.
    pub(crate) async fn spent_seeds(&self) -> Result<BTreeSet<String>, Refusal> {
        let ledger = self.inner.cell.state();
        // An agent of 2.0.0 cannot start a task without its seed.
        if !ledger.has_releases() {
            return Ok(BTreeSet::new());
        }
        let mut seeds = ledger.seeds();
        let spent = self.inner.node.read(move |core| {
            for (container, key) in core.containers_with_volume_keys() {
                seeds.add(container, &key, &ledger.volumes);
            }
            seeds.spent()
        });
        spent.await.ok_or_else(|| agent_ending(()))
    }

    async fn remove_spent_seeds(&self) -> Result<(), Refusal> {
        let mut spent = self.spent_seeds().await?;
        spent.retain(|seed| {
            digest_of(seed).is_some_and(|digest| self.inner.store.blob_size(&digest).is_some())
        });
        if spent.is_empty() {
            return Ok(());
        }
        let select = move |all: &mut Vec<StoredImage>| all.retain(|image| is_spent(image, &spent));
        let pruned = self.collect(select, false).await?;
        self.log_pruned(&pruned, "because its volume is filled");
        Ok(())
    }
}

fn digest_of(seed: &str) -> Option<Digest> {
    seed.rsplit_once('@')?.1.parse().ok()
}

/// Whether the image is one of the seeds, and has no other name. Another name may belong to an upload of the same folder
/// whose job has not been submitted yet.
fn is_spent(image: &StoredImage, spent: &BTreeSet<String>) -> bool {
    let same_content = spent.iter().filter(|seed| digest_of(seed) == Some(image.digest));
    let names: Vec<&str> = same_content.filter_map(|seed| bare_name(seed)).collect();
    let is_among = |name: &str| bare_name(name).is_some_and(|name| names.contains(&name));
    !names.is_empty() && image.names.iter().all(|name| is_among(&name.to_string()))
}

/// Returns the name of an upload without its user, tag and digest.
fn bare_name(name: &str) -> Option<&str> {
    folder::upload_name(name)?.split([':', '@']).next()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_seed_stays_while_it_has_the_name_of_another_upload() {
        let seed = "files.invalid/shop-db/exact/covey-fill-dir-data";
        let spent = BTreeSet::from([format!("{seed}@{}", Digest::of(b"seed"))]);
        let goes = |content: &[u8], names: &[&str]| {
            let digest = Digest::of(content);
            let names = names.iter().map(|name| name.parse().unwrap()).collect();
            is_spent(&StoredImage { digest, names, built_here: false, loaded: true, used_ms: 0 }, &spent)
        };
        assert!(goes(b"seed", &[]));
        assert!(goes(b"seed", &[&format!("ann.user.invalid/{seed}:latest")]));
        assert!(!goes(b"seed", &[seed, "files.invalid/test-db/exact/covey-fill-dir-data"]));
        assert!(!goes(b"newer", &[seed]));
    }
}
