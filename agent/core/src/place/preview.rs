//! What the submission of a job would change: `covey diff`.

use std::{collections::BTreeMap, sync::Arc};

use api::documents::diff::JobDiff;
use ledger::{Answer, Command, Entry, Ledger, Submission, Submissions};
use model::{
    error::Refusal,
    ids::JobKey,
    image::Pinned,
    job::{document::effective_difference, update::Stage},
};
use placement::{
    forecast::Forecast,
    intent::{DesiredJob, Intent},
    plan::preview,
    view::View,
};
use serde_json::Value;

use super::PlacerCore;

impl PlacerCore {
    /// Copies the state for computations outside of the placer's loop. Returns `None` if this node is not the
    /// placer.
    pub fn forecast(&self) -> Option<Forecast> {
        let active = self.active.as_ref()?;
        Some(Forecast::new((*active.ledger).clone(), &active.intent, active.view.clone()))
    }
}

/// Previews the effects of submitting the jobs together. The previews are computed lazily, in the order of
/// `jobs`.
///
/// # Errors
/// Fails if the ledger would reject the submission.
pub fn preview_jobs(
    cell: &Forecast,
    jobs: Vec<Submission>,
) -> Result<impl Iterator<Item = Result<JobDiff, Refusal>>, Refusal> {
    let names: Vec<JobKey> = jobs.iter().map(|new| new.job.clone()).collect();
    let mut ledger = cell.ledger.clone();
    // A release that was rolled back can still be compared.
    let again = names.iter().any(|job| ledger.stack_of(job).is_some());
    let command = Command::Submit(Submissions { jobs, again, ..Submissions::default() });
    let entry = Entry::new(None, cell.view.wall_ms, command);
    if let Answer::Refused(refusal) =
        ledger.apply_parsed(ledger.applied + 1, &entry, &|json| cell.parsed_job(json))
    {
        return Err(refusal.into());
    }
    Ok(names.into_iter().map(move |job| preview_job(cell, &ledger, &job)))
}

/// Previews one job. `ledger` is the state after the submission.
fn preview_job(cell: &Forecast, ledger: &Ledger, job: &JobKey) -> Result<JobDiff, Refusal> {
    let record = ledger.jobs.get(job).ok_or_else(|| Refusal::no_job(job))?;
    let before = cell.ledger.jobs.get(job).filter(|before| before.uid == record.uid);
    let stages = match (&record.update, record.job()) {
        (Some(update), Ok(job)) if update.state.is_open() => {
            let named = job.update.stages.iter().zip(job.update.stage_names());
            named.map(|(stage, name)| show_stage(stage, name, &cell.view)).collect()
        }
        _ => Vec::new(),
    };
    // Compare against the state of all tasks once the update has completed.
    let mut after = (**record).clone();
    after.update = None;
    let mut jobs = cell.intent.jobs.clone();
    jobs.insert(job.clone(), Arc::new(DesiredJob::read(job, &Arc::new(after))));
    // The job may start after one that the same submission creates or starts again.
    for name in &record.job().unwrap_or_default().after {
        let awaited = job.sibling(name);
        if let Some(submitted) = ledger.jobs.get(&awaited)
            && cell.ledger.jobs.get(&awaited).is_none_or(|before| before.stopped)
        {
            jobs.insert(awaited.clone(), Arc::new(DesiredJob::read(&awaited, submitted)));
        }
    }
    let mut next = Intent::from_jobs(cell.intent.cell, ledger.applied, jobs);
    next.freeze.clone_from(&ledger.freeze);
    next.mirrors = cell.intent.mirrors.clone();
    Ok(JobDiff {
        job: job.name.clone(),
        owner: job.owner.clone(),
        from: before.map(|before| before.version.number),
        to: Some(record.version.number),
        changed: before.map_or(String::new(), |before| {
            describe_changes(&before.document, &before.images, &record.document, &record.images)
        }),
        stages,
        tasks: preview(&next, &cell.view, job),
    })
}

/// Lists the keys that change, and the image names that resolve to another digest.
pub fn describe_changes(
    before: &Value,
    images_before: &BTreeMap<String, String>,
    after: &Value,
    images_after: &BTreeMap<String, String>,
) -> String {
    let mut changes = vec![effective_difference(before, after)];
    for (name, new) in images_after {
        let Some(old) = images_before.get(name) else { continue };
        let old = Pinned(old);
        let new = Pinned(new);
        if !old.is_same(new) {
            changes.push(format!("image {name} {} → {}", old.short_digest(), new.short_digest()));
        }
    }
    changes.retain(|change| !change.is_empty());
    changes.join(", ")
}

/// Formats a stage, with a warning if no node has its label. Such a stage passes immediately, which is
/// usually a mistake.
fn show_stage(stage: &Stage, name: String, view: &View) -> String {
    match stage {
        Stage::Label { label, value, .. }
            if !view.nodes.values().any(|node| node.label(label) == Some(value.as_str())) =>
        {
            format!("{name} (no node has this label)")
        }
        _ => name,
    }
}
