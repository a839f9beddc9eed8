//! Jobs and tasks.

use std::collections::BTreeSet;

use api::{
    calls,
    documents::{
        List,
        advice::Advice,
        change::Changed,
        endpoint::{Endpoint, Service},
        job::JobSummary,
        task::Task,
        volumes::{VolumesRemoved, VolumesRenamed},
    },
    selector::Selector,
};
use ledger::UpdateVerb;
use model::error::Refusal;

use crate::{
    answer::{Log, LogPart},
    error::invalid,
    input::JobText,
    route::{Assembled, Context, Document, OneJob, Plan, Route, route},
};

async fn select_jobs(context: &Context, selector: &str) -> Result<List<JobSummary>, Refusal> {
    let selector =
        selector.parse::<Selector>().map_err(|error| invalid(format_args!("`selector`: {error}")))?;
    let mut jobs = context.ask(calls::ListJobs {}).await?;
    jobs.items.retain(|job| selector.matches(job));
    Ok(jobs)
}

async fn select_tasks(
    context: &Context,
    call: calls::ListTasks,
    selector: &str,
) -> Result<List<Task>, Refusal> {
    let mut tasks = context.ask(call).await?;
    let jobs = select_jobs(context, selector).await?;
    let names: BTreeSet<_> = jobs.items.iter().map(|job| (&job.owner, &job.name)).collect();
    tasks.items.retain(|task| names.contains(&(&task.owner, &task.job)));
    Ok(tasks)
}

pub(super) fn reads() -> Vec<Route> {
    vec![
        route!(GET "/v1/jobs", "Lists jobs", (
            /// Returns only jobs with matching labels, such as `team=shop,tier!=db`.
            selector: Option<String>,
        ) -> List<JobSummary>, |c| {
            let Some(selector) = selector else { return Ok(Plan::call(calls::ListJobs {})) };
            Document(select_jobs(c, &selector).await?)
        }),
        Route::get::<calls::ShowJob>("/v1/jobs/{owner}/{name}").hides_env(),
        Route::get::<calls::ListVersions>("/v1/jobs/{owner}/{name}/versions").hides_env(),
        Route::get::<calls::Watch>("/v1/jobs/{owner}/{name}/watch").hides_env().streams(),
        Route::get::<calls::ExplainJob>("/v1/jobs/{owner}/{name}/why"),
        Route::get::<calls::ListDomains>("/v1/domains"),
        route!(GET "/v1/tasks", "Lists tasks", (
            job: Option<JobText>,
            /// Returns only tasks of jobs with matching labels.
            selector: Option<String>,
        ) -> List<Task>, |c| {
            let call = calls::ListTasks { job: job.map(Into::into) };
            let Some(selector) = selector else { return Ok(Plan::call(call)) };
            Document(select_tasks(c, call, &selector).await?)
        }),
        Route::get::<calls::ShowTask>("/v1/jobs/{owner}/{name}/tasks/{index}"),
        Route::get::<calls::ExplainTask>("/v1/jobs/{owner}/{name}/tasks/{index}/why"),
        route!(GET "/v1/jobs/{owner}/{name}/tasks/{index}/logs", "Reads the output of a task", (
            /// Returns only this many lines from the end.
            tail: Option<u64>,
            /// Reads the output of the previous run.
            previous: bool = false,
            since_ms: Option<u64>,
        ) -> Log, |c| {
            let job = c.job()?;
            let index = c.path("index")?;
            let call = calls::Logs { job, index, follow: c.follow, previous, tail, from: None, since_ms };
            Assembled(Plan::call(call))
        }).follows::<LogPart>(),
        route!(GET "/v1/endpoints", "Lists the endpoints of ready tasks", (job: Option<JobText>) -> List<Endpoint>,
            |c| calls::ListEndpoints { job: job.map(Into::into), follow: c.follow }).follows::<Service>(),
        route!(GET "/v1/advice", "Recommends limits", (
            job: Option<JobText>,
            /// The accepted fraction of throttled time, and probability of a kill within a day, from 0 to 1.
            risk: f64 = 0.01,
            /// The minimum length of usage history for a recommendation.
            enough_ms: u64 = 3_600_000,
        ) -> Advice, |_| calls::Advise { job: job.map(Into::into), risk, enough_ms }),
        Route::get::<calls::ListVolumes>("/v1/volumes"),
    ]
}

pub(super) fn changes() -> Vec<Route> {
    vec![
        route!(POST "/v1/jobs/{owner}/{name}/stop", "Stops a job", () -> Changed,
            |c| calls::Stop { job: c.job()?, index: None, prune: false })
        .with_whatif(),
        route!(POST "/v1/jobs/{owner}/{name}/restart", "Restarts the tasks of a job", () -> Changed,
            |c| calls::Restart { job: c.job()?, index: None })
        .with_whatif(),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/stop", "Stops a task", () -> Changed,
            |c| calls::Stop { job: c.job()?, index: Some(c.path("index")?), prune: false })
        .with_whatif(),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/restart", "Restarts a task", () -> Changed,
            |c| calls::Restart { job: c.job()?, index: Some(c.path("index")?) })
        .with_whatif(),
        route!(POST "/v1/jobs/{owner}/{name}/start", "Starts a stopped job", () -> Changed, |c| {
            let job = c.job()?;
            OneJob(calls::StartAll { names: vec![job.name], owner: job.owner })
        })
        .for_page(),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/start", "Starts a stopped task", () -> Changed,
            |c| calls::Start { job: c.job()?, index: c.path("index")? })
        .for_page(),
        route!(POST "/v1/jobs/start", "Starts several stopped jobs in the order of their dependencies", (
            names: Vec<String>,
            /// Defaults to the caller.
            owner: Option<String>,
        ) -> api::documents::change::StartedAll, |_| calls::StartAll { names, owner })
        .for_page(),
        Route::post::<calls::StopHere>("/v1/jobs/{owner}/{name}/stop-here"),
        Route::post::<calls::Trigger>("/v1/jobs/{owner}/{name}/trigger").with_whatif(),
        route!(POST "/v1/jobs/{owner}/{name}/pause", "Pauses an update or a schedule", () -> Changed,
            |c| calls::ControlUpdate { job: c.job()?, verb: UpdateVerb::Pause })
        .with_whatif(),
        route!(POST "/v1/jobs/{owner}/{name}/resume", "Resumes an update or a schedule", () -> Changed,
            |c| calls::ControlUpdate { job: c.job()?, verb: UpdateVerb::Resume })
        .with_whatif(),
        route!(POST "/v1/jobs/{owner}/{name}/promote", "Approves the current stage of an update", () -> Changed,
            |c| calls::ControlUpdate { job: c.job()?, verb: UpdateVerb::Promote })
        .with_whatif(),
        route!(POST "/v1/jobs/{owner}/{name}/abort", "Aborts the current update and rolls it back", () -> Changed,
            |c| calls::ControlUpdate { job: c.job()?, verb: UpdateVerb::Abort })
        .with_whatif(),
        route!(POST "/v1/jobs/{owner}/{name}/rollback", "Rolls back to an earlier version", (
            /// The version number. Defaults to the previous version.
            to: Option<u64>,
        ) -> Changed, |c| calls::ControlUpdate { job: c.job()?, verb: UpdateVerb::Rollback { to } })
        .with_whatif(),
        Route::delete::<calls::DeleteJob>("/v1/jobs/{owner}/{name}").for_page(),
        route!(DELETE "/v1/jobs/{owner}/{name}/tasks/{index}/volumes", "Deletes the volumes of a task", (
            /// Deletes only the volume with this name.
            volume: Option<String>,
            /// Deletes only the volumes on the given node.
            on: Option<String>,
        ) -> VolumesRemoved, |c| calls::RemoveVolumes { job: c.job()?, index: c.path("index")?, name: volume, on, dry_run: c.dry_run })
        .dry_run::<VolumesRemoved>()
        .for_page(),
        Route::post::<calls::StartEmpty>("/v1/jobs/{owner}/{name}/tasks/{index}/volumes/start-empty"),
        route!(POST "/v1/jobs/{owner}/{name}/tasks/{index}/volumes/rename", "Reassigns the volumes of a task to another task", (
            /// The name of the other task's job, which has the same owner.
            to_job: String,
            /// The other task's index.
            to_index: u32 = 0,
        ) -> VolumesRenamed, |c| calls::RenameVolumes { job: c.job()?, index: c.path("index")?, to_job, to_index }),
    ]
}
