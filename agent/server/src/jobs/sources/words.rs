//! Finds the Compose service that a job came from, so that an explanation can use the words of the user's file.

use api::calls;
use ledger::stacks::{Edit, Release};
use model::ids::JobKey;

use super::{
    check_access, decode,
    release::{convert, full_name, volume_facts},
};
use crate::request::{context::Context, gather};

/// Converts the source of a job's `version`, or else of the current release, and returns the job's service.
///
/// Returns `None` if there is no source, if the caller may not read it, or if it does not describe the job's tasks.
pub(crate) async fn service_of(cx: &Context<'_>, job: &JobKey, version: Option<u64>) -> Option<compose::Job> {
    let ledger = cx.ledger();
    let key = ledger.stack_of(job)?;
    check_access(&ledger, &cx.stamp.principal, &key).ok()?;
    let stack = ledger.stacks.get(&key)?;
    let has_version =
        |release: &&Release| release.jobs.get(&job.name).is_some_and(|it| Some(it.version.number) == version);
    let release = stack.releases.iter().rfind(has_version).or(stack.current())?;
    let recorded = decode(stack.source(release)?).ok()?;
    // After `covey set`, the faulty value may not be in the files.
    let changes_task = |edit: &Edit| edit.job == job.name && edit.path.first().is_some_and(|it| it == "task");
    if release.edits.iter().chain(&recorded.overrides).any(changes_task) {
        return None;
    }
    let call = calls::ListVariables { stack: full_name(&key), release: Some(release.number), show_env: true };
    let variables = gather::read(cx, call).await.ok()?.decode().ok()?.into_values();
    // The source lacks a folder that has filled its volume already.
    let facts = volume_facts(cx, &ledger, &key).await.ok()?;
    let converted = convert(&recorded, &variables, &facts).await.ok()?;
    converted.jobs.into_iter().find(|it| it.name == job.name)
}
