//! Requests about images to several nodes at once.

use std::collections::BTreeMap;

use agent_member::cell::peers::AskError;
use futures_util::{StreamExt, stream};
use model::ids::NodeId;
use oci_image::digest::Digest;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};
use wire::{
    images::{ImageRequest, ImageResponse},
    peer_request::ask,
};

use crate::Images;

/// The maximum number of nodes queried concurrently.
const MAX_PARALLEL_REQUESTS: usize = 16;

/// Which nodes have which blobs.
#[derive(Debug, Default)]
pub(crate) struct BlobLocations {
    pub(crate) nodes: BTreeMap<Digest, Vec<NodeId>>,
    /// The nodes that responded.
    pub(crate) answered: Vec<NodeId>,
    pub(crate) unanswered: Vec<NodeId>,
}

/// A node and its response.
type Answered = (NodeId, Result<ImageResponse, AskError>);

impl Images {
    pub(crate) async fn ask(self, node: NodeId, request: ImageRequest) -> Answered {
        let request = ask::Image(request);
        let within = self.inner.timing.request_timeout;
        (node, self.inner.cell.peers.ask_within(node, &request, within).await)
    }

    /// Returns all other live full nodes. Workers keep no names or replicas, and never serve images.
    pub fn other_nodes(&self) -> Vec<NodeId> {
        let mut nodes = self.other_members();
        nodes.retain(|node| !self.inner.cell.peers.is_worker(*node));
        nodes
    }

    /// All other nodes that are alive.
    pub(crate) fn other_members(&self) -> Vec<NodeId> {
        self.inner
            .cell
            .peers
            .members()
            .keys()
            .copied()
            .filter(|node| self.inner.cell.is_admitted(*node))
            .collect()
    }

    /// Returns the names of the full nodes that are not alive, and so are not queried.
    pub(crate) fn absent_nodes(&self) -> Vec<String> {
        let me = self.inner.cell.me();
        let alive = self.inner.cell.peers.alive();
        let ledger = self.inner.cell.state();
        let absent = ledger.full_nodes().filter(|(id, _)| **id != me && !alive.contains(id));
        absent.map(|(_, member)| member.name.clone()).collect()
    }

    /// Sends a request to each of the nodes, and collects their responses.
    pub(crate) async fn request_each(
        &self,
        nodes: Vec<NodeId>,
        request: ImageRequest,
    ) -> BTreeMap<NodeId, Result<ImageResponse, AskError>> {
        let asking = stream::iter(nodes).map(|node| self.clone().ask(node, request.clone()));
        asking.buffer_unordered(MAX_PARALLEL_REQUESTS).collect().await
    }

    /// Finds the nodes that have these blobs. Stops querying once every blob is located, so a large cell is
    /// not searched completely.
    pub(crate) async fn locate_blobs(&self, digests: &[Digest]) -> BlobLocations {
        let mut locations = BlobLocations::default();
        let request = ImageRequest::Have { digests: digests.iter().map(ToString::to_string).collect() };
        let mut nodes = self.other_nodes();
        // Each node starts at another place in the list, so that not all nodes ask the same ones first.
        let first = nodes.partition_point(|node| *node < self.inner.cell.me());
        nodes.rotate_left(first);
        let mut nodes = nodes.into_iter();
        let mut asking = JoinSet::new();
        let mut enough: Option<Instant> = None;
        loop {
            while enough.is_none()
                && asking.len() < MAX_PARALLEL_REQUESTS
                && let Some(node) = nodes.next()
            {
                asking.spawn(self.clone().ask(node, request.clone()));
            }
            let until = enough.unwrap_or_else(|| Instant::now() + self.inner.timing.request_timeout * 2);
            let answered = tokio::select! {
                answered = asking.join_next() => answered,
                () = sleep_until(until), if enough.is_some() => None,
            };
            match answered {
                None => return locations,
                Some(Ok((node, Ok(ImageResponse::Blobs { blobs, .. })))) => {
                    locations.answered.push(node);
                    for digest in blobs.iter().filter_map(|blob| blob.digest.parse().ok()) {
                        locations.nodes.entry(digest).or_default().push(node);
                    }
                }
                Some(Ok((node, Ok(_)))) => locations.unanswered.push(node),
                Some(Ok((node, Err(error)))) => {
                    tracing::debug!("cannot locate an image's blobs: {error}");
                    locations.unanswered.push(node);
                }
                Some(Err(_)) => {}
            }
            if enough.is_none() && digests.iter().all(|digest| locations.nodes.contains_key(digest)) {
                enough = Some(Instant::now() + self.inner.timing.extra_answers_timeout);
            }
        }
    }
}
