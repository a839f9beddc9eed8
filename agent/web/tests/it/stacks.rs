//! The routes that change a whole stack.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::{FULL, Site};

const REMOVE: &str = "POST /v1/stacks/-/shop/remove\nIdempotency-Key: 1";

/// A cell in which each operation is done at once.
async fn shop() -> Site {
    let site = Site::start(FULL).await;
    respond(&site, "ListOperations", json!({"items": [{"state": "done", "notes": ["the secret stays"]}]}));
    site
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
async fn a_removal_is_one_call_and_deletes_volumes_only_on_request() {
    let site = shop().await;
    for (body, volumes) in [("{}", false), (r#"{"volumes": true}"#, true)] {
        assert_eq!(site.send(REMOVE, body).await.json().await["notes"], json!(["the secret stays"]));
        assert_eq!(site.calls()[0]["operations"]["remove_jobs"]["volumes"] == true, volumes);
        assert_eq!(changes(&site), ["RemoveJobs"]);
    }
}

#[tokio::test]
async fn a_removal_that_is_stuck_is_an_error() {
    let site = shop().await;
    let stuck = json!({"state": "changing_data", "trouble": "n1 is gone"});
    respond(&site, "ListOperations", json!({"items": [stuck]}));
    assert_eq!(site.status(REMOVE).await, 422);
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
