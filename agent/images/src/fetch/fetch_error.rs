//! Why an image could not be fetched.

use model::{task::symptom::PullFailure, util::text::list};
use oci_image::digest::Digest;

/// Why an image was not fetched.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    #[error(
        "image {image} is on no node that answers: {what} {digest} was requested{}; \
         load it on any node: covey image load FILE --name {image}",
        describe_queried_nodes(answered, unanswered)
    )]
    NotFound {
        image: String,
        what: &'static str,
        digest: Digest,
        answered: Vec<String>,
        unanswered: Vec<String>,
    },
    #[error("a {what} of {image} cannot be fetched: {}", why.join("; "))]
    AllSourcesFailed {
        image: String,
        what: &'static str,
        digest: Digest,
        why: Vec<String>,
        failure: Box<PullFailure>,
    },
    #[error("image {image} cannot be stored: {why}")]
    Store { image: String, why: String },
    #[error("{digest} is not an image, and cannot run as {image}: {why}")]
    NotAnImage { image: String, digest: Digest, why: String },
    #[error("the fetch of image {image} was aborted")]
    Aborted { image: String },
}

impl FetchError {
    /// Classifies the error for `covey why`.
    pub fn pull_failure(&self) -> PullFailure {
        match self {
            FetchError::NotFound { .. } => PullFailure::NoSource,
            FetchError::AllSourcesFailed { failure, .. } => PullFailure::clone(failure),
            FetchError::Store { .. } | FetchError::NotAnImage { .. } | FetchError::Aborted { .. } => {
                PullFailure::Other
            }
        }
    }

    pub(crate) fn is_permanent(&self) -> bool {
        matches!(self, FetchError::NotAnImage { .. })
    }
}

pub(crate) fn describe_queried_nodes(answered: &[String], unanswered: &[String]) -> String {
    match (answered, unanswered) {
        ([], []) => ", but this node sees no others".into(),
        ([], unanswered) => format!("; {} did not answer", list(unanswered)),
        (answered, []) => format!(" from {}", list(answered)),
        (answered, unanswered) => {
            format!(" from {}; {} did not answer", list(answered), list(unanswered))
        }
    }
}
