//! The digests of the images that the jobs of a request name.

use std::collections::BTreeMap;

use placement::{job::Job, ledger::Refusal};
use serde_json::Value;
use wire::{Call, ChangeCall, ReadCall};

use crate::server::{Context, image};

/// For a `Run`: the digests of the job's images, resolved by the node that received the request.
pub(in crate::server) async fn images(cx: &Context<'_>) -> Result<Option<BTreeMap<String, String>>, Refusal> {
    let documents = match &cx.forwarded.request.call {
        Call::Change(ChangeCall::Run { document, keep_images: false, .. }) => std::slice::from_ref(document),
        Call::Read(ReadCall::Diff { documents, keep_images: false, .. }) => documents,
        Call::Read(ReadCall::WhatIf(call)) => call.documents(),
        Call::Change(ChangeCall::RunAll { jobs, .. }) => {
            &jobs.iter().map(|job| job.document.clone()).collect::<Vec<Value>>()
        }
        _ => return Ok(None),
    };
    let mut images = BTreeMap::new();
    for document in documents {
        images.extend(image::pin(cx, &Job::from_submission(document)?).await?);
    }
    Ok(Some(images))
}

/// The digests that one job of a request needs. With all of them for each job, the size would be quadratic.
pub(in crate::server) fn digests_of(job: &Job, all: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    job.images().into_iter().filter_map(|name| Some((name.to_string(), all.get(name)?.clone()))).collect()
}
