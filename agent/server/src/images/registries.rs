//! Restricts the registries that a request may name, because the agent contacts them from the node's own
//! network.

use agent_images::Images;
use api::JobDocument;
use ledger::Role;
use model::error::Refusal;

use crate::request::context::Context;

/// Rejects an image that would make this node contact a registry from which the caller may not pull.
pub(crate) async fn check_image(
    cx: &Context<'_>,
    images: &Images,
    reference: &str,
    is_pull: bool,
) -> Result<(), Refusal> {
    if cx.ledger().role(&cx.stamp.principal) == Some(Role::Admin) {
        return Ok(());
    }
    images.check_registry(reference, is_pull).await
}

/// Applies [`check_image`] to each image of a job.
pub(crate) async fn check_job(
    cx: &Context<'_>,
    images: &Images,
    document: &JobDocument,
) -> Result<(), Refusal> {
    for image in document.job()?.images() {
        check_image(cx, images, image, false).await?;
    }
    Ok(())
}
