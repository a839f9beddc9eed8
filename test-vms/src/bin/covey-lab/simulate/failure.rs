//! The errors of the simulations.

use std::{io, path::Path};

use model::error::ErrorCode;
use serde::Serialize;

/// Why a simulation failed. Its JSON has the same fields as the errors of `covey`.
#[derive(Debug, Serialize)]
pub(crate) struct Failure {
    code: ErrorCode,
    pub(super) message: String,
    pub(super) hint: Option<String>,
}

impl Failure {
    pub(super) fn new(code: ErrorCode, message: impl Into<String>, hint: Option<&str>) -> Self {
        Failure { code, message: message.into(), hint: hint.map(String::from) }
    }

    /// Returns a `map_err` adapter for system errors. `what` completes "cannot …".
    pub(super) fn system(what: &'static str) -> impl Fn(io::Error) -> Failure + Copy {
        move |source| Failure::new(ErrorCode::Io, format!("cannot {what}: {source}"), None)
    }

    /// Returns a `map_err` adapter for file errors. `verb` names the operation that failed.
    pub(super) fn file(verb: &str, path: &Path) -> impl Fn(io::Error) -> Failure + Copy {
        move |source| Failure::new(ErrorCode::Io, format!("cannot {verb} {}: {source}", path.display()), None)
    }
}
