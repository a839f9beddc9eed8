//! Replicas of loaded images: this node asks others to store them, and stores them for others.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use api::documents::images::Image;
use model::{error::Refusal, ids::NodeId, image::folder, util::text::list};
use oci_image::{content::Store, digest::Digest, reference::Reference};
use tokio::{sync::mpsc, task::JoinSet, time::timeout};
use wire::{
    images::{ImageName, ImageRequest, ImageResponse},
    peer_request::{PeerRequest, PeerResponse},
};

use crate::{
    FetchPhase, Images, agent_ending, invalid, locked,
    names::{
        private_names::user_of,
        variants::{own_manifest, variants_of},
    },
};

/// The number of nodes that keep a loaded image, if the cell has that many.
const DESIRED_REPLICAS: usize = 3;
/// A node that sends no progress for this time has failed. Normally it reports several times a second.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// The label that names a node's rack. Replicas in one rack may be lost together.
const RACK_LABEL: &str = "rack";

/// The progress of a replica: its node, the bytes done, and the total bytes.
pub type ReplicaProgress = (NodeId, u64, u64);

/// Returns how many nodes should keep an image. A folder that fills a volume is used once, so it needs no spare copies.
pub(crate) fn desired_replicas(name: &ImageName) -> usize {
    if folder::is_seed(&name.reference) { 1 } else { DESIRED_REPLICAS }
}

impl Images {
    /// Announces an image that was just loaded here to all other nodes, and replicates it to some of them.
    /// `progress_sender` gets the progress, if there is a receiver.
    pub async fn replicate(&self, name: ImageName, progress_sender: mpsc::Sender<ReplicaProgress>) -> Image {
        self.notify_changed();
        self.refund_if_shared(&name).await;
        let announcement = ImageRequest::Loaded { name: name.clone() };
        for (node, answer) in self.request_each(self.other_nodes(), announcement).await {
            if let Err(error) = answer {
                tracing::info!(
                    "cannot tell {} that {} was loaded: {error}",
                    self.node_name(node),
                    name.reference
                );
            }
        }
        let mut replicas = BTreeSet::from([self.inner.cell.me()]);
        let mut failed = BTreeMap::new();
        let mut copying = JoinSet::new();
        loop {
            while replicas.len() < desired_replicas(&name)
                && let Some(node) = self.choose_replica_node(&name.digest, &replicas, &failed)
            {
                replicas.insert(node);
                let images = self.clone();
                let name = name.clone();
                let progress_sender = progress_sender.clone();
                copying
                    .spawn(async move { (node, images.replicate_to(node, &name, &progress_sender).await) });
            }
            match copying.join_next().await {
                Some(Ok((_, Ok(())))) | Some(Err(_)) => {}
                Some(Ok((node, Err(why)))) => {
                    replicas.remove(&node);
                    failed.insert(node, why);
                }
                None => break,
            }
        }
        let trouble = match replicas.len() < desired_replicas(&name) {
            true => failed.iter().map(|(node, why)| format!("{}: {why}", self.node_name(*node))).collect(),
            false => Vec::new(),
        };
        Image { trouble: Some(trouble), ..name.document(self.node_names(replicas)) }
    }

    /// Chooses the node for the next replica: from the rack with the fewest replicas. The hash gives each image
    /// its own order of otherwise equal nodes.
    pub(crate) fn choose_replica_node(
        &self,
        image: &str,
        replicas: &BTreeSet<NodeId>,
        failed: &BTreeMap<NodeId, Refusal>,
    ) -> Option<NodeId> {
        let ledger = self.inner.cell.state();
        let rack = |node: &NodeId| ledger.roster.get(node).and_then(|member| member.labels.get(RACK_LABEL));
        let crowd = |node: &NodeId| match rack(node) {
            Some(here) => replicas.iter().filter(|other| rack(other) == Some(here)).count(),
            None => 0,
        };
        let order = |node: &NodeId| Digest::of(format!("{image} {node}").as_bytes());
        let able =
            self.other_nodes().into_iter().filter(|n| !replicas.contains(n) && !failed.contains_key(n));
        able.min_by_key(|node| (crowd(node), order(node)))
    }

    /// Asks another node to store the image, and waits for it.
    pub(crate) async fn replicate_to(
        &self,
        node: NodeId,
        name: &ImageName,
        progress_sender: &mpsc::Sender<ReplicaProgress>,
    ) -> Result<(), Refusal> {
        let request = PeerRequest::Image(ImageRequest::Copy { name: name.clone() });
        let no_progress =
            |_| Refusal::failed(format!("sent no progress for {} s", PROGRESS_TIMEOUT.as_secs()));
        let copied = async {
            let begun = timeout(PROGRESS_TIMEOUT, self.inner.cell.peers.begin(node, &request))
                .await
                .map_err(no_progress)?;
            let mut answers = begun.map_err(Refusal::failed)?;
            loop {
                let answer = timeout(PROGRESS_TIMEOUT, answers.next()).await.map_err(no_progress)?;
                match answer.map_err(Refusal::failed)? {
                    PeerResponse::Image(ImageResponse::Copying { done, total }) => {
                        // Progress is best effort, and there may be no receiver.
                        let _ = progress_sender.try_send((node, done, total));
                    }
                    PeerResponse::Image(ImageResponse::Changed { .. }) => return Ok(()),
                    _ => return Err(Refusal::failed("sent an unexpected response")),
                }
            }
        };
        copied.await.inspect_err(|why| {
            tracing::warn!("{} cannot store a copy of {}: {why}", self.node_name(node), name.reference)
        })
    }

    /// Stores a replica on this node: fetches, unpacks and names the image. Returns whether the name is new
    /// here.
    pub(crate) async fn store_replica(&self, name: &ImageName) -> Result<bool, Refusal> {
        let digest = own_manifest(&name.reference, name.pinned())?;
        let reference: Reference = name.reference.parse().map_err(invalid)?;
        let charged = self.charged_to(user_of(&name.reference).as_deref());
        charged.make_room_for(&reference).await?;
        let mut phase = charged.fetch(&name.reference, digest);
        let fetched = loop {
            match &*phase.borrow_and_update() {
                FetchPhase::Done(fetched) => break fetched.clone(),
                // Give up instead of waiting. The requesting node then chooses another node.
                FetchPhase::Waiting(error) | FetchPhase::Failed(error) => return Err(invalid(error)),
                FetchPhase::Locating | FetchPhase::Fetching(_) => {}
            }
            phase.changed().await.map_err(agent_ending)?;
        };
        let variants = variants_of(name.pinned());
        let set_ms = name.set_ms;
        let set_name = if name.loaded { Store::set_loaded_name_at } else { Store::set_name_at };
        charged.unpack(digest).await?;
        let kept = self.blocking(move |store| {
            let known = store.lookup(&reference)?.is_some_and(|named| named.digest == digest);
            Ok(set_name(store, &reference, &digest, variants, set_ms)? && !known)
        });
        let new = kept.await?;
        // Up to this point, the fetch protected the content from garbage collection.
        drop(phase);
        if new {
            let from = list(&fetched.sources);
            let how = match fetched.bytes {
                0 => ", whose content was here already".to_owned(),
                n => format!(": {} from {from}", super::format_bytes(n)),
            };
            crate::names::private_names::record(
                &self.inner.journal,
                "image_copied",
                format!("stored a copy of {} ({digest}){how}", name.reference),
            );
            self.notify_changed();
        }
        Ok(new)
    }

    /// Returns the bytes done and the total bytes of a running fetch.
    pub(crate) fn fetch_progress(&self, digest: &str) -> (u64, u64) {
        let digest = digest.parse::<Digest>().ok();
        let fetch = locked(&self.inner.fetches)
            .iter()
            .find(|(key, _)| Some(key.digest) == digest)
            .map(|(_, phase)| phase.clone());
        match fetch.map(|phase| phase.borrow().clone()) {
            Some(FetchPhase::Fetching(progress)) => (progress.bytes_done, progress.bytes_total),
            _ => (0, 0),
        }
    }
}
