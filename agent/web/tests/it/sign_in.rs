//! Sign-in links, and the keys of browsers.

use std::sync::atomic::Ordering;

use api::http::NewKey;
use serde_json::json;

use crate::support::{FULL, Site};

async fn signed_in() -> Site {
    let mut site = Site::start(FULL).await;
    let session = site.send("POST /v1/sign-in\nAuthorization:", r#"{"code": "a"}"#).await.json().await;
    site.key = session["key"].as_str().unwrap().into();
    site
}

#[tokio::test]
async fn a_wrong_code_makes_no_call_and_a_check_does_not_use_the_link() {
    let site = Site::start(FULL).await;
    assert_eq!(site.send("POST /v1/sign-in", r#"{"code": "wrong"}"#).await.status, 401);
    assert!(site.calls().is_empty());
    let session = site.send("POST /v1/sign-in", r#"{"code": "a", "check": true}"#).await.json().await;
    assert_eq!(session.get("key"), None);
    assert_eq!(site.calls(), [json!({"access": {"show_caller": {}}})]);
}

#[tokio::test]
async fn the_key_of_a_browser_does_only_what_the_page_offers() {
    let site = signed_in().await;
    assert_eq!(site.status("GET /v1/snapshot").await, 403);
    assert_eq!(site.status("POST /v1/jobs/-/a/stop").await, 200);
    assert!(site.script.requests.lock().unwrap().last().unwrap().id.0.starts_with(web::PAGE_ID_PREFIX));
}

#[tokio::test]
async fn admitting_a_node_or_an_admin_needs_a_recent_sign_in() {
    let site = signed_in().await;
    assert_eq!(site.status("POST /v1/tokens").await, 200);
    site.script.browser_age_ms.store(11 * 60_000, Ordering::Relaxed);
    for (head, body) in [
        ("POST /v1/tokens", json!({})),
        ("POST /v1/tokens", json!({"role": "worker"})),
        ("POST /v1/tokens", json!({"role": "admin", "name": "eve"})),
        ("POST /v1/users", json!({"name": "eve", "admin": true})),
        ("POST /v1/sign-in/links", json!({})),
    ] {
        let answer = site.send(head, &body.to_string()).await;
        assert_eq!(answer.status, 403, "{head} {body}");
        assert_eq!(answer.json().await["error"]["code"], "sign_in_again");
    }
    assert_eq!(site.send("POST /v1/users", r#"{"name": "eve"}"#).await.status, 200);
}

#[tokio::test]
async fn a_new_key_of_covey_ui_counts_as_a_recent_sign_in() {
    let mut site = Site::start(NewKey { for_page: true, ..FULL }).await;
    let code = json!({"code": site.key}).to_string();
    site.key = site.send("POST /v1/session", &code).await.json().await["key"].as_str().unwrap().into();
    assert_eq!(site.status("POST /v1/tokens").await, 200);
}

#[tokio::test]
async fn the_stream_of_a_revoked_browser_ends() {
    let site = signed_in().await;
    let mut stream = site.send("GET /v1/stream?of=/v1/jobs", "").await;
    stream.event().await;
    site.script.is_signed_out.store(true, Ordering::Relaxed);
    stream.bytes().await;
    assert_eq!(site.status("GET /v1/jobs").await, 401);
}
