//! A node fetches missing blobs from other nodes, and resolves names to digests.

use agent_images::{FetchError, FetchPhase, Timing};
use model::error::ErrorCode;
use oci_image::digest::Digest;

use super::{
    image::load,
    node::{TIMEOUT, cell, cell_timed, is_over, patient},
};

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn many_callers_share_one_fetch_from_several_nodes() {
    // On a busy machine the second node would otherwise respond too late to be chosen.
    let nodes = cell_timed(&["h1", "h2", "h3"], Timing { extra_answers_timeout: TIMEOUT, ..patient() }).await;
    let layers = [300_000, 2_000_000, 700_000, 70_000];
    let image = load(&nodes[1], "web:1", 1, &layers);
    assert_eq!(load(&nodes[2], "web:1", 1, &layers), image);
    let watched: Vec<_> = (0..20).map(|_| nodes[0].images.fetch("web:1", image)).collect();
    for mut phase in watched {
        let end = phase.wait_for(is_over).await.unwrap().clone();
        let FetchPhase::Done(fetched) = end else { panic!("{end:?}") };
        assert_eq!(fetched.sources, ["h2", "h3"], "several give at once");
        assert!(fetched.bytes > 3_070_000, "{fetched}");
    }
    assert!(nodes[0].whole(&image));
    assert_eq!(nodes[0].images.complete_images().await, [image.to_string()].into());
    let mut requested = nodes[1].times_requested();
    requested.extend(nodes[2].times_requested());
    assert_eq!(requested, [1; 6], "manifest, config and four layers");
    // Everything is there already.
    let (_, end) = nodes[0].fetch_until("web:1", image, is_over).await;
    assert_eq!(end, FetchPhase::Done(Default::default()));
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_present_layer_is_not_fetched() {
    let nodes = cell(&["h1", "h2"]).await;
    load(&nodes[0], "base:1", 1, &[500_000]);
    let image = load(&nodes[1], "web:1", 1, &[500_000, 100_000]);
    let (_, end) = nodes[0].fetch_until("web:1", image, is_over).await;
    assert!(matches!(end, FetchPhase::Done(_)), "{end:?}");
    assert_eq!(nodes[1].times_requested(), [1; 3], "manifest, config and the other layer");
    assert!(nodes[0].whole(&image));
}

/// The error names the nodes that were asked, and what the user can do. When a node gets the image, the fetch
/// continues.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_waits_until_a_node_has_the_image() {
    let nodes = cell(&["h1", "h2", "h3"]).await;
    // The digest of an image that is loaded later.
    let elsewhere = cell(&["h1"]).await;
    let image = load(&elsewhere[0], "web:1", 1, &[200_000]);
    let waiting = |phase: &FetchPhase| matches!(phase, FetchPhase::Waiting(_));
    let (mut phase, seen) = nodes[0].fetch_until("web:1", image, waiting).await;
    let FetchPhase::Waiting(why) = seen else { panic!("{seen:?}") };
    let text = format!(
        "image web:1 is on no node that answers: manifest {image} was requested from h2 and h3; load it on any node: \
         covey image load FILE --name web:1"
    );
    assert_eq!(why.to_string(), text);
    assert_eq!(load(&nodes[2], "web:1", 1, &[200_000]), image);
    let end = phase.wait_for(is_over).await.unwrap().clone();
    assert!(matches!(end, FetchPhase::Done(_)), "{end:?}");
    assert!(nodes[0].whole(&image));
}

/// No node has one of the layers: the error names it, and nothing else is fetched.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_layer_is_named_and_nothing_stays() {
    let nodes = cell(&["h1", "h2"]).await;
    let image = load(&nodes[1], "web:1", 1, &[200_000, 100_000]);
    let store = nodes[1].images.store();
    let lost = store.image(&image).unwrap().layers[1];
    std::fs::remove_file(store.root().join("blobs/sha256").join(lost.hex())).unwrap();
    let waiting = |phase: &FetchPhase| matches!(phase, FetchPhase::Waiting(_));
    let (phase, seen) = nodes[0].fetch_until("web:1", image, waiting).await;
    let FetchPhase::Waiting(FetchError::NotFound { what: "layer", digest, .. }) = seen else {
        panic!("{seen:?}")
    };
    assert_eq!(digest, lost);
    // The last receiver is dropped. The fetch ends and leaves nothing.
    drop(phase);
    nodes[0].is_empty().await;
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_layer_is_not_an_image() {
    let nodes = cell(&["h1", "h2"]).await;
    let image = load(&nodes[1], "web:1", 1, &[200_000]);
    let layer = nodes[1].images.store().image(&image).unwrap().layers[0];
    let (phase, end) = nodes[0].fetch_until("web:1", layer, is_over).await;
    assert!(matches!(end, FetchPhase::Failed(FetchError::NotAnImage { .. })), "{end:?}");
    drop(phase);
    nodes[0].is_empty().await;
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_name_has_the_same_digest_on_all_nodes() {
    let nodes = cell(&["h1", "h2", "h3"]).await;
    let refusal = nodes[0].images.resolve("web:1").await.unwrap_err();
    assert_eq!(refusal.code, ErrorCode::NotFound);
    assert_eq!(refusal.message, "no node has an image named web:1: neither this node nor h2 and h3");
    let old = load(&nodes[1], "web:1", 1, &[100_000]);
    assert_eq!(nodes[0].images.resolve("web:1").await.unwrap(), old.to_string());
    for misspelt in ["wbe:1", "web:2", "web"] {
        let hint = nodes[0].images.resolve(misspelt).await.unwrap_err().hint.unwrap();
        assert!(hint.starts_with("did you mean web:1?"), "{misspelt}: {hint}");
    }
    assert!(nodes[0].images.resolve("mail:1").await.unwrap_err().hint.unwrap().starts_with("load it"));
    // Loaded later, on another node: the newer image counts.
    while host::clock::now().wall_ms <= nodes[1].set_ms("web:1") {
        tokio::task::yield_now().await;
    }
    let new = load(&nodes[2], "web:1", 2, &[100_000]);
    assert_eq!(nodes[0].images.resolve("web:1").await.unwrap(), new.to_string());
    assert_eq!(nodes[0].images.resolve(&format!("web@{old}")).await.unwrap(), old.to_string());
    let unknown = Digest::of(b"unknown");
    let refusal = nodes[0].images.resolve(&format!("web@{unknown}")).await.unwrap_err();
    assert_eq!(refusal.message, format!("no node has {unknown}: neither this node nor h2 and h3"));
}
