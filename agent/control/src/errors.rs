//! Shorthands that turn failures into refusals.

use std::fmt::Display;

use model::error::{ErrorCode, Refusal};

/// The request needs a placer or a quorum, and can be retried later.
pub fn no_quorum(why: String) -> Refusal {
    let hint = "repeat the command later; `covey node ls` shows which nodes are alive and which vote";
    Refusal { code: ErrorCode::NoQuorum, message: why, hint: Some(hint.into()), cause: None }
}

/// Runs work on the disk that may take long.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Refusal> {
    host::own_thread::in_own_thread(work).await.flatten().map_err(failed)
}

/// The request cannot be served as it is.
pub fn invalid(why: impl Display) -> Refusal {
    Refusal { code: ErrorCode::Invalid, message: why.to_string(), hint: None, cause: None }
}

/// The request was valid, but the operation failed.
pub fn failed(why: impl Display) -> Refusal {
    Refusal::new(ErrorCode::Failed, why, None)
}
