//! The record of a stack that is a copy, and its changes. `stacks` has the rules.

use std::collections::BTreeSet;

use model::{job::network::Destination, preview::Preview, volume::VolumeKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::new_release::NewSecret;

/// How long a temporary copy stays without a renewal.
pub const COPY_LEASE_MS: u64 = 60_000;

/// How much of the original's name a rehearsal's name keeps. The names of jobs and secrets begin with it.
const KEPT_OF_NAME: usize = 12;

/// Returns how the names of a stack's rehearsals begin.
pub fn rehearsal_prefix(original: &str) -> String {
    let start: String = original.chars().take(KEPT_OF_NAME).collect();
    format!("{}-try-", start.trim_end_matches('-'))
}

/// Returns the name that a job of the stack `original` has in the stack `copy`.
pub fn name_in_copy(job: &str, original: &str, copy: &str) -> String {
    let service = job.strip_prefix(original).and_then(|rest| rest.strip_prefix('-')).unwrap_or(job);
    format!("{copy}-{service}")
}

/// What the ledger remembers about a stack that is a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackCopy {
    /// The name of the stack that was copied. It has the same owner.
    pub original: String,
    /// Set if the copy runs a branch of the original's repository. It then has none of the original's data or secrets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<Preview>,
    /// What the copy may reach besides its own jobs.
    pub allow: Vec<Destination>,
    pub state: CopyState,
    /// The names of jobs that the copy has claimed. All jobs and volumes under these names are its own.
    pub jobs: BTreeSet<String>,
    /// Whether any job has been submitted to the copy.
    pub has_had_jobs: bool,
    /// The volumes that get the original's data.
    pub filled: BTreeSet<VolumeKey>,
    /// The steps that count as succeeded when they are first submitted.
    pub done_steps: BTreeSet<String>,
}

/// How long a copy stays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CopyState {
    /// The placer removes it at this time. Every copy begins like this, so that an interrupted one leaves nothing.
    Temporary {
        until_ms: u64,
    },
    Permanent,
    /// Its jobs are deleted, and the placer is deleting its volumes.
    Removing,
}

/// A change of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CopyStep {
    /// Records a temporary copy, and gives it the original's secrets.
    Begin(NewCopy),
    /// Creates and removes previews of the stack, which is their original, after a listing with these branches.
    Previews { branches: Vec<String> },
    /// Extends the lease, or with `keep` makes the copy permanent.
    Renew { keep: bool },
    /// Begins the removal.
    End,
    /// The placer begins the removal, unless the lease was renewed in the meantime.
    Expire,
    /// The placer has deleted the volumes.
    Forget,
}

/// What a copy is made from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewCopy {
    pub original: String,
    pub allow: Vec<Destination>,
    /// The variables of the original's current release, if it has any.
    pub variables: Option<NewSecret>,
    /// The original's steps that had succeeded by this time do not run again.
    pub steps_until_ms: Option<u64>,
}
