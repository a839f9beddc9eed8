//! Who may see and use the names of a user's own images.

use agent_images::names::private_names::user_of;
use model::error::Refusal;

use crate::request::context::Context;

/// Checks that the client may see an image's name. The result does not reveal whether the image exists.
pub(super) fn check(cx: &Context<'_>, name: &str) -> Result<(), Refusal> {
    let reader = &cx.stamp.principal;
    match user_of(name) {
        Some(user) if !cx.ledger().may_use_images_of(reader, &user) => Err(Refusal::denied(
            format!("`{}` may not use the images of `{user}`", reader.name()),
            "pull or build the image yourself, or ask an admin to load it for all users",
        )),
        Some(_) if cx.ledger().is_image_of_other_stack(reader, name) => {
            Err(cx.ledger().outside_limit(reader, format!("the image {name}")))
        }
        _ => Ok(()),
    }
}
