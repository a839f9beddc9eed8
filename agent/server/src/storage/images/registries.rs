//! Restricts the registries that a request may name, because the agent contacts them from the node's own
//! network.

use agent_images::Images;
use api::calls::NamedImages;
use ledger::Role;
use model::error::Refusal;

use crate::request::context::Context;

/// Rejects a call whose declared images would make a node contact a registry from which the caller may not pull.
pub(crate) async fn check(cx: &Context<'_>, images: &Images) -> Result<(), Refusal> {
    if cx.ledger().role(&cx.stamp.principal) == Some(Role::Admin) {
        return Ok(());
    }
    match cx.forwarded.request.call.rules().images() {
        NamedImages::None => Ok(()),
        NamedImages::Used(reference) => images.check_registry(&cx.stamp.principal, reference, false).await,
        NamedImages::Pulled(reference) => images.check_registry(&cx.stamp.principal, reference, true).await,
        NamedImages::OfJobs(documents) => {
            for document in documents {
                for reference in document.job()?.images() {
                    images.check_registry(&cx.stamp.principal, reference, false).await?;
                }
            }
            Ok(())
        }
    }
}
