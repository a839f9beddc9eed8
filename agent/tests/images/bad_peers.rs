//! Peers that send wrong bytes, too few of them, stop sending, or disappear.

use std::time::Duration;

use agent_images::{FetchError, FetchPhase};
use oci_image::digest::Digest;

use super::{
    image::load,
    node::{Node, Sends, TIMEOUT, cell, is_over},
};

const LAYERS: [usize; 3] = [900_000, 800_000, 700_000];

/// h1 lacks the image. h2 sends it in the given way, h3 correctly.
async fn one_bad(sends: Sends) -> (Vec<Node>, Digest) {
    let nodes = cell(&["h1", "h2", "h3"]).await;
    let image = load(&nodes[1], "web:1", 1, &LAYERS);
    load(&nodes[2], "web:1", 1, &LAYERS);
    nodes[1].sends(sends);
    (nodes, image)
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn other_nodes_replace_one_that_fails() {
    let ways = [
        Sends::Wrong,
        Sends::Short(0),
        Sends::Short(300_000),
        Sends::Stuck(0),
        Sends::Stuck(300_000),
        Sends::Gone(300_000),
    ];
    for sends in ways {
        let (nodes, image) = one_bad(sends).await;
        let (_phase, end) = nodes[0].fetch_until("web:1", image, is_over).await;
        let FetchPhase::Done(fetched) = end else { panic!("{sends:?}: {end:?}") };
        assert!(fetched.sources.contains(&"h3".to_string()), "{sends:?}: {fetched}");
        assert!(nodes[0].whole(&image), "{sends:?}");
        assert!(nodes[0].content().iter().all(|file| !file.starts_with("tmp/")), "{sends:?}");
    }
}

/// One of two nodes that share a blob sends wrong bytes. Then each must send the whole blob, until it is known
/// which one is wrong. The other may still interrupt its transfer.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_blob_of_two_sources_is_fetched_from_one() {
    let (nodes, image) = one_bad(Sends::Wrong).await;
    // It sends only short parts, so the other one takes part too.
    nodes[2].sends(Sends::Short(500_000));
    let (_phase, end) = nodes[0].fetch_until("web:1", image, is_over).await;
    let FetchPhase::Done(fetched) = end else { panic!("{end:?}") };
    assert!(fetched.sources.contains(&"h3".to_string()), "{fetched}");
    assert!(nodes[0].whole(&image));
}

/// A node that sends a part each time: no byte is transferred twice.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_transfer_is_resumed() {
    let nodes = cell(&["h1", "h2"]).await;
    let image = load(&nodes[1], "web:1", 1, &[900_000]);
    nodes[1].sends(Sends::Short(400_000));
    let (_phase, end) = nodes[0].fetch_until("web:1", image, is_over).await;
    let FetchPhase::Done(fetched) = end else { panic!("{end:?}") };
    let size = nodes[1].images.store().image(&image).unwrap().size;
    assert_eq!(fetched.bytes, size, "no byte twice");
    assert!(nodes[0].whole(&image));
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_fetch_names_the_blob_and_leaves_nothing() {
    for sends in [Sends::Wrong, Sends::Short(0), Sends::Stuck(0)] {
        let nodes = cell(&["h1", "h2"]).await;
        let image = load(&nodes[1], "web:1", 1, &LAYERS);
        nodes[1].sends(sends);
        let waiting = |phase: &FetchPhase| matches!(phase, FetchPhase::Waiting(_));
        let (phase, seen) = nodes[0].fetch_until("web:1", image, waiting).await;
        let FetchPhase::Waiting(FetchError::AllSourcesFailed { what: "layer", digest, why, .. }) = seen
        else {
            panic!("{sends:?}: {seen:?}")
        };
        let layers = nodes[1].images.store().image(&image).unwrap().layers;
        assert!(layers.contains(&digest), "{sends:?}");
        assert!(why[0].starts_with("h2: "), "{sends:?}: {why:?}");
        assert!(!nodes[0].images.complete_images().await.contains(&image.to_string()));
        drop(phase);
        nodes[0].is_empty().await;
    }
}

/// The only node with the image dies during the transfer, and another one gets the image later.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_continues_when_another_node_gets_the_image() {
    let nodes = cell(&["h1", "h2", "h3"]).await;
    let image = load(&nodes[1], "web:1", 1, &LAYERS);
    nodes[1].sends(Sends::Gone(200_000));
    let waiting = |phase: &FetchPhase| matches!(phase, FetchPhase::Waiting(_));
    let (mut phase, _) = nodes[0].fetch_until("web:1", image, waiting).await;
    load(&nodes[2], "web:1", 1, &LAYERS);
    let end = tokio::time::timeout(TIMEOUT, phase.wait_for(is_over)).await.unwrap().unwrap().clone();
    assert!(matches!(end, FetchPhase::Done(_)), "{end:?}");
    assert!(nodes[0].whole(&image));
}

impl Node {
    /// Waits until the store is empty.
    pub(crate) async fn is_empty(&self) {
        let until = tokio::time::Instant::now() + TIMEOUT;
        while !self.content().is_empty() {
            assert!(tokio::time::Instant::now() < until, "{} still has {:?}", self.name, self.content());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub(crate) fn set_ms(&self, name: &str) -> u64 {
        self.images.store().lookup(&name.parse().unwrap()).unwrap().unwrap().set_ms
    }
}
