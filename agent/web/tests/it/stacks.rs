//! The routes that change a whole stack.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::{FULL, Site};

const REMOVE: &str = "POST /v1/stacks/-/shop/remove\nIdempotency-Key: 1";

/// A stack with a stopped cache, a completed step and a volume, beside another owner's stack of the same name.
async fn shop() -> Site {
    let site = Site::start(FULL).await;
    let job = |owner, name, state| json!({"owner": owner, "name": name, "state": state, "labels": {"stack": "shop"}});
    let jobs =
        [job("ann", "cache", "stopped"), job("ann", "migrate", "succeeded"), job("bob", "web", "running")];
    respond(&site, "ListJobs", json!({"items": jobs}));
    respond(&site, "ShowJob", json!({"state": "stopped"}));
    respond(&site, "ListVolumes", json!({"items": [volume("ann", "alive"), volume("bob", "alive")]}));
    site
}

fn volume(owner: &str, state: &str) -> Value {
    json!({"owner": owner, "job": "cache", "names": ["data"], "node": "n1", "state": state, "stack": "shop"})
}

fn respond(site: &Site, call: &'static str, response: Value) {
    site.script.responses.lock().unwrap().insert(call, response);
}

/// Returns the names of the changes since the last use, and checks that the ledger can tell them apart.
fn changes(site: &Site) -> Vec<&'static str> {
    let mut requests = std::mem::take(&mut *site.script.requests.lock().unwrap());
    requests.retain(|it| !["List", "Show"].iter().any(|read| it.call.metadata().name.starts_with(read)));
    assert_eq!(requests.iter().map(|it| &it.id.0).collect::<BTreeSet<_>>().len(), requests.len());
    requests.iter().map(|it| it.call.metadata().name).collect()
}

#[tokio::test]
async fn volumes_are_deleted_last_and_only_on_request() {
    let site = shop().await;
    assert_eq!(site.status(REMOVE).await, 200);
    assert_eq!(changes(&site), ["Stop", "Stop", "DeleteJob", "DeleteJob"]);
    assert_eq!(site.send(REMOVE, r#"{"volumes": true}"#).await.status, 200);
    assert_eq!(changes(&site), ["Stop", "Stop", "DeleteJob", "DeleteJob", "RemoveVolumes"]);
}

#[tokio::test]
async fn a_removal_that_cannot_be_completed_changes_nothing() {
    let site = shop().await;
    respond(&site, "ListVolumes", json!({"items": [volume("ann", "gone")]}));
    assert_eq!(site.send(REMOVE, r#"{"volumes": true}"#).await.status, 503);
    respond(&site, "ShowFollowing", json!({"following": {}}));
    assert_eq!(site.status(REMOVE).await, 409);
    assert!(changes(&site).is_empty());
}

#[tokio::test]
async fn starting_a_stack_does_not_repeat_its_steps() {
    let site = shop().await;
    site.status("POST /v1/stacks/-/shop/start").await;
    assert_eq!(site.calls().last().unwrap()["jobs"]["start_all"]["names"], json!(["cache"]));
}

#[tokio::test]
async fn previews_are_deleted_only_on_request() {
    let site = shop().await;
    respond(
        &site,
        "ShowFollowing",
        json!({"following": {}, "previews": [{"stack": "shop-fix", "branch": "fix"}]}),
    );
    assert_eq!(site.status("POST /v1/stacks/-/shop/unfollow").await, 409);
    assert_eq!(site.send("POST /v1/stacks/-/shop/follow", r#"{"url": "git@host:shop"}"#).await.status, 409);
    assert!(changes(&site).is_empty());
    site.send("POST /v1/stacks/-/shop/unfollow", r#"{"delete_previews": true}"#).await;
    assert_eq!(changes(&site), ["UnfollowStack"]);
}
