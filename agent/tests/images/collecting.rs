//! Garbage collection removes unused images, and nothing else.

use std::{
    fs::File,
    time::{Duration, UNIX_EPOCH},
};

use agent::{
    images::{GcPolicy, collect_garbage},
    logs::RetainedLogs,
    retained::RetainedFiles,
};
use oci::digest::Digest;

use super::{
    image::load,
    node::{Node, TIMEOUT, cell},
};

/// Sets the time of last use to 2001.
fn age(node: &Node, image: &Digest) {
    let path = node.images.store().root().join("blobs/sha256").join(image.hex());
    let long_ago = UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    File::options().write(true).open(path).unwrap().set_modified(long_ago).unwrap();
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn prune_removes_unused_images_on_all_nodes() {
    let nodes = cell(&["h1", "h2"]).await;
    let used = load(&nodes[0], "used:1", 1, &[100_000]);
    load(&nodes[0], "a:1", 2, &[100_000]);
    let old = load(&nodes[1], "b:1", 3, &[100_000]);
    age(&nodes[1], &old);
    let mut lease = nodes[0].images.store().lease();
    lease.pin(&used);
    let (pruned, missing) = nodes[0].images.prune(3_600_000).await;
    assert!(missing.is_empty());
    let shown: Vec<(&str, &[String])> =
        pruned.iter().map(|p| (p.node.as_str(), p.images.as_slice())).collect();
    assert_eq!(shown, [("h1", [].as_slice()), ("h2", ["b:1".to_string()].as_slice())]);
    let (pruned, _) = nodes[1].images.prune(0).await;
    assert_eq!(pruned[0].images, ["a:1"]);
    assert!(pruned[0].freed_bytes > 200_000, "the blob, and the layer unpacked: {}", pruned[0].freed_bytes);
    assert_eq!(nodes[0].names(), ["used:1"]);
    assert!(nodes[0].whole(&used), "a lease on the manifest protects the whole image");
    drop(lease);
    let (pruned, _) = nodes[1].images.prune(0).await;
    assert_eq!(pruned[0].images, ["used:1"]);
    nodes[0].is_empty().await;
}

/// Waits for the node's event about removed images.
async fn collected(node: &Node) -> String {
    let (seen, mut live) = node.journal.read(Default::default(), None).await;
    if let Some(event) = seen.iter().find(|event| event.kind == "images_collected") {
        return event.text.clone();
    }
    let waited = tokio::time::timeout(TIMEOUT, async {
        loop {
            let event = live.recv().await.unwrap();
            if event.kind == "images_collected" {
                return event.text.clone();
            }
        }
    });
    waited.await.expect("nothing was collected")
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn old_unused_images_are_collected() {
    let nodes = cell(&["h1"]).await;
    let old = load(&nodes[0], "old:1", 1, &[100_000]);
    load(&nodes[0], "new:1", 2, &[100_000]);
    age(&nodes[0], &old);
    // Never reached, so only the age counts.
    let policy = GcPolicy {
        max_unused_age: TEN,
        max_ended_age: TEN,
        max_failed_age: TEN,
        high_threshold_percent: 100,
        low_threshold_percent: 100,
    };
    let tidying = tokio::spawn(collect_garbage(
        nodes[0].images.clone(),
        policy,
        RetainedLogs::new(nodes[0].dir.path().join("logs")),
        RetainedFiles::new(nodes[0].dir.path().join("left")),
    ));
    let text = collected(&nodes[0]).await;
    assert!(text.starts_with("removed old:1, unused for a long time; freed "), "{text}");
    tidying.abort();
}

/// Long enough that the new image stays, short enough for a check each second.
const TEN: Duration = Duration::from_secs(10);

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn disk_pressure_removes_old_images_and_keeps_recent_ones() {
    let nodes = cell(&["h1"]).await;
    let old = load(&nodes[0], "old:1", 1, &[100_000]);
    load(&nodes[0], "new:1", 2, &[100_000]);
    age(&nodes[0], &old);
    // Always reached.
    let policy = GcPolicy {
        max_unused_age: TEN,
        max_ended_age: TEN,
        max_failed_age: TEN,
        high_threshold_percent: 0,
        low_threshold_percent: 0,
    };
    let tidying = tokio::spawn(collect_garbage(
        nodes[0].images.clone(),
        policy,
        RetainedLogs::new(nodes[0].dir.path().join("logs")),
        RetainedFiles::new(nodes[0].dir.path().join("left")),
    ));
    collected(&nodes[0]).await;
    assert_eq!(nodes[0].names(), ["new:1"]);
    tidying.abort();
}
