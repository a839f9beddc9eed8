//! What one tenant's images and registries cannot do to other owners.

use agent_images::FetchPhase;
use model::error::ErrorCode;
use serde_json::json;
use tokio::{sync::mpsc, time::timeout};

use super::{
    fake::{Answers, Fake},
    image::load,
    node::{TIMEOUT, cell, is_over},
};

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_slow_registry_does_not_hold_up_the_same_layer_from_another_registry() {
    let elsewhere = cell(&["elsewhere"]).await;
    let image = load(&elsewhere[0], "web:1", 1, &[2_000_000]);
    let slow = Fake::start().await;
    let fast = Fake::start().await;
    let slow_name = slow.publish(elsewhere[0].images.store(), &image, "web", "1");
    let fast_name = fast.publish(elsewhere[0].images.store(), &image, "web", "1");
    slow.answers(Answers::Held);
    let nodes = cell(&["h1"]).await;
    let mut held = nodes[0].images.charged_to(Some("eve")).fetch(&slow_name, image);
    let has_begun =
        held.wait_for(|phase| matches!(phase, FetchPhase::Fetching(it) if it.bytes_done > 100_000));
    timeout(TIMEOUT, has_begun).await.unwrap().unwrap();

    let (_kept, end) = nodes[0].fetch_until(&fast_name, image, is_over).await;
    assert!(matches!(end, FetchPhase::Done(_)), "{end:?}");
    assert_eq!(slow.layers().len(), 1);
    assert_eq!(fast.layers().len(), 1);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_pays_only_for_images_that_no_admin_has_loaded() {
    let nodes = cell(&["h1", "h2"]).await;
    let shared = load(&nodes[0], "base:1", 1, &[1000]);
    let own = load(&nodes[0], "ann.user.invalid/web:1", 2, &[1000]);
    let ann = nodes[1].images.charged_to(Some("ann"));
    let used = || ann.store().accounts().used_bytes("ann");
    ann.describe("base:1", shared).await.unwrap();
    ann.prefetch("base:1", shared).await.unwrap();
    assert_eq!(used(), 0);
    ann.prefetch("web:1", own).await.unwrap();
    assert!(used() > 0);

    load(&nodes[1], "web:1", 2, &[1000]);
    let name = nodes[1].images.named_image(&"web:1".parse().unwrap()).unwrap().unwrap();
    nodes[1].images.replicate(name, mpsc::channel(1).0).await;
    assert_eq!(used(), 0);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_registry_must_have_the_manifests_that_its_index_lists() {
    let nodes = cell(&["h1"]).await;
    let private = load(&nodes[0], "ann.user.invalid/web:1", 1, &[1000]);
    let entry = json!({
        "mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": private.to_string(), "size": 1,
    });
    let index = json!({"schemaVersion": 2, "manifests": [entry]}).to_string();
    let fake = Fake::start().await;
    fake.put_manifest("web", "1", "application/vnd.oci.image.index.v1+json", index.as_bytes());
    let name = format!("{}/web:1", fake.host);
    let eve = nodes[0].images.charged_to(Some("eve"));
    assert_eq!(eve.resolve(&name).await.unwrap_err().code, ErrorCode::NotFound);
    assert!(eve.pull_image(&name, Some("eve"), mpsc::channel(1).0).await.is_err());

    fake.publish(nodes[0].images.store(), &private, "web", "2");
    assert_eq!(eve.resolve(&name).await.unwrap(), private.to_string());
}
