//! Nodes that need a layer at the same time: one pulls it and passes it on, also if it is lost, slow or sends wrong bytes.

use std::{os::unix::fs::FileExt, time::Duration};

use agent_images::{FetchPhase, Fetched, Timing};
use oci_image::digest::Digest;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{
    fake::{Answers, Fake},
    image::load,
    node::{Node, TIMEOUT, cell, cell_timed, impatient, is_over, patient},
};

/// The registry holds a layer back after half of it. Most of that half is written by then.
const LAYER_BYTES: usize = 3_000_000;
const PASSED_BYTES: u64 = 1_000_000;

type Fetch = watch::Receiver<FetchPhase>;

struct Scene {
    fake: Fake,
    name: String,
    image: Digest,
    layer: Digest,
    nodes: Vec<Node>,
}

impl Scene {
    async fn new(nodes: &[&str], layers: &[usize], timing: Timing) -> Scene {
        let elsewhere = cell(&["elsewhere"]).await;
        let image = load(&elsewhere[0], "web:1", 1, layers);
        let store = elsewhere[0].images.store();
        let fake = Fake::start().await;
        let name = fake.publish(store, &image, "team/web", "1");
        let layer = store.image(&image).unwrap().layers[0];
        fake.answers(Answers::Held);
        Scene { fake, name, image, layer, nodes: cell_timed(nodes, timing).await }
    }

    /// Starts a node's fetch, and waits until it has the manifest, the config and a part of the layer.
    async fn begin(&self, node: usize) -> Fetch {
        let has_part = |phase: &FetchPhase| match phase {
            FetchPhase::Fetching(progress) => progress.blobs_done >= 2 && progress.bytes_done > PASSED_BYTES,
            phase => is_over(phase),
        };
        self.nodes[node].fetch_until(&self.name, self.image, has_part).await.0
    }

    async fn done(&self, node: usize, fetch: &mut Fetch) -> Fetched {
        let end = timeout(TIMEOUT, fetch.wait_for(is_over)).await.unwrap().unwrap().clone();
        let FetchPhase::Done(fetched) = end else { panic!("{end:?}") };
        assert!(self.nodes[node].whole(&self.image));
        fetched
    }

    /// The offsets from which layers were requested since the last call.
    fn offsets(&self) -> Vec<u64> {
        let offset = |range: &String| range.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap_or(0);
        self.fake.layers().iter().map(offset).collect()
    }
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_layer_is_passed_on_while_it_is_pulled() {
    let scene = Scene::new(&["h1", "h2"], &[LAYER_BYTES], patient()).await;
    let mut first = scene.begin(0).await;
    let mut second = scene.begin(1).await;
    for node in &scene.nodes {
        assert_eq!(node.images.store().blob_size(&scene.layer), None, "it is not verified yet");
    }
    scene.fake.go();
    scene.done(0, &mut first).await;
    assert_eq!(scene.done(1, &mut second).await.sources, ["h1"]);
    assert_eq!(scene.offsets(), [0]);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_registry_delays_no_image_that_is_in_the_cell() {
    let scene = Scene::new(&["h1", "h2"], &[LAYER_BYTES; 6], patient()).await;
    let has_part =
        |phase: &FetchPhase| matches!(phase, FetchPhase::Fetching(it) if it.bytes_done > PASSED_BYTES);
    let (slow, _) = scene.nodes[0].fetch_until(&scene.name, scene.image, has_part).await;
    let image = load(&scene.nodes[1], "db:1", 100, &[100_000]);
    scene.nodes[0].fetch_until("db:1", image, is_over).await;
    assert!(scene.nodes[0].whole(&image) && has_part(&slow.borrow()));
}

/// More layers than a node transfers at a time.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_start_together_pull_each_layer_once() {
    let scene = Scene::new(&["h1", "h2", "h3", "h4", "h5"], &[1_100_000; 6], patient()).await;
    scene.fake.answers(Answers::Well);
    let mut fetches: Vec<Fetch> =
        scene.nodes.iter().map(|node| node.images.fetch(&scene.name, scene.image)).collect();
    for (node, fetch) in fetches.iter_mut().enumerate() {
        scene.done(node, fetch).await;
    }
    assert_eq!(scene.offsets(), [0; 6]);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn one_node_continues_a_pull_that_has_ended() {
    for is_lost in [false, true] {
        let scene = Scene::new(&["h1", "h2", "h3"], &[LAYER_BYTES], patient()).await;
        let first = scene.begin(0).await;
        let mut second = scene.begin(1).await;
        let mut third = scene.begin(2).await;
        assert_eq!(scene.offsets(), [0]);
        scene.fake.answers(Answers::Well);
        match is_lost {
            true => scene.nodes[0].cell.peers.transport().close().await,
            // The first node's task was stopped.
            false => drop(first),
        }
        scene.done(1, &mut second).await;
        scene.done(2, &mut third).await;
        let offsets = scene.offsets();
        assert!(matches!(offsets[..], [from] if from > PASSED_BYTES), "lost: {is_lost}: {offsets:?}");
    }
}

/// Only the first connection to the registry stalls, and it never resumes.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_slower_than_the_registry_is_left() {
    let scene = Scene::new(&["h1", "h2"], &[LAYER_BYTES], impatient()).await;
    let first = scene.begin(0).await;
    scene.fake.answers(Answers::Well);
    let mut second = scene.begin(1).await;
    assert!(scene.done(1, &mut second).await.from_registry);
    assert!(!is_over(&first.borrow()));
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_not_left_if_the_registry_is_no_faster() {
    let scene = Scene::new(&["h1", "h2"], &[LAYER_BYTES], impatient()).await;
    let _first = scene.begin(0).await;
    scene.fake.answers(Answers::Stalled);
    let mut second = scene.begin(1).await;
    // The pull, and two samples: the first one has failed.
    let mut offsets = Vec::new();
    let sampled = async {
        while offsets.len() < 3 {
            offsets.extend(scene.offsets());
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, sampled).await.unwrap();
    scene.fake.go();
    scene.done(1, &mut second).await;
    offsets.extend(scene.offsets());
    assert!(offsets.iter().all(|from| *from == 0), "{offsets:?}");
}

/// The pulling node's disk silently corrupts a byte.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn wrong_bytes_that_are_passed_on_are_replaced_from_the_registry() {
    let scene = Scene::new(&["h1", "h2", "h3"], &[LAYER_BYTES], patient()).await;
    let _first = scene.begin(0).await;
    let partial = scene.nodes[0].images.store().root().join("partial").join(scene.layer.hex());
    std::fs::File::options().write(true).open(partial).unwrap().write_all_at(b"wrong", 5_000).unwrap();
    let mut others = [scene.begin(1).await, scene.begin(2).await];
    scene.fake.go();
    let told =
        format!("discarded layer {} of {} from h1: it does not match its digest", scene.layer, scene.name);
    for (node, fetch) in (1..).zip(&mut others) {
        scene.done(node, fetch).await;
        let stored = scene.nodes[node].images.store().root().join("blobs/sha256").join(scene.layer.hex());
        assert_eq!(Digest::of(&std::fs::read(stored).unwrap()), scene.layer);
        let (events, _) = scene.nodes[node].journal.read(Default::default(), None).await;
        assert!(
            events.iter().any(|event| event.kind == "image_mismatch" && event.text == told),
            "{events:?}"
        );
    }
    assert_eq!(scene.offsets(), [0, 0], "the others agree again on who pulls");
}
