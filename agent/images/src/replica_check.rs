//! Checks that each loaded image has enough replicas, and removes names that have since been assigned to
//! another image.
//!
//! There is no central controller: each node that has an image checks which others have it. If replicas are
//! missing, the holder with the lowest ID adds them. If two nodes both take that role, the extra replica is
//! harmless.

use std::collections::{BTreeMap, BTreeSet};

use model::{error::Refusal, ids::NodeId, image::Pinned};
use oci_image::reference::Reference;
use tokio::{sync::mpsc, time::sleep};
use wire::images::{ImageName, ImageRequest, ImageResponse};

use crate::{Images, invalid, names::variants::pin_named, replicate::desired_replicas};

/// The names on other nodes, as of the last request.
type NamesByNode = BTreeMap<NodeId, Vec<ImageName>>;

/// Checks every minute, and soon after nodes joined or left. Runs as long as the agent.
pub async fn maintain_replicas(images: Images) {
    let mut members = images.inner.cell.peers.watch();
    let mut known = NamesByNode::new();
    let mut seen = BTreeSet::new();
    loop {
        members.mark_unchanged();
        let here: BTreeSet<NodeId> = images.other_nodes().into_iter().collect();
        known.retain(|node, _| here.contains(node));
        let new: Vec<NodeId> = here.difference(&seen).copied().collect();
        seen = here;
        images.send_credentials(new.clone()).await;
        if let Err(refusal) = images.check_replicas(&mut known, new).await {
            tracing::warn!("cannot check the copies of images: {refusal}");
        }
        tokio::select! {
            () = sleep(images.inner.timing.replica_check_interval) => {}
            changed = members.changed() => match changed {
                // Wait briefly, because many nodes often change at once.
                Ok(()) => sleep(images.inner.timing.replica_check_interval / 12).await,
                Err(_) => return,
            }
        }
    }
}

/// Whether both are the same image under the same name.
fn is_same_image(a: &ImageName, b: &ImageName) -> bool {
    a.reference == b.reference && a.pinned().is_same(b.pinned())
}

/// Whether `new` is a different image from `old`, or is the index that `old` belongs to.
fn replaces(new: Pinned<'_>, old: Pinned<'_>) -> bool {
    !new.is_same(old) || new.is_index() && !old.is_index()
}

/// Whether `a` is a newer image with the name of `b`.
fn supersedes(a: &ImageName, b: &ImageName) -> bool {
    let order = |name: &ImageName| (name.set_ms, name.digest.clone());
    a.reference == b.reference && replaces(a.pinned(), b.pinned()) && !a.made && order(a) > order(b)
}

impl Images {
    async fn check_replicas(&self, known: &mut NamesByNode, new: Vec<NodeId>) -> Result<(), Refusal> {
        let own: Vec<ImageName> = self.local_names(None).await?.into_iter().filter(|n| !n.made).collect();
        if own.is_empty() {
            return Ok(());
        }
        let holds =
            |names: &Vec<ImageName>| names.iter().any(|theirs| own.iter().any(|n| is_same_image(n, theirs)));
        let holding = known.iter().filter(|(_, names)| holds(names)).map(|(node, _)| *node);
        let ask: BTreeSet<NodeId> = new.into_iter().chain(holding).collect();
        self.refresh_names(known, ask.into_iter().collect()).await;
        let mut kept = Vec::new();
        for name in own {
            match known.values().flatten().find(|theirs| supersedes(theirs, &name)) {
                Some(theirs) => drop(self.remove_superseded(&theirs.clone())?),
                None => kept.push(name),
            }
        }
        if kept.iter().any(|name| self.lacks_replicas(known, name)) {
            self.refresh_names(known, self.other_nodes()).await;
        }
        for name in &kept {
            if self.lacks_replicas(known, name) {
                self.add_replicas(known, name).await;
            }
        }
        Ok(())
    }

    /// Queries the nodes' image names again. A node that does not respond counts as having none.
    async fn refresh_names(&self, known: &mut NamesByNode, nodes: Vec<NodeId>) {
        for node in &nodes {
            known.remove(node);
        }
        for (node, answer) in self.request_each(nodes, ImageRequest::Names { reference: None }).await {
            if let Ok(ImageResponse::Names { names }) = answer {
                known.insert(node, names);
            }
        }
    }

    /// All nodes that have the image, including this one.
    fn replica_nodes(&self, known: &NamesByNode, name: &ImageName) -> BTreeSet<NodeId> {
        let others = known.iter().filter(|(_, names)| names.iter().any(|theirs| is_same_image(name, theirs)));
        others.map(|(node, _)| *node).chain([self.inner.cell.me()]).collect()
    }

    fn lacks_replicas(&self, known: &NamesByNode, name: &ImageName) -> bool {
        self.replica_nodes(known, name).len() < desired_replicas(name).min(1 + self.other_nodes().len())
    }

    /// Adds the missing replicas, if this node is the one with the lowest id.
    async fn add_replicas(&self, known: &mut NamesByNode, name: &ImageName) {
        let mut holders = self.replica_nodes(known, name);
        if holders.first() != Some(&self.inner.cell.me()) {
            return;
        }
        let mut failed = BTreeMap::new();
        // The progress is not shown.
        let (progress_sender, _) = mpsc::channel(1);
        while holders.len() < desired_replicas(name)
            && let Some(node) = self.choose_replica_node(&name.digest, &holders, &failed)
        {
            match self.replicate_to(node, name, &progress_sender).await {
                Ok(()) => {
                    holders.insert(node);
                    known.entry(node).or_default().push(name.clone());
                    let text = format!("{} got another copy, on {}", name.reference, self.node_name(node));
                    crate::names::private_names::record(&self.inner.journal, "image_kept", text);
                }
                Err(why) => drop(failed.insert(node, why)),
            }
        }
    }

    /// Removes this node's entry for a name if `name` assigns it to a newer image. The old content stays
    /// until garbage collection.
    pub(crate) fn remove_superseded(&self, name: &ImageName) -> Result<bool, Refusal> {
        let reference: Reference = name.reference.parse().map_err(invalid)?;
        let here = self.inner.store.lookup(&reference).map_err(invalid)?;
        let older = here.filter(|here| {
            let digest = here.digest.to_string();
            !here.built_here
                && replaces(name.pinned(), Pinned(&pin_named(here)))
                && (here.set_ms, &digest) < (name.set_ms, &name.digest)
        });
        let Some(older) = older else { return Ok(false) };
        self.inner.store.remove(&reference).map_err(invalid)?;
        let text = format!("{reference} is {} now, no longer {}", name.digest, older.digest);
        crate::names::private_names::record(&self.inner.journal, "image_superseded", text);
        Ok(true)
    }
}
