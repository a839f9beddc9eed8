//! A registry with a mirror.

use agent_images::registry::Settings;
use api::Secret;
use tokio::sync::mpsc;
use wire::images::Login;

use super::{
    fake::{Answers, Fake},
    image::load,
    node::{Node, TIMEOUT, cell, cell_with},
};

/// A registry with an image of one layer, its mirror, the image's name, and a node without it.
async fn mirrored() -> (Fake, Fake, String, Node) {
    let elsewhere = cell(&["elsewhere"]).await;
    let image = load(&elsewhere[0], "web:1", 1, &[200_000]);
    let registry = Fake::start().await;
    let mirror = Fake::start().await;
    let name = registry.publish(elsewhere[0].images.store(), &image, "team/web", "1");
    mirror.publish(elsewhere[0].images.store(), &image, "cache/team/web", "1");
    let address = format!("http://{}/cache", mirror.host);
    let mirrors = [(registry.host.clone(), vec![address.parse().unwrap()])].into();
    let settings = Settings { mirror: mirrors, response_timeout: TIMEOUT, ..Settings::named_only() };
    (registry, mirror, name, cell_with(&["h1"], settings).await.remove(0))
}

async fn pull(node: &Node, name: &str) {
    let pulled = node.images.pull_image(name, None, mpsc::channel(1).0).await.unwrap();
    assert!(node.whole(&pulled.digest));
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn with_a_mirror_the_registry_is_not_needed() {
    let (registry, mirror, name, node) = mirrored().await;
    registry.answers(Answers::Not);
    pull(&node, &name).await;
    assert_eq!(mirror.layers().len(), 1);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn the_registry_replaces_a_mirror_that_fails() {
    let ways = [
        Answers::Status(404, ""),
        Answers::Status(500, ""),
        Answers::Wrong(100),
        Answers::Cut(0, 100, true),
        Answers::Cut(10_000, 100, true),
    ];
    for answers in ways {
        let (registry, mirror, name, node) = mirrored().await;
        mirror.answers(answers.clone());
        pull(&node, &name).await;
        assert_eq!(registry.layers().len(), 1, "{answers:?}");
    }
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_does_not_get_the_password_of_the_registry() {
    let (registry, mirror, name, node) = mirrored().await;
    for fake in [&registry, &mirror] {
        // ann:secret
        fake.answers(Answers::Basic("Basic YW5uOnNlY3JldA=="));
    }
    let login = Login { user: "ann".into(), password: Secret("secret".into()) };
    node.images.login(&registry.host, login).await.map(drop).unwrap();
    pull(&node, &name).await;
    assert_eq!((mirror.layers().len(), registry.layers().len()), (0, 1));
}
