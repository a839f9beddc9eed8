//! The cell's diagnosis of a failing job, with the end of the log. `covey why` and `--wait` both print it.

use std::time::Duration;

use api::{
    JobName, calls,
    documents::{
        job::JobDetails,
        why::{Diagnosis, FailureKind},
    },
};
use tokio::time::{Instant, sleep, timeout};

use super::excerpt::{self, Runs};
use crate::{commands::waiting::Waiter, output, session::Session};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A diagnosis is expensive for the cell, so the interval grows while a job shows no persistent failure.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a persistent failure must last. A program may become ready just after its start period.
const CONFIRMATION_TIME: Duration = Duration::from_secs(15);
/// Many programs have another port open for a moment, so one poll is not enough for a warning.
const SIGHTINGS_BEFORE_WARNING: u32 = 2;

/// Returns the diagnoses of one version of a job, or none if the cell does not respond.
pub(crate) async fn of_version(job: &JobName, version: u64, session: &Session) -> Vec<Diagnosis> {
    let request = session.read(calls::ExplainJob { job: job.clone() });
    let Ok(Ok(why)) = timeout(REQUEST_TIMEOUT, request).await else { return Vec::new() };
    why.diagnoses.into_iter().filter(|diagnosis| diagnosis.version == version).collect()
}

/// A version of a job that a command waits for.
#[derive(Clone)]
pub(crate) struct AwaitedVersion {
    pub(crate) job: JobName,
    pub(crate) version: u64,
}

/// Returns one of the versions once the same task has had a persistent failure for `CONFIRMATION_TIME`.
///
/// A program that listens in the wrong place is reported much earlier, but only in a warning, because a slow starter may
/// still open the right port.
pub(crate) async fn until_certain(
    versions: &[AwaitedVersion],
    waiter: &Waiter,
    session: &Session,
) -> AwaitedVersion {
    let begun = Instant::now();
    let mut port_sightings = vec![0_u32; versions.len()];
    loop {
        sleep(MIN_POLL_INTERVAL.max(begun.elapsed() / 8)).await;
        for (awaited, sightings) in versions.iter().zip(&mut port_sightings) {
            let diagnoses = of_version(&awaited.job, awaited.version, session).await;
            if let Some(found) = diagnoses.iter().find(|it| it.kind.is(FailureKind::OtherPort)) {
                *sightings += 1;
                if *sightings == SIGHTINGS_BEFORE_WARNING {
                    let text = output::diagnosis(found, &awaited.job.to_string(), None);
                    waiter.note(&format!(
                        "warning: {text}covey keeps waiting, in case the program is still starting"
                    ));
                }
            }
            let suspects = persistent_failures(&diagnoses);
            if suspects.is_empty() {
                continue;
            }
            sleep(CONFIRMATION_TIME).await;
            let diagnoses = of_version(&awaited.job, awaited.version, session).await;
            if persistent_failures(&diagnoses).iter().any(|index| suspects.contains(index)) {
                return awaited.clone();
            }
        }
    }
}

/// Returns the indexes of the tasks that are unlikely to become ready.
fn persistent_failures(diagnoses: &[Diagnosis]) -> Vec<u32> {
    diagnoses.iter().filter(|it| it.persistent).flat_map(|it| &it.indexes).copied().collect()
}

/// Returns the text of the diagnoses, each with the last lines that its first task has logged.
pub(crate) async fn describe(
    job: &JobName,
    details: &JobDetails,
    diagnoses: &[Diagnosis],
    session: &Session,
) -> String {
    let mut text = String::new();
    for diagnosis in diagnoses {
        let Some(&index) = diagnosis.indexes.first() else { continue };
        let mut log = None;
        let without_log = [FailureKind::MissingProgram, FailureKind::FailedPull, FailureKind::MissingSecret];
        if !without_log.into_iter().any(|kind| diagnosis.kind.is(kind)) {
            let task = details.tasks.iter().find(|task| task.index == index);
            log = excerpt::last_lines(job, index, &Runs::of(details, task, diagnosis.version), session).await;
            if log.is_none() && !details.job.has_ended() {
                // If the task has just moved, the log belongs to its previous copy.
                log = excerpt::last_lines(job, index, &Runs::of(details, None, diagnosis.version), session)
                    .await;
            }
        }
        text.push_str(&output::diagnosis(diagnosis, &format!("{job}/{index}"), log.as_deref()));
    }
    text
}
