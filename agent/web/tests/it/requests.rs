//! Keys, other sites, and wrong requests.

use std::{fs, path::Path};

use api::http::NewKey;
use serde_json::json;

use crate::support::{FULL, Site, ann};

const DIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/page/dist");

#[tokio::test]
async fn wrong_and_foreign_requests_never_reach_the_agent() {
    let site = Site::start(FULL).await;
    let many = format!(r#"{{"count": [{}0]}}"#, "{},".repeat(30_000));
    for (head, body, status, message) in [
        ("GET /v1/jobs\nHost: evil.example", "", 403, "not a name of this server"),
        ("GET /\nHost: localhost.evil.example", "", 403, "not a name of this server"),
        ("GET /v1/jobs\nOrigin: http://localhost:2", "", 403, "other sites"),
        ("POST /v1/session\nOrigin: null", "", 403, "other sites"),
        ("GET /v1/jobs\nSec-Fetch-Site: same-site", "", 403, "other sites"),
        ("GET /v1/jobs\nAuthorization: Bearer 0", "", 401, "not known"),
        ("GET /v1/jobs\nAuthorization:", "", 401, "no header"),
        ("GET /v1/job", "", 404, "no route GET /v1/job"),
        ("GET /v1/jobs/-/a/stop", "", 405, "no route GET"),
        ("DELETE /v1/jobs/-/a?dry_run", "", 400, "no parameter `dry_run`"),
        ("POST /v1/jobs/-/a/tasks/null/stop", "", 400, "`index` is not valid"),
        ("POST /v1/jobs/-/a/scale?dry_run=1", r#"{"count": 1}"#, 400, "`dry_run` is not valid"),
        ("POST /v1/jobs/-/a/scale", r#"{"count": 1, "dry_run": true}"#, 400, "no field `dry_run`"),
        ("POST /v1/jobs/-/a/scale", "{}", 400, "`count` is missing"),
        ("POST /v1/jobs/-/a/scale", "[", 400, "not a JSON object"),
        ("POST /v1/jobs/-/a/scale", &many, 413, "too many values"),
        ("POST /v1/jobs/-/a/stop\nContent-Type: text/plain", "{}", 400, "Content-Type"),
        ("POST /v1/tokens\nIdempotency-Key: 1", "", 400, "`secret`"),
        ("GET /v1/events?follow&after=x", "", 400, "does not belong to this stream"),
    ] {
        let answer = site.send(head, body).await;
        assert_eq!(answer.status, status, "{head}");
        assert!(
            answer.head.contains("covey-build: ") && answer.head.contains("default-src 'none'"),
            "{head}"
        );
        let error = answer.json().await;
        assert!(error["error"]["message"].as_str().unwrap().contains(message), "{head}: {error}");
    }
    assert!(site.calls().is_empty());
    assert_eq!(
        site.status("GET /v1/jobs\nOrigin: http://localhost:1\nSec-Fetch-Site: same-origin").await,
        200
    );
}

#[tokio::test]
async fn a_code_works_once_and_its_key_does_only_what_the_page_offers() {
    let mut site = Site::start(NewKey { for_page: true, ..FULL }).await;
    assert_eq!(site.status("GET /v1/jobs").await, 401, "a code is no key");
    let code = json!({"code": site.key}).to_string();
    site.key = site.send("POST /v1/session", &code).await.json().await["key"].as_str().unwrap().into();
    for code in [code, json!({"code": site.key}).to_string()] {
        assert_eq!(site.send("POST /v1/session", &code).await.status, 401);
    }
    assert!(!site.send("GET /v1/jobs/-/a", "").await.json().await.to_string().contains("s3cret"));
    let mut stream = site.send("GET /v1/stream?of=/v1/jobs/-/a?show_env", "").await;
    assert_eq!(stream.event().await["error"]["code"], "denied");
    for (head, status) in [
        ("POST /v1/jobs/-/a/stop", 200),
        ("GET /v1/jobs/-/a?show_env", 403),
        ("GET /v1/stacks/-/a/variables?show_env", 200),
        ("GET /v1/snapshot", 403),
        ("POST /v1/metrics/tokens", 403),
        ("DELETE /v1/session", 200),
        ("GET /v1/jobs", 401),
    ] {
        assert_eq!(site.status(head).await, status, "{head}");
    }
}

#[tokio::test]
async fn a_read_only_key_may_try_a_change_but_not_make_it() {
    let site = Site::start(NewKey { read_only: true, ..FULL }).await;
    assert_eq!(site.status("POST /v1/nodes/7/drain").await, 403);
    assert_eq!(site.status("POST /v1/images/prune").await, 403);
    assert_eq!(site.status("GET /v1/jobs/-/a?show_env").await, 403);
    assert_eq!(site.status("GET /v1/stacks/-/a/variables?show_env").await, 403);
    assert_eq!(site.status("POST /v1/stacks/-/a/plan").await, 403);
    assert_eq!(site.status("POST /v1/nodes/7/drain?dry_run").await, 200);
    assert_eq!(site.calls(), [json!({"explain": {"predict": {"change": {"drain": {"nodes": ["7"]}}}}})]);
}

#[tokio::test]
async fn keys_expire_and_their_number_is_limited() {
    let site = Site::start(NewKey { ttl_ms: 0, ..FULL }).await;
    assert_eq!(site.status("GET /v1/jobs").await, 401);
    assert_eq!((0..300).filter(|_| site.keys.create(ann(), FULL).is_ok()).count(), 256);
}

#[tokio::test]
async fn the_files_of_the_page_are_compressed_and_belong_to_one_build() {
    let site = Site::start(FULL).await;
    let index = site.send("GET /\nAuthorization:\nSec-Fetch-Site: cross-site", "").await;
    assert!(index.head.contains("cache-control: no-cache"), "{}", index.head);
    let index = String::from_utf8(index.bytes().await).unwrap();
    let Some(path) = index.split('"').find(|text| text.ends_with(".js")) else {
        assert!(!Path::new(DIST).join("index.html").exists(), "the page has no script: {index}");
        assert!(index.contains("make build"), "{index}");
        return;
    };
    let (_, name) = path.rsplit_once('/').unwrap();
    let script = site.send(&format!("GET {path}\nAccept-Encoding: br, gzip"), "").await;
    assert!(script.head.contains("immutable") && script.head.contains("text/javascript"), "{}", script.head);
    let text = std::io::read_to_string(flate2::read::GzDecoder::new(&script.bytes().await[..])).unwrap();
    assert_eq!(text, fs::read_to_string(Path::new(DIST).join(name)).unwrap());
    assert_eq!(site.status(&format!("GET /static/older/{name}")).await, 404);
}

#[tokio::test]
async fn the_page_may_run_only_its_own_script_files() {
    let site = Site::start(FULL).await;
    let index = site.send("GET /", "").await;
    assert!(index.head.contains("default-src 'none'; script-src 'self';"), "{}", index.head);
}

#[tokio::test]
async fn another_change_with_the_same_idempotency_key_is_not_a_repetition() {
    let site = Site::start(FULL).await;
    for (key, job, count) in [(1, "a", "1"), (1, "a", " 1"), (1, "a", "2"), (1, "b", "1"), (2, "a", "1")] {
        let head = format!("POST /v1/jobs/-/{job}/scale\nIdempotency-Key: {key}");
        site.send(&head, &format!(r#"{{"count":{count}}}"#)).await;
    }
    let sent = site.script.requests.lock().unwrap();
    let repeats: Vec<bool> = sent[1..].iter().map(|request| request.id == sent[0].id).collect();
    assert_eq!(repeats, [true, false, false, false]);
}

#[tokio::test]
async fn a_read_only_key_cannot_guess_hidden_values_with_a_dry_run() {
    let site = Site::start(NewKey { read_only: true, ..FULL }).await;
    let guess = json!({"name": "a", "task": {"image": "a", "env": {"A": "s3cret"}}});
    for (head, body) in [
        ("POST /v1/jobs?dry_run", json!({"document": guess})),
        ("POST /v1/jobs/apply?dry_run", json!({"documents": [guess]})),
        ("POST /v1/whatif/run", json!({"documents": [guess]})),
        ("POST /v1/jobs/-/a/set?dry_run", json!({"patch": guess})),
    ] {
        assert_eq!(site.send(head, &body.to_string()).await.status, 403, "{head}");
    }
    assert!(site.calls().is_empty());
}
