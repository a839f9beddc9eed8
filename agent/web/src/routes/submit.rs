//! The routes that submit or change the document of a job. Like the command line, they first read the job, and change it by
//! compare-and-set.

use placement::{
    error::ErrorCode,
    job::{Job, document::merge},
    ledger::Refusal,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Number, Value, json};
use wire::{
    Call, ChangeCall, JobName, ReadCall, ReadVersion, RunJob,
    documents::{
        change::{Changed, Submitted, SubmittedAll},
        diff::Diff,
        job::{JobDetails, JobState},
    },
};

use crate::{
    input::JobFile,
    route::{Context, Plan, Route, route},
};

/// As in a job file: `0.5`, `"64MiB"`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Amount {
    Number(Number),
    Text(String),
}

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(POST "/v1/jobs", "Creates or updates a job", (
            document: JobFile,
            owner: Option<String>,
            /// Fails if the job exists.
            create: bool = false,
            read: Option<ReadVersion>,
            /// Also a version that was taken back before.
            again: bool = false,
            /// Also if another job needs what this one does not provide any more.
            force: bool = false,
        ) -> Submitted, |c| {
            let document = document.into();
            let keep_images = false;
            if c.dry_run {
                return Ok(ReadCall::Diff { documents: vec![document], owner, keep_images }.into());
            }
            let read = if create || read.is_some() { read } else { version(c, &owner, &document).await? };
            ChangeCall::Run { document, owner, create, read, keep_images, keep_origin: false, again, force }
        })
        .dry_run::<Diff>(),
        route!(POST "/v1/jobs/apply", "Creates or updates several jobs, or none of them", (
            documents: Vec<JobFile>, owner: Option<String>, again: bool = false, force: bool = false,
        ) -> SubmittedAll, |c| {
            let documents = documents.into_iter().map(Value::from).collect();
            let mut jobs = Vec::new();
            if c.dry_run {
                return Ok(ReadCall::Diff { documents, owner, keep_images: false }.into());
            }
            for document in documents {
                jobs.push(RunJob { read: version(c, &owner, &document).await?, document, origin: None });
            }
            ChangeCall::RunAll { jobs, owner, again, force }
        })
        .dry_run::<Diff>(),
        route!(POST "/v1/jobs/{owner}/{name}/set", "Changes single values of a job", (
            /// A JSON merge patch (RFC 7386) of the job's document.
            patch: Map<String, Value>,
            read: Option<ReadVersion>, again: bool = false, force: bool = false,
        ) -> Submitted, |c| set(c, patch.into(), read, (again, force)).await?)
        .dry_run::<Diff>(),
        route!(POST "/v1/jobs/{owner}/{name}/limits", "Changes the limits of a job's tasks", (
            cpu: Option<Amount>, memory: Option<Amount>, read: Option<ReadVersion>,
        ) -> Submitted, |c| {
            let mut task = json!({});
            merge(&mut task, json!({"cpu": cpu, "memory": memory}));
            set(c, json!({"task": task}), read, (false, false)).await?
        })
        .dry_run::<Diff>()
        .for_page(),
        route!(POST "/v1/jobs/{owner}/{name}/scale", "Changes the number of a job's tasks",
            (count: u32, read: Option<ReadVersion>) -> Changed, |c| match c.dry_run {
            true => set(c, json!({"count": count}), read, (false, false)).await?,
            false => ChangeCall::Scale { job: c.job()?, count, read }.into(),
        })
        .dry_run::<Diff>()
        .for_page(),
    ]
}

async fn details(context: &Context, job: JobName) -> Result<JobDetails, Refusal> {
    serde_json::from_value(context.ask(Call::Read(ReadCall::Job { job })).await?).map_err(|why| {
        Refusal::new(ErrorCode::Internal, format!("cannot read the agent's answer: {why}"), None)
    })
}

/// The present version of the job that `document` describes. None: it does not exist, or is stopped.
async fn version(
    context: &Context,
    owner: &Option<String>,
    document: &Value,
) -> Result<Option<ReadVersion>, Refusal> {
    let name = Job::from_submission(document)?.name;
    match details(context, JobName { owner: owner.clone(), name }).await {
        Ok(there) => Ok(there.read.filter(|_| !there.job.state.is(JobState::Stopped))),
        Err(refusal) if refusal.code == ErrorCode::NotFound => Ok(None),
        Err(refusal) => Err(refusal),
    }
}

async fn set(
    context: &Context,
    patch: Value,
    read: Option<ReadVersion>,
    (again, force): (bool, bool),
) -> Result<Plan, Refusal> {
    let job = context.job()?;
    let there = details(context, job.clone()).await?;
    there.check_settable(&job.name, context.client.account.caller.user.owner(), again)?;
    let old = Job::from_document(&there.document).ok();
    let names_image = patch["task"]["image"].is_string();
    let mut document = there.document;
    merge(&mut document, patch);
    let new = Job::from_submission(&document)?;
    if new.name != job.name {
        let hint = "submit a job with the new name, and stop this one";
        return Err(Refusal::new(ErrorCode::Invalid, "the name of a job cannot change", Some(hint)));
    }
    // A tag may stand for another image by now.
    let keep_images = !names_image && old.is_some_and(|old| new.images().is_subset(&old.images()));
    let owner = job.owner;
    let read = read.or(there.read);
    if context.dry_run {
        return Ok(ReadCall::Diff { documents: vec![document], owner, keep_images }.into());
    }
    Ok(ChangeCall::Run { document, owner, create: false, read, keep_images, keep_origin: true, again, force }
        .into())
}
