//! Constructors of refusals. Each message says what to do.

use alloc::{
    format,
    string::{String, ToString},
};
use core::fmt;

use super::Refusal;
use crate::{
    ids::{JobKey, Version},
    job::DocumentError,
    text::truncate,
};

/// Refusals are stored with their requests and in snapshots, so long texts are truncated. In bytes.
const MAX_TEXT_BYTES: usize = 600;

impl Refusal {
    /// `code` is one of the documented error codes.
    pub fn new(code: &str, message: impl fmt::Display, hint: Option<&str>) -> Self {
        Refusal {
            code: code.to_string(),
            message: truncate(message.to_string(), MAX_TEXT_BYTES),
            hint: hint.map(|hint| truncate(hint.to_string(), MAX_TEXT_BYTES)),
        }
    }

    pub fn conflict(message: impl fmt::Display, hint: &str) -> Self {
        Refusal::new("conflict", message, Some(hint))
    }

    pub fn denied(message: impl fmt::Display, hint: &str) -> Self {
        Refusal::new("denied", message, Some(hint))
    }

    pub fn not_found(message: impl fmt::Display, hint: &str) -> Self {
        Refusal::new("not_found", message, Some(hint))
    }

    pub fn over_quota(message: impl fmt::Display, hint: &str) -> Self {
        Refusal::new("over_quota", message, Some(hint))
    }

    pub(super) fn invalid(message: impl fmt::Display) -> Self {
        Refusal::new("invalid", message, None)
    }

    pub(super) fn with_hint(self, hint: &str) -> Self {
        Refusal { hint: Some(truncate(hint.to_string(), MAX_TEXT_BYTES)), ..self }
    }

    /// There is no such job.
    pub fn no_job(key: &JobKey) -> Self {
        Refusal::not_found(format_args!("there is no job {key}"), "`covey jobs` lists the jobs")
    }
}

impl From<DocumentError> for Refusal {
    fn from(error: DocumentError) -> Self {
        Refusal::new("invalid", &error.message, error.hint.as_deref())
    }
}

/// Shows a version in a message: its number, and its cell generation if that differs from the other version's.
pub(super) fn shown(version: Version, beside: Version) -> String {
    if version.cell == beside.cell {
        version.number.to_string()
    } else {
        format!("{} of cell generation {}", version.number, version.cell)
    }
}
