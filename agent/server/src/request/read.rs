//! Read requests that return a single document, and the shape of their responses. `gather` selects the nodes
//! to query.

use std::sync::Arc;

use agent_control::errors::invalid;
use agent_core::{
    explain::{
        documents::{self, Seen},
        mirrors,
        summary::Survey,
    },
    place::PlacerCore,
};
use api::{
    Envelope, Response,
    calls::{Declaration, route},
    documents::{Coverage, List, job::JobDetails},
};
use ledger::{JobRecord, Ledger};
use model::{
    error::{ErrorCode, Refusal},
    ids::{JobKey, Principal, TaskKey},
    util::text::counted,
};
use placement::{forecast::Forecast, view::NodeStatus};

use super::{context::Context, encoded::Encoded, gather};

/// Handles a call that reads the state of the cell.
pub(crate) trait ReadHandler: Declaration<Route = route::Read, Response: Response> {
    /// What [`Self::receive`] needs besides the context, or `()`.
    type State: Sync + 'static;

    /// Says how to build the response. The query runs on the placer, or on the merged reports of all nodes.
    fn query(self, cx: &Context<'_>) -> Query<Self::Response>;

    /// Runs on the node that receives the call. Override it to do something before or after [`gather::read`].
    fn receive(
        self,
        cx: Context<'_>,
        _: &Self::State,
    ) -> impl Future<Output = Result<Encoded<Self::Response>, Refusal>> + Send {
        async move { gather::read(&cx, self).await }
    }
}

/// How to build a response of type `T`. A query may run several times, for example if the placer changes.
pub(crate) enum Query<T> {
    /// The response is built from data of the placer's core.
    State(Extract<T>),
    /// Building the response takes long, so it waits for a turn and runs in its own thread.
    Computed(Extract<T>),
    /// The response is a part of the survey that all readers share.
    Survey(SurveyPart<T>),
}

/// Copies data from the core. It runs inside the placer's loop, so it must be quick.
pub(crate) type Extract<T> = Arc<dyn Fn(&PlacerCore) -> Show<T> + Send + Sync>;
/// Builds the response from the copied data, outside of the placer's loop.
type Show<T> = Box<dyn FnOnce(&Seen, Coverage) -> Result<T, Refusal> + Send>;
pub(crate) type SurveyPart<T> = Arc<dyn Fn(&SurveyView<'_>) -> Result<T, Refusal> + Send + Sync>;

/// The survey as one reader sees it.
pub(crate) struct SurveyView<'a> {
    pub(crate) survey: &'a Survey,
    pub(crate) core: &'a PlacerCore,
    pub(crate) seen: &'a Seen,
    /// Whether the reader may read the jobs of an owner.
    pub(crate) may_read: &'a dyn Fn(&str) -> bool,
}

impl<T: 'static> Query<T> {
    /// `extract` copies data inside the placer's loop, and returns a function that builds the response outside of it.
    pub(crate) fn from_state(
        extract: impl FnOnce(&PlacerCore) -> Show<T> + Clone + Send + Sync + 'static,
    ) -> Self {
        Query::State(Arc::new(move |core| extract.clone()(core)))
    }

    /// A query that needs nothing but the ledger.
    pub(crate) fn from_ledger(
        show: impl FnOnce(&Seen, Coverage) -> Result<T, Refusal> + Clone + Send + Sync + 'static,
    ) -> Self {
        Query::from_state(|_| Box::new(show))
    }

    pub(crate) fn from_survey(
        part: impl Fn(&SurveyView<'_>) -> Result<T, Refusal> + Send + Sync + 'static,
    ) -> Self {
        Query::Survey(Arc::new(part))
    }

    /// A query that runs the planner on a copy of the whole state.
    pub(crate) fn computed(
        compute: impl FnOnce(Forecast, &Seen, Coverage) -> Result<T, Refusal> + Clone + Send + Sync + 'static,
    ) -> Self {
        let query = Query::from_state(|core| {
            let cell = forecast(core);
            Box::new(|seen, coverage| compute(cell?, seen, coverage))
        });
        query.in_own_thread()
    }

    /// Turns a query of the state into a [`Query::Computed`].
    pub(crate) fn in_own_thread(self) -> Self {
        match self {
            Query::State(extract) => Query::Computed(extract),
            other => other,
        }
    }
}

/// A query whose response is serialized as soon as it is built, and the user who asks.
pub(crate) struct Read {
    pub(crate) query: Query<Encoded>,
    pub(crate) reader: Principal,
}

impl Read {
    pub(crate) fn new<C: ReadHandler>(cx: &Context<'_>, call: C) -> Read {
        let removed = cx.identity.identity().removed.is_some();
        let encode = move |document: C::Response, seen: &Seen| -> Encoded {
            Encoded::new(Envelope::new(document, documents::frozen(&seen.ledger), removed)).cast()
        };
        let encoding = |extract: Extract<C::Response>| -> Extract<Encoded> {
            Arc::new(move |core| {
                let show = extract(core);
                Box::new(move |seen, coverage| Ok(encode(show(seen, coverage)?, seen)))
            })
        };
        let query = match call.query(cx) {
            Query::State(extract) => Query::State(encoding(extract)),
            Query::Computed(extract) => Query::Computed(encoding(extract)),
            Query::Survey(part) => Query::from_survey(move |view| Ok(encode(part(view)?, view.seen))),
        };
        Read { query, reader: cx.stamp.principal.clone() }
    }
}

/// The data that a placer core returns for a read.
pub(crate) struct Rows {
    show: Show<Encoded>,
    /// Names of the nodes that are not live, so that their data may be missing or outdated.
    missing: Vec<String>,
}

impl Rows {
    /// Copies what the response needs from the core.
    pub(crate) fn copy(extract: &Extract<Encoded>, core: &PlacerCore) -> Rows {
        let nodes = core.view().into_iter().flat_map(|(_, view)| view.nodes.values());
        let missing = nodes.filter(|n| n.status != NodeStatus::Live).map(|n| n.name.clone()).collect();
        Rows { show: extract(core), missing }
    }

    /// Builds the response.
    ///
    /// # Errors
    /// The job or task does not exist.
    pub(crate) fn show(self, seen: &Seen) -> Result<Encoded, Refusal> {
        (self.show)(seen, Coverage { stale: seen.stale, ..Coverage::without(self.missing) })
    }
}

/// Copies the whole state, for a computation.
pub(crate) fn forecast(core: &PlacerCore) -> Result<Forecast, Refusal> {
    core.forecast().ok_or_else(|| invalid("unexpected response"))
}

pub(crate) fn whole_job(core: &PlacerCore, job: JobKey) -> Show<JobDetails> {
    let row = core.job(&job);
    let tasks = core.job_tasks(&job);
    let schedule = core.schedule(&job);
    let scaling = core.scaling_status(&job);
    let mirrors = mirrors::of_job(core, &job);
    let settled = core.rollout_status(&job);
    let update = core.update_status(&job);
    let unavailable = core.budget_use(&job, &tasks);
    Box::new(move |seen, coverage| {
        let record = record(&seen.ledger, &job)?;
        // Only the placer knows the rollout status, because a merged response may lack tasks that run on
        // other nodes.
        let settled = settled.as_ref().filter(|_| !seen.stale);
        let details = documents::whole_job(
            &row.ok_or_else(|| status_unavailable(&job))?,
            record,
            &tasks,
            settled,
            update.as_ref(),
            coverage,
        );
        let unavailable = unavailable.filter(|_| !seen.stale);
        Ok(JobDetails { schedule, scaling, unavailable, mirrors, ..details })
    })
}

pub(crate) fn record<'a>(ledger: &'a Ledger, job: &JobKey) -> Result<&'a JobRecord, Refusal> {
    Ok(ledger.jobs.get(job).ok_or_else(|| Refusal::no_job(job))?)
}

pub(crate) fn list<T>(seen: &Seen, coverage: Coverage, items: Vec<T>) -> List<T> {
    documents::list(seen.now.wall_ms, coverage, items)
}

pub(crate) fn no_such_task(ledger: &Ledger, job: &JobKey, index: u32) -> Refusal {
    let Some(record) = ledger.jobs.get(job) else { return Refusal::no_job(job) };
    if let Err(refusal) = record.check_has_tasks(job) {
        return Refusal { code: ErrorCode::NotFound, ..refusal };
    }
    let why = match record.stopped {
        true => "the job is stopped",
        false if record.is_system() => "no eligible node has this index",
        false => &format!("it has {}", task_count(record.count())),
    };
    let hint = format!("`covey task ls {job}` lists its tasks");
    Refusal::not_found(format!("{job} has no task {index}: {why}"), &hint)
}

/// Describes how many tasks a job has and how they are numbered.
pub(crate) fn task_count(count: u32) -> String {
    format!("{}, numbered from 0", counted(count, "task"))
}

/// Returns the error for a job that is in the ledger but has not reached the core yet.
pub(crate) fn status_unavailable(job: &JobKey) -> Refusal {
    let message = format!("the job {job} is known, but there is no active placer to report its status");
    Refusal::new(
        ErrorCode::NoQuorum,
        message,
        Some("try again in a moment; covey node ls shows which node is the placer"),
    )
}

/// Returns the task key supplied by the forwarding node, or else derives it from the job in the ledger.
pub(crate) fn task_key(cx: &Context<'_>, job: &JobKey, index: u32) -> Result<TaskKey, Refusal> {
    cx.forwarded.task.map_or_else(|| Ok(TaskKey { uid: record(&cx.ledger(), job)?.uid, index }), Ok)
}
