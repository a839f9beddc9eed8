//! Stops the jobs of a stack in reverse dependency order, so that a database outlives the shutdown of its clients.

use std::time::Duration;

use api::{
    calls,
    stacks::stop::{Dependent, STAGE_TIMEOUT, stages},
};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{
    goal::{Goal, POLL_INTERVAL, find_obstacle, time_left},
    targets::Resolved,
};
use crate::{
    args::{jobs::wait_options::WaitOptions, values::names::Target},
    commands::signals::Signals,
    failure::Failure,
    output::{current_user, printable},
    session::Session,
};

/// Jobs and tasks in stages. The containers of one stage exit before the next stage is stopped.
pub(super) struct StopOrder {
    stages: Vec<Vec<Target>>,
}

impl StopOrder {
    /// Orders the targets by the `after` and `depends_on` of their jobs. Only a command that names a stack takes the time
    /// for that.
    pub(super) async fn of(
        targets: &[Target],
        resolved: &Resolved,
        session: &Session,
    ) -> Result<StopOrder, Failure> {
        if resolved.stacks.is_empty() {
            return Ok(StopOrder { stages: vec![targets.to_vec()] });
        }
        let mut jobs = Vec::new();
        for target in targets {
            let details = session.read(calls::ShowJob { job: target.job.clone() }).await?;
            jobs.push(Dependent::new(target.clone(), target.job.key(current_user()), &details.document));
        }
        Ok(StopOrder { stages: stages(jobs) })
    }

    /// Stops all targets, passes each response to `report`, and deducts the time that this took from `waiting`.
    ///
    /// A signal or a timeout ends only the waiting between the stages, so that it leaves no stack half stopped.
    pub(super) async fn stop(
        self,
        waiting: &mut WaitOptions,
        session: &Session,
        mut report: impl FnMut(&Target, Result<Value, Failure>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let mut signals = (self.stages.len() > 1).then(Signals::new).transpose()?;
        let mut outcome: Result<(), Failure> = Ok(());
        let mut stopping = Vec::new();
        for stage in self.stages {
            if let Some(signals) = signals.as_mut().filter(|_| outcome.is_ok() && !stopping.is_empty()) {
                let left =
                    waiting.timeout.map_or(STAGE_TIMEOUT, |limit| limit.0.saturating_sub(began.elapsed()));
                tokio::select! {
                    biased;
                    // All signals have the same effect.
                    _ = signals.next() => outcome = Err(interrupted()),
                    () = let_exit(&stopping, left.min(STAGE_TIMEOUT), session) => {}
                }
            }
            stopping.clear();
            for target in stage {
                let call = calls::Stop { job: target.job.clone(), index: target.index, prune: false };
                let response = session.ask(call).await;
                if response.is_ok() {
                    stopping.push(target.clone());
                }
                match report(&target, response) {
                    // A closed terminal or pipe must not keep the remaining jobs running.
                    Err(why @ Failure::Output(_)) => outcome = Err(why),
                    other => other?,
                }
            }
        }
        if let Some(signals) = signals {
            signals.exit_on_next();
        }
        waiting.timeout = waiting.timeout.map(|limit| time_left(limit, began.elapsed()));
        outcome
    }
}

fn interrupted() -> Failure {
    Failure::Interrupted {
        goes_on: "the remaining jobs were stopped at once".to_owned(),
        hint: "`covey task ls` shows the tasks that are still stopping".to_owned(),
    }
}

/// Waits for at most `limit` until the containers of the targets have exited.
async fn let_exit(targets: &[Target], limit: Duration, session: &Session) {
    let began = Instant::now();
    for target in targets {
        let exited = async {
            while find_obstacle(Goal::Stopped, target, session).await?.is_some() {
                sleep(POLL_INTERVAL).await;
            }
            Ok::<(), Failure>(())
        };
        if !matches!(timeout(limit.saturating_sub(began.elapsed()), exited).await, Ok(Ok(()))) {
            let name = target.to_string();
            say!("note: {} may still be running; stopping the next jobs anyway", printable(&name));
            return;
        }
    }
}
