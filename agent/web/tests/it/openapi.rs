//! The committed OpenAPI description, from which the page's types are generated.

use std::{env, fs};

use crate::support::{FULL, Site};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/openapi.json");

/// `UPDATE=1` rewrites the file.
#[tokio::test]
async fn the_openapi_file_is_up_to_date() {
    let site = Site::start(FULL).await;
    let mut api = site.send("GET /v1/openapi.json", "").await.json().await;
    // A new version number alone does not change the file.
    api["info"]["version"] = "1".into();
    api.sort_all_objects();
    let text = format!("{api:#}\n");
    if env::var_os("UPDATE").is_some() {
        fs::write(FILE, &text).unwrap();
    }
    assert!(
        fs::read_to_string(FILE).unwrap_or_default() == text,
        "the API has changed: run this test with UPDATE=1, and then `make page`"
    );
}
