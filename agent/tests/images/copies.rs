//! A loaded image is kept on three nodes. A removed one is removed from all nodes.

use std::collections::BTreeSet;

use agent_images::maintain_replicas;
use model::error::ErrorCode;
use oci_image::digest::Digest;
use tokio::sync::mpsc;

use super::{
    image::load,
    node::{Node, TIMEOUT, cell},
};

async fn spread(node: &Node, name: &str) -> api::documents::images::Image {
    let told = node.images.named_image(&name.parse().unwrap()).unwrap().unwrap();
    node.images.replicate(told, mpsc::channel(1).0).await
}

/// Waits until this many nodes have the name.
async fn held_by(nodes: &[Node], name: &str, count: usize) {
    let until = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let have: Vec<&str> =
            nodes.iter().filter(|n| n.names().contains(&name.to_string())).map(|n| n.name.as_str()).collect();
        if have.len() == count {
            return;
        }
        assert!(tokio::time::Instant::now() < until, "{name} is on {have:?}");
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

fn digest_of(node: &Node, name: &str) -> Option<Digest> {
    let named = node.images.store().lookup(&name.parse().unwrap()).unwrap();
    named.map(|named| named.digest)
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_load_is_kept_on_three_nodes_in_different_racks() {
    let nodes = cell(&["h1/a", "h2/a", "h3/a", "h4/b", "h5/c"]).await;
    let image = load(&nodes[0], "web:1", 1, &[400_000, 300_000]);
    let kept = spread(&nodes[0], "web:1").await;
    assert_eq!(
        (kept.nodes.as_slice(), kept.trouble.unwrap().len()),
        (["h1", "h4", "h5"].map(String::from).as_slice(), 0)
    );
    for node in [&nodes[3], &nodes[4]] {
        assert!(node.whole(&image), "{}", node.name);
        assert_eq!(node.set_ms("web:1"), nodes[0].set_ms("web:1"), "the time is that of the load");
        let (events, _) = node.journal.read(Default::default(), None).await;
        assert!(events.iter().any(|event| event.kind == "image_copied"), "{}", node.name);
    }
    // All nodes return the same list, with the nodes that have the image.
    for node in &nodes {
        let all = node.images.list().await.unwrap();
        assert_eq!((all.names.len(), all.unanswered.len()), (1, 0));
        let holders: BTreeSet<_> = all.names[0].nodes.iter().copied().collect();
        assert_eq!(holders, BTreeSet::from([nodes[0].id, nodes[3].id, nodes[4].id]));
        assert_eq!(all.names[0].name.digest, image.to_string());
        assert_eq!(all.names[0].name.layers, Some(2));
    }
    // Removed through a node that does not have it.
    let removed = nodes[1].images.remove("web:1").await.unwrap();
    assert_eq!(removed.nodes, ["h1", "h4", "h5"]);
    for node in &nodes {
        node.is_empty().await;
    }
    let refusal = nodes[1].images.remove("web:1").await.err().unwrap();
    assert_eq!(refusal.code, ErrorCode::NotFound);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_an_image_names_the_nodes_that_are_away() {
    let mut nodes = cell(&["h1", "h2", "h3"]).await;
    load(&nodes[0], "web:1", 1, &[1_000]);
    drop(nodes.remove(2));
    for node in &mut nodes {
        node.wait_for_members(1).await;
    }
    assert_eq!(nodes[0].images.remove("web:1").await.unwrap().missing, ["h3"]);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_small_cell_has_fewer_copies_without_an_error() {
    let nodes = cell(&["h1", "h2"]).await;
    let image = load(&nodes[0], "web:1", 1, &[100_000]);
    let kept = spread(&nodes[0], "web:1").await;
    assert_eq!((kept.nodes, kept.trouble.unwrap()), (vec!["h1".to_string(), "h2".to_string()], vec![]));
    assert!(nodes[1].whole(&image));
}

/// A node that cannot store a copy is replaced by another.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_full_disk_is_replaced() {
    let nodes = cell(&["h1/a", "h2/b", "h3/c", "h4/a"]).await;
    load(&nodes[0], "web:1", 1, &[100_000]);
    // Makes all writes fail on this node.
    std::fs::remove_dir_all(nodes[1].images.store().root().join("tmp")).unwrap();
    let kept = spread(&nodes[0], "web:1").await;
    assert_eq!(kept.nodes, ["h1", "h3", "h4"]);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_copy_is_replaced() {
    let mut nodes = cell(&["h1", "h2", "h3", "h4", "h5"]).await;
    load(&nodes[0], "web:1", 1, &[200_000]);
    spread(&nodes[0], "web:1").await;
    let keepers: Vec<_> =
        nodes.iter().map(|node| tokio::spawn(maintain_replicas(node.images.clone()))).collect();
    held_by(&nodes, "web:1", 3).await;
    // One of the replicas disappears, but not the node where the image was loaded.
    let lost = nodes.iter().skip(1).position(|node| !node.names().is_empty()).unwrap() + 1;
    keepers[lost].abort();
    drop(nodes.remove(lost));
    held_by(&nodes, "web:1", 3).await;
    // Then that node disappears too.
    keepers[0].abort();
    drop(nodes.remove(0));
    held_by(&nodes, "web:1", 3).await;
    let copies = nodes.iter().filter(|node| !node.names().is_empty());
    let digests: BTreeSet<_> = copies.map(|node| digest_of(node, "web:1").unwrap()).collect();
    assert_eq!(digests.len(), 1);
}

/// A reassigned name refers to the new image on all nodes, including those that were not notified.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_newer_image_replaces_the_name_on_all_nodes() {
    let nodes = cell(&["h1", "h2", "h3", "h4"]).await;
    let old = load(&nodes[0], "web:1", 1, &[100_000]);
    spread(&nodes[0], "web:1").await;
    while host::clock::now().wall_ms <= nodes[0].set_ms("web:1") {
        tokio::task::yield_now().await;
    }
    let new = load(&nodes[3], "web:1", 2, &[100_000]);
    assert_ne!(old, new);
    // No node is told, as if all had been disconnected. Their regular checks find the newer image.
    let keepers: Vec<_> =
        nodes.iter().map(|node| tokio::spawn(maintain_replicas(node.images.clone()))).collect();
    let until = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let seen: Vec<_> = nodes.iter().filter_map(|node| digest_of(node, "web:1")).collect();
        if seen == vec![new; 3] {
            break;
        }
        assert!(tokio::time::Instant::now() < until, "{seen:?}");
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    keepers.iter().for_each(tokio::task::JoinHandle::abort);
    for node in &nodes {
        assert_eq!(node.images.resolve("web:1").await.unwrap(), new.to_string());
    }
}
