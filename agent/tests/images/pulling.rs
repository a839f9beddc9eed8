//! Images from a registry that works, and from one with all kinds of errors.

use std::time::Duration;

use agent_images::{FetchPhase, registry::Settings};
use api::Secret;
use model::{error::ErrorCode, image::Pinned};
use oci_image::digest::Digest;
use serde_json::json;
use tokio::sync::mpsc;
use wire::images::Login;

use super::{
    fake::{Answers, Fake},
    image::load,
    node::{Node, TIMEOUT, cell, cell_with, is_over},
};

const LAYERS: [usize; 2] = [3_000_000, 200_000];

/// A registry with `team/web:1`, the image's reference and digest, and nodes without images.
async fn one_image(names: &[&str]) -> (Fake, String, Digest, Vec<Node>) {
    let elsewhere = cell(&["elsewhere"]).await;
    let image = load(&elsewhere[0], "web:1", 1, &LAYERS);
    let fake = Fake::start().await;
    let name = fake.publish(elsewhere[0].images.store(), &image, "team/web", "1");
    (fake, name, image, cell(names).await)
}

async fn pull(node: &Node, name: &str) -> Result<agent_images::PulledImage, model::error::Refusal> {
    let (tell, _told) = mpsc::channel(1);
    node.images.pull_image(name, None, tell).await
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_pulled_image_has_a_name_and_an_event() {
    let (fake, name, image, nodes) = one_image(&["h1", "h2"]).await;
    assert_eq!(nodes[0].images.resolve(&name).await.unwrap(), image.to_string());
    let pulled = pull(&nodes[0], &name).await.unwrap();
    assert_eq!(pulled.digest, image);
    assert_eq!(pulled.name.unwrap().reference, name);
    assert_eq!(pulled.fetched.sources, [format!("registry {}", fake.host)]);
    assert!(pulled.fetched.bytes > 3_200_000, "{}", pulled.fetched);
    assert!(nodes[0].whole(&image));
    assert_eq!(fake.layers().len(), 2);
    // The second node gets it from the first, although the registry is down.
    fake.answers(Answers::Status(500, ""));
    let (_, end) = nodes[1].fetch_until(&name, image, is_over).await;
    let FetchPhase::Done(fetched) = end else { panic!("{end:?}") };
    assert_eq!(fetched.sources, ["h1"]);
    assert_eq!(nodes[1].images.resolve(&name).await.unwrap(), image.to_string());
    let told: Vec<String> = nodes[0]
        .journal
        .read(Default::default(), None)
        .await
        .0
        .iter()
        .map(|event| event.text.clone())
        .collect();
    assert!(
        told.iter().any(|text| text.starts_with(&format!("pulled {name} ({image}): 3.0 MiB"))),
        "{told:?}"
    );
}

/// As `covey run compose.yaml` does for `EXPOSE`.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn an_image_is_described_without_its_layers() {
    let (fake, name, image, nodes) = one_image(&["h1"]).await;
    assert_eq!(nodes[0].images.resolve(&name).await.unwrap(), image.to_string());
    let described = nodes[0].images.describe(&name, image).await.unwrap();
    assert_eq!((described.layers.len(), fake.layers().len()), (LAYERS.len(), 0));
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_download_is_resumed() {
    for ranges in [true, false] {
        let (fake, name, image, nodes) = one_image(&["h1"]).await;
        fake.answers(Answers::Cut(2_000_000, 1, ranges));
        pull(&nodes[0], &name).await.unwrap();
        assert!(nodes[0].whole(&image));
        let mut asked = fake.layers();
        asked.sort();
        assert_eq!(asked.len(), 3, "{asked:?}");
        assert!(asked[2].starts_with("bytes="), "{asked:?}");
    }
    // Cancelled, usually during a write. The next pull resumes it.
    let (fake, name, image, nodes) = one_image(&["h1"]).await;
    fake.answers(Answers::Cut(2_000_000, 1, true));
    let (phase, _) = nodes[0]
        .fetch_until(
            &name,
            image,
            |phase| matches!(phase, FetchPhase::Fetching(progress) if progress.bytes_done > 1_500_000),
        )
        .await;
    drop(phase);
    pull(&nodes[0], &name).await.unwrap();
    assert!(nodes[0].whole(&image));
    let asked = fake.layers();
    assert!(asked.iter().any(|range| range.starts_with("bytes=")), "{asked:?}");
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn wrong_content_is_deleted_and_requested_once_more() {
    let (fake, name, image, nodes) = one_image(&["h1"]).await;
    fake.answers(Answers::Wrong(1));
    pull(&nodes[0], &name).await.unwrap();
    assert!(nodes[0].whole(&image));

    let (fake, name, _, nodes) = one_image(&["h1"]).await;
    fake.answers(Answers::Wrong(100));
    let refusal = pull(&nodes[0], &name).await.map(|pulled| pulled.digest).unwrap_err();
    let wrong =
        format!("cannot be fetched: registry {} sent content that does not match the digest", fake.host);
    assert!(
        refusal.message.starts_with(&format!("a layer of {name} ")) && refusal.message.ends_with(&wrong),
        "{refusal}"
    );
    nodes[0].is_empty().await;
    let partial = nodes[0].dir.path().join("content/partial");
    assert_eq!(std::fs::read_dir(partial).unwrap().count(), 0);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn every_error_says_what_failed_and_why() {
    let (fake, name, _, nodes) = one_image(&["h1"]).await;
    let host = &fake.host;
    let none = format!("{host}/team/web:2");
    let refusal = pull(&nodes[0], &none).await.map(|_| ()).unwrap_err();
    assert_eq!(
        (refusal.code, refusal.message),
        (ErrorCode::NotFound, format!("registry {host} has no {none}"))
    );
    for (answers, code, wanted) in [
        (Answers::Status(401, ""), ErrorCode::Denied, "or does not have it: covey image login"),
        (Answers::Status(403, "{}"), ErrorCode::Denied, "needs a login for"),
        (Answers::Status(404, "<html>"), ErrorCode::NotFound, "has no"),
        (Answers::Status(429, ""), ErrorCode::Unreachable, "too many requests"),
        (Answers::Status(500, "on\nfire"), ErrorCode::Unreachable, "failed: HTTP status 500 onfire"),
        (Answers::Status(200, "{"), ErrorCode::Invalid, "its manifest cannot be read"),
    ] {
        fake.answers(answers);
        let refusal = pull(&nodes[0], &name).await.map(|_| ()).unwrap_err();
        assert_eq!(refusal.code, code, "{refusal}");
        assert!(refusal.message.contains(wanted), "{refusal}");
        // For a job, the error also says what the other nodes answered, unless the registry has an image.
        let refusal = nodes[0].images.resolve(&name).await.unwrap_err();
        let begin = format!("no node has an image named {name}; ");
        assert_eq!(refusal.message.starts_with(&begin), code != ErrorCode::Invalid, "{refusal}");
        assert!(refusal.message.contains(wanted), "{refusal}");
    }
    let gone = pull(&nodes[0], "127.0.0.1:1/web:1").await.map(|_| ()).unwrap_err();
    let begin = "registry 127.0.0.1:1 cannot be reached (plain HTTP): Connection refused";
    assert!(gone.message.starts_with(begin), "{gone}");
    let nowhere = pull(&nodes[0], "web:1").await.map(|_| ()).unwrap_err();
    assert_eq!(nowhere.message, "web:1 has no registry");

    let hasty = Settings { response_timeout: Duration::from_millis(100), ..Settings::named_only() };
    let hasty = cell_with(&["h1"], hasty).await;
    fake.answers(Answers::Not);
    let silent = pull(&hasty[0], &name).await.map(|_| ()).unwrap_err();
    assert!(silent.message.contains("did not answer within 0.1"), "{silent}");
}

/// Token authentication, as on Docker Hub and most others. An expired token is requested again.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_token_comes_from_the_service_that_the_registry_names() {
    let (fake, name, image, nodes) = one_image(&["h1"]).await;
    fake.answers(Answers::Token("first"));
    assert_eq!(nodes[0].images.resolve(&name).await.unwrap(), image.to_string());
    fake.answers(Answers::Token("second"));
    pull(&nodes[0], &name).await.unwrap();
    assert!(nodes[0].whole(&image));
    let other = format!("{}/team/other:1", fake.host);
    assert_eq!(pull(&nodes[0], &other).await.map(|_| ()).unwrap_err().code, ErrorCode::Denied);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_replaced_when_it_expires_or_is_rejected() {
    let (fake, name, _, nodes) = one_image(&["h1"]).await;
    let tokens_for_pull = async |answers| {
        fake.answers(answers);
        pull(&nodes[0], &name).await.unwrap();
        fake.requests("/token").len()
    };
    assert_eq!(tokens_for_pull(Answers::StrictToken("first", 3600)).await, 1);
    assert_eq!(tokens_for_pull(Answers::StrictToken("first", 3600)).await, 0);
    assert_eq!(tokens_for_pull(Answers::StrictToken("second", 0)).await, 1, "the first has ended early");
    assert_eq!(tokens_for_pull(Answers::StrictToken("second", 0)).await, 1, "the second has expired");
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_blob_may_take_longer_to_begin_than_other_responses() {
    let (fake, name, image, _) = one_image(&["h1"]).await;
    let response_timeout = Duration::from_secs(4);
    let nodes = cell_with(&["h1"], Settings { response_timeout, ..Settings::named_only() }).await;
    fake.answers(Answers::Late(response_timeout + Duration::from_secs(1)));
    pull(&nodes[0], &name).await.unwrap();
    assert!(nodes[0].whole(&image));
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_tag_is_resolved_once_for_the_cell_and_without_a_download() {
    let (fake, name, image, nodes) = one_image(&["h1", "h2"]).await;
    let pinned = nodes[0].images.resolve(&name).await.unwrap();
    let (_fetch, end) = nodes[1].fetch_until(&name, image, is_over).await;
    let FetchPhase::Done(fetched) = end else { panic!("{end:?}") };
    nodes[1].images.name_pulled_image(&name, Pinned(&pinned), &fetched).await;
    assert!(nodes[1].names().iter().any(|known| known.starts_with(&name)));
    let head = "HEAD /v2/team/web/manifests/1";
    assert_eq!(fake.requests("/manifests/"), [head, &format!("GET /v2/team/web/manifests/{image}")]);
    // A stack that follows the tag asks again and again.
    assert_eq!(nodes[0].images.resolve_at_registry(&name).await.unwrap(), pinned);
    assert_eq!(fake.requests("/manifests/"), [head]);
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_login_that_only_docker_can_use_is_named() {
    let (fake, name, _, _) = one_image(&["h1"]).await;
    let host = &fake.host;
    let file = tempfile::NamedTempFile::new().unwrap();
    let settings =
        Settings { auth_file: Some(file.path().into()), response_timeout: TIMEOUT, ..Settings::named_only() };
    let nodes = cell_with(&["h1"], settings).await;
    for (config, named) in [
        (json!({"credsStore": "pass", "credHelpers": {host: "ecr-login"}}), "docker-credential-ecr-login"),
        (json!({"credsStore": "pass", "auths": {host: {}}}), "docker-credential-pass"),
        (json!({"auths": {host: {"auth": "MDAwMDo=", "identitytoken": "secret"}}}), "the `identitytoken` in"),
    ] {
        std::fs::write(file.path(), config.to_string()).unwrap();
        fake.answers(Answers::Well);
        pull(&nodes[0], &name).await.expect("a public image needs no login");
        fake.answers(Answers::Basic("Basic YW5uOnNlY3JldA=="));
        let refusal = pull(&nodes[0], &name).await.map(|_| ()).unwrap_err();
        assert_eq!(refusal.code, ErrorCode::Denied);
        assert!(refusal.message.contains(named) && !refusal.message.contains("secret"), "{refusal}");
    }
}

/// Users can name any registry, even a malicious one.
#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn endless_answers_are_read_up_to_a_limit() {
    let (fake, name, _, nodes) = one_image(&["h1"]).await;
    for (status, code, wanted) in [
        (200, ErrorCode::Unreachable, "failed: its response has more than 4 MiB, but is not a blob"),
        (500, ErrorCode::Unreachable, "failed: HTTP status 500"),
        (404, ErrorCode::NotFound, "has no"),
    ] {
        fake.answers(Answers::Endless(status));
        let before = fake.sent();
        let refusal = pull(&nodes[0], &name).await.map(|_| ()).unwrap_err();
        assert!(refusal.code == code && refusal.message.contains(wanted), "{refusal}");
        // Socket buffers hold some MiB in addition to the bytes that were read.
        let sent = fake.sent() - before;
        assert!(sent < 32 << 20, "{sent} bytes were taken");
    }
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn credentials_are_checked_and_sent_to_all_nodes_but_never_shown() {
    let (fake, name, image, nodes) = one_image(&["h1", "h2"]).await;
    // ann:secret
    fake.answers(Answers::Basic("Basic YW5uOnNlY3JldA=="));
    let login = |password: &str| Login { user: "ann".into(), password: Secret(password.into()) };
    let refused = nodes[0].images.login(&fake.host, login("guessed")).await.map(|_| ()).unwrap_err();
    let text = format!(
        "registry {} refuses to user ann: check the name and password (covey image login)",
        fake.host
    );
    assert_eq!((refused.code, refused.message), (ErrorCode::Denied, text));
    assert_eq!(nodes[1].images.resolve(&name).await.unwrap_err().code, ErrorCode::Denied);
    let done = nodes[0].images.login(&fake.host, login("secret")).await.map_err(|e| e.to_string()).unwrap();
    assert_eq!((done.nodes, done.changed), (vec!["h1".to_string(), "h2".to_string()], true));
    assert_eq!(nodes[1].images.resolve(&name).await.unwrap(), image.to_string());
    pull(&nodes[1], &name).await.unwrap();
    let mut events = Vec::new();
    for node in &nodes {
        events.extend(node.journal.read(Default::default(), None).await.0);
    }
    for event in events {
        assert!(!event.text.contains("secret"), "{}", event.text);
    }
    let done = nodes[1].images.logout(&fake.host).await.map_err(|e| e.to_string()).unwrap();
    assert_eq!(done.user.as_deref(), Some("ann"));
    assert_eq!(nodes[0].images.resolve(&format!("{name}1")).await.unwrap_err().code, ErrorCode::Denied);
    let again = nodes[0].images.logout(&fake.host).await.map(|_| ()).unwrap_err();
    assert_eq!(again.code, ErrorCode::NotFound);
    let none = nodes[0].images.login("no registry", login("secret")).await.map(|_| ()).unwrap_err();
    assert!(none.message.contains("is not a registry's host[:port]"), "{none}");
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_a_user_pulls_counts_for_him_alone() {
    let (_fake, name, his, nodes) = one_image(&["h1", "h2"]).await;
    let shared = load(&nodes[1], &name, 2, &[1_000]);
    let pulled = nodes[0].images.pull_image(&name, Some("ann"), mpsc::channel(1).0).await.unwrap();
    // The user gains nothing by having one of their tasks fetch the image either.
    nodes[0].images.name_pulled_image(&name, Pinned(&his.to_string()), &pulled.fetched).await;
    for node in &nodes {
        for (user, image) in [(Some("ann"), his), (Some("bob"), shared), (None, shared)] {
            assert_eq!(node.images.resolve_for(&name, user, 0).await.unwrap(), image.to_string(), "{user:?}");
        }
    }
    let newer = load(&nodes[1], &name, 3, &[100_000]);
    assert_eq!(nodes[0].images.resolve_for(&name, Some("ann"), 0).await.unwrap(), newer.to_string());
}

#[testing::needs(root)]
#[tokio::test(flavor = "multi_thread")]
async fn a_run_gives_a_name_only_to_the_image_that_has_it_at_the_registry() {
    let (_fake, name, real, nodes) = one_image(&["h1"]).await;
    let images = &nodes[0].images;
    let his = load(&nodes[0], "his:1", 2, &[1_000]);
    let pulled = images.pull_image(&name, Some("ann"), mpsc::channel(1).0).await.unwrap();
    for (image, is_named) in [(his, false), (real, true)] {
        images.name_pulled_image(&name, Pinned(&image.to_string()), &pulled.fetched).await;
        assert_eq!(nodes[0].names().iter().any(|known| known.starts_with(&name)), is_named);
        assert_eq!(images.resolve(&name).await.unwrap(), real.to_string());
    }
}
