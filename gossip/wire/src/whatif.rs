//! The questions of `covey whatif`.

use std::collections::BTreeMap;

use placement::{ledger::UpdateVerb, resources::Resources};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{ChangeCall, JobName};

/// A change that is not made. Each of `nodes` is a name, or `LABEL=VALUE` for all nodes with that label.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WhatIfCall {
    Crash {
        nodes: Vec<String>,
    },
    Drain {
        nodes: Vec<String>,
    },
    /// Empty nodes join. What is not given is as on the node `like`, or on most nodes.
    Add {
        count: u32,
        like: Option<String>,
        capacity: Resources,
        labels: BTreeMap<String, String>,
    },
    /// These jobs are submitted together.
    Run {
        documents: Vec<Value>,
        owner: Option<String>,
    },
    /// How many more tasks of a job fit.
    More {
        job: JobName,
    },
    /// How many tasks of a new job with this document fit.
    MoreOf {
        document: Value,
        owner: Option<String>,
    },
    /// A change of a job that has no document.
    Job {
        job: JobName,
        verb: JobVerb,
    },
    Undrain {
        node: String,
    },
    /// As `ChangeCall::Label`.
    Label {
        node: String,
        labels: BTreeMap<String, Option<String>>,
    },
}

/// As the variants of `ChangeCall` with these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobVerb {
    Stop { index: Option<u32> },
    Restart { index: Option<u32> },
    Trigger,
    Update(UpdateVerb),
}

impl WhatIfCall {
    /// The job documents that it contains.
    pub fn documents(&self) -> &[Value] {
        match self {
            WhatIfCall::Run { documents, .. } => documents,
            WhatIfCall::MoreOf { document, .. } => std::slice::from_ref(document),
            WhatIfCall::Crash { .. }
            | WhatIfCall::Drain { .. }
            | WhatIfCall::Add { .. }
            | WhatIfCall::More { .. }
            | WhatIfCall::Job { .. }
            | WhatIfCall::Undrain { .. }
            | WhatIfCall::Label { .. } => &[],
        }
    }

    /// The dry run of a change. None: it has a `ReadCall::Diff`, or does not concern running tasks.
    pub fn of(change: ChangeCall) -> Option<WhatIfCall> {
        Some(match change {
            ChangeCall::Stop { job, index } => WhatIfCall::Job { job, verb: JobVerb::Stop { index } },
            ChangeCall::Restart { job, index } => WhatIfCall::Job { job, verb: JobVerb::Restart { index } },
            ChangeCall::Trigger { job } => WhatIfCall::Job { job, verb: JobVerb::Trigger },
            ChangeCall::Update { job, verb } => WhatIfCall::Job { job, verb: JobVerb::Update(verb) },
            ChangeCall::Drain { node, on: true, .. } => WhatIfCall::Drain { nodes: vec![node] },
            ChangeCall::Drain { node, on: false, .. } => WhatIfCall::Undrain { node },
            ChangeCall::Label { node, labels } => WhatIfCall::Label { node, labels },
            _ => return None,
        })
    }
}
