//! `covey report advise`: prints recommended limits, and sets them with `--apply`.

use std::time::Duration;

use api::{
    JobName, calls,
    documents::{
        advice::{Advice, JobAdvice},
        job::JobDetails,
        task::Task,
    },
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{
    args::observe::usage::Advise, commands::effect::until_services_ready, document, failure::Failure, output,
    session::Session,
};

/// How long to wait for running tasks to get the new limits. Slower tasks still get them, but are left out of
/// the report.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn advise(args: Advise, session: &Session) -> Result<(), Failure> {
    let call = calls::Advise { job: args.job, risk: args.risk, enough_ms: args.history.millis() };
    let mut document = session.ask(call).await?;
    if !args.apply {
        return session.out.print(&document, output::advice);
    }
    let advice: Advice = document::read(&document)?;
    let mut wrong = 0;
    let items = document::items_mut(&mut document).into_iter().flatten().zip(&advice.list.items);
    for (item, advice) in items.filter(|(_, advice)| advice.has_changes()) {
        item["applied"] = match apply(advice, session).await {
            Ok(done) => done,
            // The user may not be allowed to change this job. The other jobs are changed anyway.
            Err(why) => {
                wrong += 1;
                json!({"error": why.document()["error"]})
            }
        };
        if !session.out.is_json() {
            session.out.print_text(&output::applied(&document::parse(item)?))?;
        }
    }
    if args.waiting.wait && wrong == 0 {
        let changed = advice.list.items.iter().filter(|item| item.has_changes());
        let jobs = changed.map(|item| JobName { owner: Some(item.owner.clone()), name: item.job.clone() });
        until_services_ready(jobs.collect(), args.waiting, session).await?;
    }
    if session.out.is_json() {
        session.out.print_json(&document)?;
    } else if !advice.list.items.iter().any(JobAdvice::has_changes) {
        session.out.print_text(&(output::advice(&advice) + &output::nothing_to_apply(&advice)))?;
    }
    if wrong > 0 { Err(Failure::jobs_not_changed(wrong)) } else { Ok(()) }
}

/// Submits the job's current document with the new limits. Fails if the job was changed since the advice was computed, or is
/// changed at the same time.
async fn apply(item: &JobAdvice, session: &Session) -> Result<Value, Failure> {
    let owner = &item.owner;
    let job = JobName { owner: Some(owner.clone()), name: item.job.clone() };
    let there: JobDetails = session.read(calls::ShowJob { job: job.clone() }).await?;
    let mut document = there.document;
    if there.job.version != item.version || !document["task"].is_object() {
        return Err(Failure::Unsettled {
            message: format!("{owner}/{} was changed in the meantime", job.name),
            hint: "run `covey report advise` again".into(),
        });
    }
    let before = pids(&there.tasks);
    for (key, limit) in [("cpu", &item.cpu), ("memory", &item.memory)] {
        if let Some(amount) = &limit.set {
            document["task"][key] = json!(amount);
        }
    }
    let one = calls::RunAll::one(document.into(), Some(owner.clone()), there.read);
    let call = calls::RunAll { keep_images: true, keep_origin: true, ..one };
    let submitted = session.read(call).await?.into_only_job();
    let version = submitted.version;
    let mut done = json!(submitted);
    let (tasks, same) = wait_for_tasks(&job, version, &before, session).await?;
    done["tasks"] = json!(tasks);
    done["same_pid"] = json!(same);
    Ok(done)
}

/// Index and pid of each running task.
fn pids<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> Vec<(u32, u32)> {
    tasks.into_iter().filter_map(|task| Some((task.index, task.pid?))).collect()
}

/// Waits until the tasks run the new version. Returns how many do, and how many of these kept their process.
async fn wait_for_tasks(
    job: &JobName,
    version: u64,
    before: &[(u32, u32)],
    session: &Session,
) -> Result<(usize, usize), Failure> {
    let began = Instant::now();
    loop {
        let there: JobDetails = session.read(calls::ShowJob { job: job.clone() }).await?;
        let now = pids(there.tasks.iter().filter(|task| task.version == version));
        if now.len() >= before.len() || began.elapsed() > APPLY_TIMEOUT {
            let same = now.iter().filter(|task| before.contains(task)).count();
            return Ok((now.len(), same));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes the verb's action for error messages.
pub(crate) fn describe(args: &Advise) -> String {
    match &args.job {
        Some(job) => format!("recommend limits for {job}"),
        None => "recommend limits for jobs".into(),
    }
}
