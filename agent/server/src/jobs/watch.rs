//! `run --wait`: sends a job's document when it has changed, until the job has settled or cannot settle.
//! Continues with the next placer if the placer changes.

use std::time::Duration;

use agent_control::{errors::invalid, survey::Surveyor};
use agent_core::place::RolloutStatus;
use agent_member::settings::CHANGE_TIMEOUT;
use api::{
    JobName, Reply, calls,
    documents::job::{JobDetails, JobSettled},
};
use model::ids::JobKey;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};

use crate::request::{
    connection::Answered,
    context::Context,
    encoded::Encoded,
    forward::{ForwardError, ForwardedResponse, Tried, forward_to, redirect, wait_for_new_placer},
    gather::serve_as_placer,
    read::Read,
    sink::Sink,
};

/// The pause after sending a document, per task in it. Sending a document for every change would be quadratic
/// in the job's size.
const PAUSE_PER_TASK: Duration = Duration::from_millis(10);
/// The minimum pause, which also applies before the first document. Nobody reads progress faster, and a job
/// that settles within this time needs only one document.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The current source of the documents.
enum Source {
    Here(Watching),
    There(ForwardedResponse),
}

/// Documents from this node, while it is the placer.
pub(crate) struct Watching {
    job: JobKey,
    changed: watch::Receiver<u64>,
    read: Read,
    last: Option<Encoded<JobDetails>>,
    pause_end: Instant,
}

impl Watching {
    pub(crate) fn new(cx: &Context<'_>, job: &JobKey) -> Watching {
        let name = JobName { owner: Some(job.owner.clone()), name: job.name.clone() };
        let read = Read::new(cx, calls::ShowJob { job: name });
        let mut changed = cx.placer.changed();
        changed.mark_changed();
        Watching { job: job.clone(), changed, read, last: None, pause_end: Instant::now() + MIN_PAUSE }
    }

    /// Returns the next document that differs from the last one.
    pub(crate) async fn next(&mut self, surveyor: &Surveyor) -> Result<Encoded<JobDetails>, ForwardError> {
        loop {
            let ending = |_| ForwardError::Refused(invalid("the agent is shutting down"));
            self.changed.changed().await.map_err(ending)?;
            if Instant::now() < self.pause_end {
                // A timeout only means that the pause is over.
                let _ = timeout_at(self.pause_end, self.while_in_progress(surveyor)).await;
            }
            let document = serve_as_placer(surveyor, &self.read).await?.cast();
            let tasks = document.decode_as::<JobSettled>()?.tasks.len() as u32;
            self.pause_end =
                Instant::now() + PAUSE_PER_TASK.saturating_mul(tasks).clamp(MIN_PAUSE, MAX_PAUSE);
            if self.last.as_ref() != Some(&document) {
                self.last = Some(document.clone());
                return Ok(document);
            }
        }
    }

    /// Waits until the rollout is decided and no task is starting, or until this node is no longer the
    /// placer. This lets the final document skip the pause.
    async fn while_in_progress(&mut self, surveyor: &Surveyor) {
        loop {
            let job = self.job.clone();
            let goes_on = surveyor.placer.read(move |core| {
                core.is_starting(&job)
                    || matches!(core.rollout_status(&job), Some(RolloutStatus::InProgress(_)))
            });
            if goes_on.await != Some(true) || self.changed.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Whether the job's rollout is decided, so that the wait ends.
pub(crate) fn settled(document: &Encoded<JobDetails>) -> bool {
    document.decode_as::<JobSettled>().is_ok_and(|job| job.settled.is_decided())
}

pub(crate) async fn watch(cx: &Context<'_>, job: &JobKey, out: &mut Sink<'_, JobDetails>) -> Answered {
    let cell = cx.cell;
    let mut tried = Tried::default();
    let mut last = None;
    let mut named = None;
    // The time since which no placer has responded. It limits how long the watch waits without a placer.
    let mut without: Option<Instant> = None;
    loop {
        let known = cell.placer();
        let node = named.take().or(known);
        let give_up = *without.get_or_insert_with(Instant::now) + CHANGE_TIMEOUT;
        let mut source = None;
        let failed = loop {
            // A step is not cancel-safe, so a cancelled step is never resumed: its source is dropped too.
            let step = async {
                let source = match (&mut source, node) {
                    (Some(source), _) => source,
                    (none, Some(node)) if node == cell.me() => {
                        none.insert(Source::Here(Watching::new(cx, job)))
                    }
                    (none, Some(node)) => {
                        none.insert(Source::There(forward_to(cell, node, &cx.forwarded).await?))
                    }
                    (None, None) => std::future::pending().await,
                };
                match source {
                    Source::Here(watching) => watching.next(cx.surveyor).await.map(Some),
                    Source::There(passing) => passing.next().await.map(|reply| match reply {
                        Some(Reply::Item(document)) => Some(Encoded::received(document)),
                        _ => None,
                    }),
                }
            };
            let document = tokio::select! {
                document = step => match document {
                    Ok(Some(document)) => document,
                    Ok(None) if last.as_ref().is_some_and(settled) => return Ok(()),
                    Ok(None) => break ForwardError::Broken("its response ended prematurely".into()),
                    Err(ForwardError::Refused(refusal)) => return Err(refusal.into()),
                    Err(failed) => break failed,
                },
                () = wait_for_new_placer(cell, known, node) => break ForwardError::Broken("another node is now the placer".into()),
                () = sleep_until(give_up), if node.is_none() => return Err(tried.no_quorum(cx.cell).into()),
            };
            without = None;
            if last.as_ref() != Some(&document) {
                out.relay(document.clone()).await?;
                last = Some(document);
            }
            if last.as_ref().is_some_and(settled) {
                return Ok(());
            }
        };
        if let Some(node) = node {
            tried.note(cell.name(node), &failed);
        }
        named = redirect(cell, known, node, failed).await;
        if without.is_some_and(|since| since.elapsed() >= CHANGE_TIMEOUT) {
            return Err(tried.no_quorum(cx.cell).into());
        }
    }
}
