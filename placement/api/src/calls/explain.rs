//! Calls that explain the state of the cell, and predict the effect of a change.

use super::{
    NamedImages,
    declaration::calls,
    jobs::DiffJobs,
    route::{Direct, Read},
};
use crate::{
    JobName, MoreOf, WhatIfCall,
    access::{Audited, Need, Verb},
    bounds::{Bounded, Checked, LABELS, MAX_JOBS, MAX_LABEL, MAX_LABELS, MAX_NAME, MAX_NODES, Texts},
    documents::{
        List, Single,
        advice::Advice,
        doctor::Doctor,
        whatif::{More, WhatIf},
        why::{Fit, Why, WhyJob},
    },
    observe::problems::Problems,
};

const WHAT_IF_RUN: Verb = Verb::new("whatif run", Need::Change, Audited::IfDenied);

calls! {
    /// Calls that explain the state of the cell, and predict the effect of a change.
    pub enum ExplainCall;

    /// Explains why tasks of a job do not run, and why others cannot reach it by name.
    pub struct ExplainJob {
        job: JobName,
    } -> WhyJob {
        route: Read,
        verb: Verb::new("why", Need::Login, Audited::IfDenied),
        action: |call, action| action.on(&call.job, None),
    }

    /// Explains why a task does not run.
    pub struct ExplainTask {
        job: JobName,
        index: u32,
    } -> Single<Why> {
        route: Read,
        verb: ExplainJob::VERB,
        action: |call, action| action.on(&call.job, Some(call.index)),
    }

    /// Lists the largest tasks that could be placed now.
    pub struct ListFits {} -> List<Fit> {
        route: Read,
        verb: ExplainJob::VERB,
    }

    /// Lists everything that is wrong in the cell.
    pub struct ListProblems {} -> Problems {
        route: Read,
        verb: ExplainJob::VERB,
    }

    /// Predicts the effect of a change, without making it.
    pub struct Predict {
        change: WhatIfCall,
    } -> Single<WhatIf> {
        route: Read,
        verb: Verb::new("whatif", Need::Login, Audited::IfDenied),
        other_verbs: [WHAT_IF_RUN, DiffJobs::VERB, Verb::FILE_IMAGE],
        action: |call, action| match &call.change {
            WhatIfCall::Crash { .. }
            | WhatIfCall::Drain { .. }
            | WhatIfCall::Add { .. }
            | WhatIfCall::Undrain { .. }
            | WhatIfCall::Label { .. } => action,
            WhatIfCall::Job { job, .. } => action.using(DiffJobs::VERB).on(job, None),
            WhatIfCall::Run { documents, owner } => action.using(WHAT_IF_RUN).submitting(owner, documents),
        },
        images: |call| match &call.change {
            WhatIfCall::Run { documents, .. } => NamedImages::OfJobs(documents.iter().collect()),
            _ => NamedImages::None,
        },
    }

    /// Predicts how many more tasks of a job would fit.
    pub struct PredictMore {
        of: MoreOf,
    } -> Single<More> {
        route: Read,
        verb: Verb::new("whatif more", Need::Read, Audited::IfDenied),
        other_verbs: [WHAT_IF_RUN, Verb::FILE_IMAGE],
        action: |call, action| match &call.of {
            MoreOf::Existing { job } => action.on(job, None),
            MoreOf::New { document, owner } => action.using(WHAT_IF_RUN).submitting(owner, [document]),
        },
        images: |call| match &call.of {
            MoreOf::Existing { .. } => NamedImages::None,
            MoreOf::New { document, .. } => NamedImages::OfJobs(vec![document]),
        },
    }

    /// Suggests limits for one job, or for all jobs.
    pub struct Advise {
        job: Option<JobName>,
        /// From 0 to 1: the accepted share of throttled time, and the accepted probability of a kill within a day.
        risk: f64,
        /// The minimum length of the usage history for a suggestion.
        enough_ms: u64,
    } -> Advice {
        route: Direct,
        verb: Verb::new("advise", Need::Login, Audited::IfDenied),
        action: |call, action| action.filtered_by(&call.job),
    }

    /// Examines all nodes and the connections between them.
    pub struct Diagnose {} -> Doctor {
        route: Direct,
        verb: Verb::new("doctor", Need::Login, Audited::IfDenied),
        on_worker: |_| true,
        on_removed_node: true,
    }
}

impl Bounded for WhatIfCall {
    fn check(&self, _: &str, (): ()) -> Checked {
        match self {
            WhatIfCall::Crash { nodes } | WhatIfCall::Drain { nodes } => {
                nodes.check("nodes", Texts { count: MAX_NODES, bytes: 2 * MAX_LABEL + 1 })
            }
            WhatIfCall::Add { count: _, like, capacity, labels } => {
                like.check("like", MAX_NAME)?;
                capacity.check("capacity", MAX_LABELS)?;
                labels.check("labels", LABELS)
            }
            WhatIfCall::Run { documents, owner } => {
                owner.check("owner", MAX_NAME)?;
                documents.check("documents", MAX_JOBS)
            }
            WhatIfCall::Job { job, verb: _ } => job.check("job", ()),
            WhatIfCall::Undrain { node } => node.check("node", MAX_NAME),
            WhatIfCall::Label { node, labels } => {
                node.check("node", MAX_NAME)?;
                labels.check("labels", LABELS)
            }
        }
    }
}

impl Bounded for MoreOf {
    fn check(&self, _: &str, (): ()) -> Checked {
        match self {
            MoreOf::Existing { job } => job.check("job", ()),
            MoreOf::New { document, owner } => {
                owner.check("owner", MAX_NAME)?;
                document.check("document", ())
            }
        }
    }
}
