//! The queries of `covey report whatif`.

use std::collections::BTreeMap;

use ledger::UpdateVerb;
use model::resources::Resources;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JobDocument, JobName};

/// A hypothetical change to simulate. Each entry of `nodes` is a node name, or `LABEL=VALUE` for all nodes
/// with that label.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WhatIfCall {
    Crash {
        nodes: Vec<String>,
    },
    Drain {
        nodes: Vec<String>,
    },
    /// Adds empty nodes. Unspecified properties are copied from the node `like`, or else match most existing
    /// nodes.
    Add {
        count: u32,
        like: Option<String>,
        capacity: Resources,
        labels: BTreeMap<String, String>,
    },
    /// These jobs are submitted together.
    Run {
        documents: Vec<JobDocument>,
        owner: Option<String>,
    },
    /// A change to a job that does not involve a job document.
    Job {
        job: JobName,
        verb: JobVerb,
    },
    Undrain {
        node: String,
    },
    /// As `calls::Label`.
    Label {
        node: String,
        labels: BTreeMap<String, Option<String>>,
    },
}

/// The calls that change a job without a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobVerb {
    Stop { index: Option<u32> },
    Restart { index: Option<u32> },
    Trigger,
    Update(UpdateVerb),
}

/// The job that `covey report whatif more` asks about.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MoreOf {
    /// A job that the cell already has.
    Existing { job: JobName },
    /// A new job with this document.
    New { document: JobDocument, owner: Option<String> },
}
