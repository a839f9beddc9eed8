//! Images for several architectures. The test nodes are amd64.

use agent_images::{FetchPhase, own_manifest};
use model::{error::ErrorCode, image::Pinned};
use oci_image::digest::Digest;
use serde_json::json;
use tokio::sync::mpsc;

use super::{
    fake::{Answers, Fake},
    image::load,
    node::{Node, cell, is_over},
};

/// A registry with an image for amd64, the digest of its manifest, and two nodes without images.
async fn registry() -> (Fake, Digest, Vec<Node>) {
    let elsewhere = cell(&["elsewhere"]).await;
    let image = load(&elsewhere[0], "web:1", 1, &[1_000]);
    let fake = Fake::start().await;
    fake.publish(elsewhere[0].images.store(), &image, "team/web", "1");
    (fake, image, cell(&["h1", "h2"]).await)
}

/// Publishes an index. Returns its name and digest.
fn index(fake: &Fake, tag: &str, variants: &[(&str, Digest)]) -> (String, Digest) {
    let entry = |(architecture, digest): &(&str, Digest)| {
        json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json", "digest": digest.to_string(), "size": 9,
            "platform": {"architecture": architecture, "os": "linux"},
        })
    };
    let kind = "application/vnd.oci.image.index.v1+json";
    let entries = Vec::from_iter(variants.iter().map(entry));
    let document = json!({"schemaVersion": 2, "mediaType": kind, "manifests": entries}).to_string();
    fake.put_manifest("team/web", tag, kind, document.as_bytes());
    (format!("{}/team/web:{tag}", fake.host), Digest::of(document.as_bytes()))
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_name_stands_for_the_same_index_after_a_run_and_after_a_pull() {
    let (fake, amd, nodes) = registry().await;
    let arm = Digest::of(b"arm");
    let other = Digest::of(b"other");
    let variants = [("s390x", other), ("arm64", arm), ("amd64", amd)];
    let (run, digest) = index(&fake, "run", &variants);
    let (pulled, _) = index(&fake, "pulled", &variants);
    let all = format!("{digest} amd64={amd} arm64={arm}");
    assert_eq!(nodes[0].images.resolve(&run).await.unwrap(), all);
    assert_eq!(own_manifest(&run, Pinned(&all)).unwrap(), amd);

    let (_held, end) = nodes[0].fetch_until(&run, amd, is_over).await;
    let FetchPhase::Done(fetched) = end else { panic!("{end:?}") };
    nodes[0].images.name_pulled_image(&run, Pinned(&all), &fetched).await;
    let name = nodes[0].images.pull_image(&pulled, None, mpsc::channel(1).0).await.unwrap().name.unwrap();
    assert_eq!(nodes[0].images.replicate(name, mpsc::channel(1).0).await.nodes, ["h1", "h2"]);

    fake.answers(Answers::Status(500, ""));
    for node in &nodes {
        for name in [&run, &pulled, &format!("web@{digest}")] {
            assert_eq!(node.images.resolve(name).await.unwrap(), all, "{name} on {}", node.name);
        }
    }
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_job_can_have_an_image_that_the_asked_node_cannot_pull() {
    let (fake, _, nodes) = registry().await;
    let arm = Digest::of(b"arm");
    let other = Digest::of(b"other");
    let (name, digest) = index(&fake, "others", &[("s390x", other), ("arm64", arm)]);
    assert_eq!(nodes[0].images.resolve(&name).await.unwrap(), format!("{digest} arm64={arm}"));
    let refusal = nodes[0].images.pull_image(&name, None, mpsc::channel(1).0).await.map(|_| ()).unwrap_err();
    let text = format!(
        "image {name} cannot run here: it has no variant for linux/amd64; available: linux/arm64, linux/s390x"
    );
    assert_eq!((refusal.code, refusal.message), (ErrorCode::Invalid, text));

    let (name, _) = index(&fake, "none", &[("s390x", other)]);
    let refusal = nodes[0].images.resolve(&name).await.unwrap_err();
    assert!(refusal.message.ends_with("available: linux/s390x"), "{refusal}");
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn the_config_names_the_architecture_of_an_image_without_an_index() {
    let (fake, _, nodes) = registry().await;
    let publish = |architecture: &str| {
        let config = json!({"architecture": architecture, "os": "linux", "rootfs": {"type": "layers", "diff_ids": []}});
        let config = config.to_string().into_bytes();
        let descriptor = json!({"digest": Digest::of(&config).to_string(), "size": config.len()});
        fake.put(&format!("/v2/team/web/blobs/{}", Digest::of(&config)), "application/octet-stream", config);
        let manifest = json!({"schemaVersion": 2, "config": descriptor, "layers": []}).to_string();
        fake.put_manifest(
            "team/web",
            architecture,
            "application/vnd.oci.image.manifest.v1+json",
            manifest.as_bytes(),
        );
        (format!("{}/team/web:{architecture}", fake.host), Digest::of(manifest.as_bytes()))
    };
    let (name, digest) = publish("arm64");
    for name in [name, format!("web@{digest}")] {
        assert_eq!(nodes[0].images.resolve(&name).await.unwrap(), format!("{digest} arm64={digest}"));
    }
    let refusal = nodes[0].images.resolve(&publish("s390x").0).await.unwrap_err();
    assert!(refusal.message.ends_with("is built for \"s390x\""), "{refusal}");
}
