//! The digests of the images that the jobs of a request name.

use std::collections::BTreeMap;

use api::JobDocument;
use model::{error::Refusal, job::Job};

use crate::server::{Context, image};

/// Resolves the images of the jobs in a request to digests. This runs on the node that received the request.
pub(super) async fn images(
    cx: &Context<'_>,
    documents: &[&mut JobDocument],
) -> Result<BTreeMap<String, String>, Refusal> {
    let mut images = BTreeMap::new();
    for document in documents {
        images.extend(image::pin(cx, &*document.job()?).await?);
    }
    Ok(images)
}

/// Selects the digests that one job of a request needs. Giving every job all digests would make the size
/// quadratic.
pub(in crate::server) fn digests_of(job: &Job, all: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    job.images().into_iter().filter_map(|name| Some((name.to_string(), all.get(name)?.clone()))).collect()
}
