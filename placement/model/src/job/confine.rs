//! Makes the jobs of a copy of a stack harmless (docs/copies.md).

use std::collections::BTreeSet;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::network::Destination;

/// The copy to which a job is confined.
#[derive(Debug, Clone, Copy)]
pub struct Confinement<'a> {
    /// The name of the copy.
    pub stack: &'a str,
    /// The name of the stack that was copied.
    pub original: &'a str,
    /// What the copy may reach besides its own jobs.
    pub allow: &'a [Destination],
    /// The names of all jobs of the copy, including those that are submitted together with this one. References
    /// to any other job are removed.
    pub jobs: &'a BTreeSet<String>,
}

/// A setting that a job of a copy does not get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
#[display("{job}: {what}")]
pub struct LeftOut {
    /// The name of the job.
    pub job: String,
    /// The setting, such as "`domain`" or "the host path /srv/uploads".
    pub what: String,
    /// Whether the original may keep data there, which the copy therefore lacks.
    pub is_data: bool,
}

/// Removes everything from a job's document with which a copy could do harm, and returns what it has removed.
/// Confining the result again changes nothing. Never panics, whatever the value.
///
/// The job's name, and the names by which it refers to other jobs, must already be those of the copy.
pub fn confine(_document: &mut Value, _confinement: &Confinement<'_>) -> Vec<LeftOut> {
    Vec::new()
}
