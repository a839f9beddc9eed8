//! Waits until jobs or tasks are ready, stopped or gone. `covey wait` and the `--wait` of changes use it.

use std::time::Duration;

use api::{
    JobName, calls,
    documents::job::JobDetails,
    stacks::stop::{still_active, why_not_stopped},
};
use model::error::ErrorCode;
use serde_json::Value;
use tokio::time::Instant;

use super::wait;
use crate::{
    args::{
        jobs::wait_options::WaitOptions,
        values::{names::Target, times::DurationArg},
    },
    commands::waiting::{Step, Waiter},
    failure::Failure,
    output::current_user,
    session::Session,
};

pub(crate) use crate::args::jobs::wait::Goal;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until all `targets` have reached `goal`, within one common timeout. Does nothing without `--wait`.
///
/// Prints a line for each target, but nothing with `--json`. A caller prints its text before the call and its JSON
/// document after it, so that an error is the only document.
pub(crate) async fn wait_for(
    goal: Goal,
    targets: &[Target],
    options: WaitOptions,
    session: &Session,
) -> Result<(), Failure> {
    if !options.wait {
        return Ok(());
    }
    let began = Instant::now();
    let mut settled = Vec::new();
    for target in targets {
        let timeout = options.timeout.map(|timeout| time_left(timeout, began.elapsed()));
        match goal {
            Goal::Ready => settled.push(until_ready(&target.job, timeout, session).await?),
            Goal::Stopped | Goal::Gone => until_down(goal, target, timeout, session).await?,
        }
    }
    let timeout = options.timeout.map(|timeout| time_left(timeout, began.elapsed()));
    wait::announce(&settled, timeout, session).await
}

/// Subtracts whole seconds only, so that an error message names a round time.
pub(crate) fn time_left(timeout: DurationArg, elapsed: Duration) -> DurationArg {
    DurationArg(timeout.0.saturating_sub(Duration::from_secs(elapsed.as_secs())))
}

async fn until_ready(
    name: &JobName,
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<Value, Failure> {
    let details: JobDetails = session.read(calls::ShowJob { job: name.clone() }).await?;
    wait::settle(wait::Target::newest(&details, name.clone()), timeout, session).await
}

async fn until_down(
    goal: Goal,
    target: &Target,
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<(), Failure> {
    let state = if goal == Goal::Gone { "gone" } else { "stopped" };
    let hint = format!("`covey task ls {}` shows its tasks", target.job);
    let waiter = Waiter::new(format!("{target} is not {state} yet"), hint);
    let mut last = "the cell did not report its state".to_owned();
    let is_down = async || -> Result<Step, Failure> {
        let Some(obstacle) = find_obstacle(goal, target, session).await? else { return Ok(Step::Done) };
        waiter.show(format!("{target}: {obstacle}"));
        last = obstacle;
        Ok(Step::RetryAfter(POLL_INTERVAL))
    };
    let late = waiter.until(timeout, is_down).await?;
    if let Some(late) = late {
        return Err(waiter.unsettled(format!("{target} was not {state} {late}: {last}")));
    }
    session.out.print_unless_json(&format!("{target} is {state}"))
}

/// Returns why the target is not stopped or gone yet, or `None` if it is.
pub(super) async fn find_obstacle(
    goal: Goal,
    target: &Target,
    session: &Session,
) -> Result<Option<String>, Failure> {
    match session.read(calls::ShowJob { job: target.job.clone() }).await {
        Ok(_) if goal == Goal::Gone => Ok(Some("the job still exists".to_owned())),
        Ok(details) => Ok(why_not_stopped(&details, target.index)),
        Err(Failure::Refused(refusal)) if refusal.code == ErrorCode::NotFound => {
            // The containers of a removed job still get their grace period.
            let tasks = session.read(calls::ListTasks { job: None }).await?.items;
            let owner = target.job.owner.as_deref().unwrap_or(current_user());
            Ok(still_active(tasks.iter().filter(|task| task.job == target.job.name && task.owner == owner)))
        }
        Err(why) => Err(why),
    }
}
