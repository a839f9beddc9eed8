//! Calls that submit, change and show jobs.

use ledger::{MAX_ORIGIN_BYTES, Origin, UpdateVerb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    NamedImages, ReleaseInputs,
    declaration::calls,
    route::{Change, Direct, Read, Stream},
};
use crate::{
    JobDocument, JobName, JobVerb, ReadVersion, WhatIfCall,
    access::{Audited, Need, Verb},
    bounds::{
        Bounded, Checked, MAX_IMAGE, MAX_JOBS, MAX_NAME, MAX_ORIGIN_ARGUMENTS, Texts, check_limit, items,
    },
    documents::{
        List,
        change::{Changed, StartedAll, SubmittedAll},
        diff::Diff,
        domains::DomainRoute,
        job::{HistoryItem, JobDetails, JobSummary},
    },
    observe::summary::{FoundJobs, JobFilter, JobOverview},
};

const JOB_NAMES: Texts = Texts { count: MAX_JOBS, bytes: MAX_NAME };

const RESUME: Verb = Verb::new("resume", Need::Change, Audited::AtEnd);
const PROMOTE: Verb = Verb::new("promote", Need::Change, Audited::AtEnd);
const ABORT: Verb = Verb::new("abort", Need::Change, Audited::AtEnd);
pub(super) const ROLLBACK: Verb = Verb::new("rollback", Need::Change, Audited::AtEnd);

calls! {
    /// Calls that submit, change and show jobs.
    pub enum JobsCall;

    /// Lists all jobs.
    pub struct ListJobs {} -> List<JobSummary> {
        route: Read,
        verb: Verb::new("jobs", Need::Login, Audited::IfDenied),
        is_large: true,
    }

    /// Finds jobs for the web page, worst first.
    pub struct FindJobs {
        #[serde(flatten)]
        filter: JobFilter,
    } -> FoundJobs {
        route: Read,
        verb: ListJobs::VERB,
    }

    /// Lists the domains of the jobs that the caller may read, with the state of their certificates.
    pub struct ListDomains {} -> List<DomainRoute> {
        route: Direct,
        verb: ListJobs::VERB,
    }

    /// Describes a job. A user who may not read the job gets [`JobDetails::public_view`].
    pub struct ShowJob {
        job: JobName,
    } -> JobDetails {
        route: Read,
        verb: Verb::new("job", Need::Login, Audited::IfDenied),
        action: |call, action| action.on(&call.job, None),
        is_large: true,
    }

    /// Summarizes a job for the web page.
    pub struct SummarizeJob {
        job: JobName,
        /// A task that the response must include, if it exists.
        index: Option<u32>,
    } -> JobOverview {
        route: Read,
        verb: ShowJob::VERB,
        action: |call, action| action.on(&call.job, None),
    }

    /// Lists the versions of a job, newest first.
    pub struct ListVersions {
        job: JobName,
    } -> List<HistoryItem> {
        route: Read,
        verb: Verb::new("history", Need::Read, Audited::IfDenied),
        action: |call, action| action.on(&call.job, None),
    }

    /// Shows what submitting these jobs would change.
    pub struct DiffJobs {
        documents: Vec<JobDocument> [MAX_JOBS],
        /// Defaults to the caller.
        owner: Option<String> [MAX_NAME],
        /// Image names keep the digests that they have in the current version.
        #[serde(default)]
        keep_images: bool,
        /// The images that the client builds before it submits the jobs. They need not exist yet.
        #[serde(default, skip_serializing_if = "model::is_default")]
        builds: Vec<String> [Texts { count: MAX_JOBS, bytes: MAX_IMAGE }],
        /// The jobs that the same release stops first, because the new jobs need their ports or domains.
        #[serde(default, skip_serializing_if = "model::is_default")]
        replaced: Vec<String> [JOB_NAMES],
    } -> Diff {
        route: Read,
        verb: Verb::new("diff", Need::Read, Audited::IfDenied),
        other_verbs: [Verb::FILE_IMAGE],
        action: |call, action| action.submitting(&call.owner, &call.documents),
        images: |call| match call.keep_images {
            true => NamedImages::None,
            false => NamedImages::OfJobs(call.documents.iter().collect()),
        },
    }

    /// Sends the job at once and after each change, until it has settled or cannot settle.
    pub struct Watch {
        job: JobName,
    } -> JobDetails {
        route: Stream<JobDetails>,
        verb: Verb::new("run --wait", Need::Read, Audited::IfDenied),
        action: |call, action| action.on(&call.job, None),
    }

    /// Creates or changes jobs atomically.
    pub struct RunAll {
        jobs: Vec<RunJob> [MAX_JOBS],
        /// Image names keep the digests that they have in each job's current version.
        #[serde(default)]
        keep_images: bool,
        /// Each job still belongs to the configuration that its current version came from.
        #[serde(default)]
        keep_origin: bool,
        /// Defaults to the caller.
        owner: Option<String> [MAX_NAME],
        /// Also accepts a version that was rolled back before.
        #[serde(default)]
        again: bool,
        /// Also accepts the change if another job needs something that it removes.
        #[serde(default)]
        force: bool,
        /// Runs the job again even if it has succeeded and is unchanged. Ignored for several jobs, and for a job
        /// with an origin.
        #[serde(default, skip_serializing_if = "model::is_default")]
        rerun: bool,
        /// Other jobs of the same files. They stay as they are, and do not count as dropped or renamed.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        left_out: Vec<String> [JOB_NAMES],
        /// Set if the jobs are a stack that was converted from Compose files.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        release: Option<Box<ReleaseInputs>>,
    } -> SubmittedAll {
        route: Change,
        verb: Verb::new("run", Need::Change, Audited::AtEnd),
        other_verbs: [Verb::FILE_IMAGE],
        action: |call, action| action.submitting(&call.owner, call.jobs.iter().map(|job| &job.document)),
        events: ["submitted"],
        images: |call| NamedImages::OfJobs(call.jobs.iter().map(|job| &job.document).collect()),
        uses_sealed_values: true,
    }

    /// Stops a job, or one of its tasks.
    pub struct Stop {
        job: JobName,
        index: Option<u32>,
        /// The job's configuration no longer describes it, so it does not start with its stack. Ignored for a task.
        #[serde(default, skip_serializing_if = "model::is_default")]
        prune: bool,
    } -> Changed {
        route: Change,
        verb: Verb::new("stop", Need::Change, Audited::AtEnd),
        action: |call, action| action.on(&call.job, call.index),
        events: ["stopped"],
        dry_run: |call| WhatIfCall::Job { job: call.job.clone(), verb: JobVerb::Stop { index: call.index } },
    }

    /// Starts a task that was stopped by its index.
    pub struct Start {
        job: JobName,
        index: u32,
    } -> Changed {
        route: Change,
        verb: Verb::new("start", Need::Change, Audited::AtEnd),
        action: |call, action| action.on(&call.job, Some(call.index)),
        events: ["start_requested"],
    }

    /// Starts stopped jobs and tasks atomically, with the services of their stacks that they need.
    pub struct StartAll {
        names: Vec<String> [JOB_NAMES],
        /// Defaults to the caller.
        owner: Option<String> [MAX_NAME],
    } -> StartedAll {
        route: Change,
        verb: Start::VERB,
        action: |call, action| match &call.names[..] {
            [name] => action.on(&JobName { owner: call.owner.clone(), name: name.clone() }, None),
            names => action.on_each(&call.owner, names),
        },
        events: ["start_requested"],
    }

    /// Restarts all tasks of a job, or one of them.
    pub struct Restart {
        job: JobName,
        index: Option<u32>,
    } -> Changed {
        route: Change,
        verb: Verb::new("restart", Need::Change, Audited::AtEnd),
        action: |call, action| action.on(&call.job, call.index),
        events: ["restarted"],
        dry_run: |call| WhatIfCall::Job { job: call.job.clone(), verb: JobVerb::Restart { index: call.index } },
    }

    /// Changes the number of a job's tasks. This pins the count of an autoscaled service.
    pub struct Scale {
        job: JobName,
        count: u32,
        /// Rejects the call if the job has changed since this version.
        read: Option<ReadVersion>,
        /// Confirms that several tasks may write to the same volume.
        #[serde(default, skip_serializing_if = "model::is_default")]
        shared_writes: bool,
    } -> Changed {
        route: Change,
        verb: Verb::new("scale", Need::Change, Audited::AtEnd),
        action: |call, action| action.on(&call.job, None).with(call.count),
        events: ["scaled"],
    }

    /// Lets the pinned count of an autoscaled service follow its load again.
    pub struct UnpinCount {
        job: JobName,
        /// Rejects the call if the job has changed since this version.
        read: Option<ReadVersion>,
    } -> Changed {
        route: Change,
        verb: Verb::new("scale", Need::Change, Audited::AtEnd),
        action: |call, action| action.on(&call.job, None).with("auto"),
        events: ["scaled"],
    }

    /// Deletes a job that has ended.
    pub struct DeleteJob {
        job: JobName,
    } -> Changed {
        route: Change,
        verb: Verb::new("rm", Need::Change, Audited::AtEnd),
        action: |call, action| action.on(&call.job, None),
        events: ["deleted"],
    }

    /// Starts a run of a scheduled job. The response names the run.
    pub struct Trigger {
        job: JobName,
    } -> Changed {
        route: Change,
        verb: Verb::new("trigger", Need::Change, Audited::AtEnd),
        action: |call, action| action.on(&call.job, None),
        events: ["triggered"],
        dry_run: |call| WhatIfCall::Job { job: call.job.clone(), verb: JobVerb::Trigger },
    }

    /// Pauses, resumes, promotes or rolls back a job's update.
    pub struct ControlUpdate {
        job: JobName,
        verb: UpdateVerb,
    } -> Changed {
        route: Change,
        verb: Verb::new("pause", Need::Change, Audited::AtEnd),
        other_verbs: [RESUME, PROMOTE, ABORT, ROLLBACK],
        action: |call, action| {
            let action = action.on(&call.job, None);
            match call.verb {
                UpdateVerb::Pause => action,
                UpdateVerb::Resume => action.using(RESUME),
                UpdateVerb::Promote => action.using(PROMOTE),
                UpdateVerb::Abort => action.using(ABORT),
                UpdateVerb::Rollback { to } => action.using(ROLLBACK).each("", to),
            }
        },
        events: ["rolled_back", "schedule_paused", "schedule_resumed", "update_paused", "update_promoted", "update_resumed"],
        dry_run: |call| WhatIfCall::Job { job: call.job.clone(), verb: JobVerb::Update(call.verb) },
    }
}

impl DiffJobs {
    /// Compares these jobs with their current versions, with no option set.
    pub fn new(documents: Vec<JobDocument>, owner: Option<String>) -> DiffJobs {
        DiffJobs { documents, owner, keep_images: false, builds: Vec::new(), replaced: Vec::new() }
    }
}

impl RunAll {
    /// Submits these jobs together, with no option set.
    pub fn new(jobs: Vec<RunJob>, owner: Option<String>) -> RunAll {
        RunAll {
            jobs,
            keep_images: false,
            keep_origin: false,
            owner,
            again: false,
            force: false,
            rerun: false,
            left_out: Vec::new(),
            release: None,
        }
    }

    /// Submits one job on its own. `read` is as in [`RunJob`].
    pub fn one(document: JobDocument, owner: Option<String>, read: Option<ReadVersion>) -> RunAll {
        RunAll { rerun: true, ..RunAll::new(vec![RunJob { document, read, origin: None }], owner) }
    }

    /// The call that shows what this submission would change.
    pub fn into_diff(self) -> DiffJobs {
        let documents = self.jobs.into_iter().map(|job| job.document).collect();
        DiffJobs { keep_images: self.keep_images, ..DiffJobs::new(documents, self.owner) }
    }
}

/// One job of a [`RunAll`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunJob {
    pub document: JobDocument,
    /// The version that the client has read. With `None`, the call fails if the job exists and has not ended.
    pub read: Option<ReadVersion>,
    /// The configuration that the document was rendered from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

impl Bounded for RunJob {
    fn check(&self, _: &str, (): ()) -> Checked {
        let RunJob { document, read: _, origin } = self;
        document.check("document", ())?;
        let Some(origin) = origin else { return Ok(()) };
        check_limit("origin", origin.text_bytes(), "bytes", MAX_ORIGIN_BYTES)?;
        items("origin", origin.arguments.len().max(origin.selectors.len()), MAX_ORIGIN_ARGUMENTS)
    }
}

impl Bounded for JobFilter {
    fn check(&self, _: &str, (): ()) -> Checked {
        let JobFilter { search, band: _, troubled: _ } = self;
        search.check("search", 2 * MAX_NAME + 1)
    }
}
