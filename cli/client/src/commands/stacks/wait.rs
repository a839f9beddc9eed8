//! Follows a release to its end. The cell drives the release, so an interrupted wait changes nothing.

use std::{future::pending, time::Duration};

use api::{
    JobName, calls,
    documents::stack::{ReleaseItem, StackDetails},
};
use ledger::stacks::ReleaseState;
use model::error::ErrorCode;

use crate::{
    args::values::times::DurationArg,
    commands::{
        jobs::{
            goal::time_left,
            wait::{
                self,
                diagnosis::{self, AwaitedVersion},
            },
        },
        waiting::{Step, Waiter},
    },
    failure::Failure,
    output::{self, printable},
    session::Session,
};

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to keep trying while no node responds.
pub(crate) const OUTAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until a release is done, or until it has failed and its rollback is complete.
///
/// Fails unless the release is done and its services accept connections, after `timeout`, or on Ctrl-C.
pub(crate) async fn until_ended(
    stack: &JobName,
    number: u64,
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<(), Failure> {
    let hint = format!("`covey stack show {stack}` shows its status");
    let waiter = Waiter::new(format!("release {number} of {stack} continues"), hint)
        .tolerating_outages(OUTAGE_TIMEOUT);
    let mut following = Following { stack, number, last: None };
    let mut hopeless = None;
    let goal = async || -> Result<Step, Failure> { following.check(&waiter, session).await };
    let ended = tokio::select! {
        ended = waiter.until(timeout, goal) => ended,
        awaited = until_hopeless(stack, number, &waiter, session) => {
            hopeless = Some(awaited);
            Ok(None)
        }
    };
    waiter.clear();
    let late = ended?;
    let Some(StackDetails { release, waiting, jobs, .. }) = following.last else {
        let message = format!("the cell did not report the state of release {number} of {stack}");
        return Err(waiter.unsettled(message));
    };
    if release.state.is(ReleaseState::Done) {
        // The cell lets a new service without health checks settle while its ports are closed.
        for job in &jobs {
            if release.changed.contains(&job.name) {
                let name = JobName { owner: stack.owner.clone(), name: job.name.clone() };
                let timeout = timeout.map(|timeout| time_left(timeout, waiter.elapsed()));
                wait::until_listening(name, timeout, session).await?;
            }
        }
        return session.out.print_unless_json(&format!("release {} of {stack} is done", release.release));
    }

    let outcome = output::stacks::outcome(&release);
    let failure = release.failure.as_ref();
    let culprit = match failure {
        Some(failure) => version_of(stack, &release, &failure.job),
        None if hopeless.is_some() => hopeless,
        None => stuck_job(stack, &release, waiting.keys(), session).await,
    };
    let Some(culprit) = culprit else {
        let late = late.map(|late| format!("the release did not end {late}\n")).unwrap_or_default();
        return Err(waiter.unsettled(late + outcome.trim_end()));
    };
    let index = failure.and_then(|failure| failure.index).unwrap_or(0);
    let mut failure = wait::explain(culprit, index, late, session).await;
    if let Failure::Unsettled { message, .. } = &mut failure {
        *message = format!("{}\n\n{outcome}", message.trim_end());
    }
    Err(failure)
}

/// The goal that a release has ended.
struct Following<'a> {
    stack: &'a JobName,
    /// The awaited release, or a later one that has taken over its changes.
    number: u64,
    last: Option<StackDetails>,
}

impl Following<'_> {
    async fn check(&mut self, waiter: &Waiter, session: &Session) -> Result<Step, Failure> {
        let retry = waiter.back_off(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        let call = calls::ShowStack { stack: self.stack.clone(), release: Some(self.number) };
        let details = match session.read(call).await {
            Ok(details) => details.document,
            Err(Failure::Refused(refusal)) if refusal.code == ErrorCode::NoQuorum => return Ok(retry),
            Err(why) => return Err(why),
        };
        let is_replaced = |earlier: &StackDetails| !has_changes_of(&details.release, &earlier.release);
        if self.last.as_ref().is_some_and(|last| last.release.release < self.number && is_replaced(last)) {
            return Ok(Step::Done);
        }
        let details = self.last.insert(details);
        match details.release.state.known() {
            Some(ReleaseState::Running) => waiter.show(progress(details)),
            Some(ReleaseState::Superseded) => self.number += 1,
            _ => return Ok(Step::Done),
        }
        Ok(retry)
    }
}

/// Whether a later release has the versions that an earlier release was waiting for.
fn has_changes_of(later: &ReleaseItem, earlier: &ReleaseItem) -> bool {
    earlier.changed.iter().all(|job| later.versions.get(job) == earlier.versions.get(job))
}

fn progress(details: &StackDetails) -> String {
    let StackDetails { name, release, waiting, .. } = details;
    let mut line = format!("release {} of {name}", release.release);
    if let Some(failure) = &release.failure {
        line += &format!(" is being rolled back because of {}", failure.job);
    }
    line.extend(waiting.iter().map(|(job, why)| format!(" | {job}: {why}")));
    printable(&line).into_owned()
}

fn version_of(stack: &JobName, release: &ReleaseItem, job: &str) -> Option<AwaitedVersion> {
    let version = *release.versions.get(job)?;
    Some(AwaitedVersion { job: JobName { owner: stack.owner.clone(), name: job.to_owned() }, version })
}

/// Chooses the job that best explains a timeout. Jobs without a diagnosis may only be waiting for one that has a diagnosis.
async fn stuck_job<'a>(
    stack: &JobName,
    release: &ReleaseItem,
    waiting: impl Iterator<Item = &'a String>,
    session: &Session,
) -> Option<AwaitedVersion> {
    let candidates: Vec<AwaitedVersion> = waiting.filter_map(|job| version_of(stack, release, job)).collect();
    for candidate in &candidates {
        if !diagnosis::of_version(&candidate.job, candidate.version, session).await.is_empty() {
            return Some(candidate.clone());
        }
    }
    candidates.into_iter().next()
}

/// Completes when a job of the release has a persistent failure, because its deadline may be minutes away. If a rollback has
/// begun by then, its end is worth waiting for.
async fn until_hopeless(stack: &JobName, number: u64, waiter: &Waiter, session: &Session) -> AwaitedVersion {
    let read_release = async || {
        let call = calls::ShowStack { stack: stack.clone(), release: Some(number) };
        session.try_read(call).await.map(|details| details.document.release).unwrap_or_default()
    };
    let release = read_release().await;
    let awaited: Vec<AwaitedVersion> =
        release.changed.iter().filter_map(|job| version_of(stack, &release, job)).collect();
    let hopeless = diagnosis::until_certain(&awaited, waiter, session).await;
    if read_release().await.failure.is_none() { hopeless } else { pending().await }
}
