//! The questions of `covey whatif`.

use std::collections::BTreeMap;

use placement::resources::Resources;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::JobName;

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
            | WhatIfCall::More { .. } => &[],
        }
    }
}
