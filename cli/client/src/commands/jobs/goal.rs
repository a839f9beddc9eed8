//! Waits until jobs or tasks are ready, stopped or gone. `covey wait` and the `--wait` of changes use it.

use std::time::Duration;

use api::{
    JobName, calls,
    documents::{job::JobDetails, task::Task},
};
use model::{error::ErrorCode, task::State};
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
    output::{counted, current_user},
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
async fn find_obstacle(goal: Goal, target: &Target, session: &Session) -> Result<Option<String>, Failure> {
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

/// Returns why a job or its task `index` is not stopped yet, or `None` if it is.
fn why_not_stopped(details: &JobDetails, index: Option<u32>) -> Option<String> {
    let tasks = || details.tasks.iter().filter(move |task| index.is_none_or(|index| task.index == index));
    let stays_down = |task: &Task| task.stopped || task.state.is(State::Succeeded);
    let has_ended = details.job.has_ended() || (tasks().next().is_some() && tasks().all(stays_down));
    if details.coverage.stale {
        return Some("no placer is available to report its state".to_owned());
    }
    still_active(tasks()).or_else(|| (!has_ended).then(|| "it has not been stopped".to_owned()))
}

/// Counts the tasks whose containers have not exited, if there are any.
fn still_active<'a>(tasks: impl Iterator<Item = &'a Task>) -> Option<String> {
    let is_down = |state: State| state.is_final() || state == State::Pending;
    let active = tasks.filter(|task| !task.state.known().copied().is_some_and(is_down)).count();
    (active > 0).then(|| format!("{} left", counted(active, "task")))
}

#[cfg(test)]
mod tests {
    use api::documents::job::JobState;

    use super::*;

    #[test]
    fn a_job_is_stopped_only_when_its_containers_have_exited() {
        let task = Task { state: State::Stopping.into(), ..Task::default() };
        let mut details = JobDetails { tasks: vec![task], ..JobDetails::default() };
        details.job.state = JobState::Stopped.into();
        assert_eq!(why_not_stopped(&details, None).as_deref(), Some("1 task left"));
        details.tasks.clear();
        assert_eq!(why_not_stopped(&details, None), None);
    }

    #[test]
    fn a_task_that_waits_for_a_node_is_not_stopped() {
        let task = Task { state: State::Pending.into(), ..Task::default() };
        let mut details = JobDetails { tasks: vec![task], ..JobDetails::default() };
        assert!(why_not_stopped(&details, Some(0)).is_some());
        details.tasks[0].stopped = true;
        assert_eq!(why_not_stopped(&details, Some(0)), None);
    }
}
