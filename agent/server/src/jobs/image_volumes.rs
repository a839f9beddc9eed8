//! Completes submitted jobs with the volumes that their images declare.

use std::collections::BTreeMap;

use agent_images::Images;
use api::JobDocument;
use model::{
    error::Refusal,
    ids::JobKey,
    image::{Pinned, folder},
    job::Job,
};
use placement::image_volumes::SubmittedJob;

use crate::{
    request::context::{Context, owner_of},
    storage::images::store,
};

/// Adds the volumes to each job in the request, whose images must have been resolved. Returns notes for the user.
///
/// # Errors
/// A service cannot keep the data of such a volume, or the change would hide data that is already there.
pub(crate) async fn add_image_volumes(
    cx: &Context<'_>,
    images: &Images,
    documents: Vec<&mut JobDocument>,
    left_out: &[String],
    owner: Option<&String>,
) -> Result<Vec<String>, Refusal> {
    let owner = owner_of(&cx.stamp, owner)?;
    let names = documents.iter().filter_map(|document| document.json()["name"].as_str());
    let together = names.map(String::from).chain(left_out.iter().cloned()).collect();
    let mut notes = Vec::new();
    for document in documents {
        let job = document.job()?;
        let key = JobKey { owner: owner.clone(), name: job.name.clone() };
        let declared = declared_volumes(cx, images, &key, &job).await?;
        let mut json = document.json().clone();
        let ledger = cx.ledger();
        let submitted = SubmittedJob { ledger: &ledger, key: &key, job: &job, together: &together };
        notes.extend(submitted.add_volumes(&mut json, declared)?);
        // Only a changed document has to be parsed again.
        if json != *document.json() {
            *document = json.into();
        }
    }
    Ok(notes)
}

/// The `VOLUME` entries of each image of the job.
async fn declared_volumes(
    cx: &Context<'_>,
    images: &Images,
    key: &JobKey,
    job: &Job,
) -> Result<BTreeMap<String, Vec<String>>, Refusal> {
    let pinned = match &cx.forwarded.images {
        Some(resolved) => resolved.clone(),
        None => {
            // The job keeps its images, and may have been submitted through another node a moment ago.
            cx.cell.catch_up().await;
            let ledger = cx.ledger();
            // A change that leaves the mounts alone must also work while the image is unavailable.
            let record =
                ledger.jobs.get(key).filter(|record| !record.job().is_ok_and(|old| same_mounts(&old, job)));
            record.map(|record| record.images.clone()).unwrap_or_default()
        }
    };
    let mut declared = BTreeMap::new();
    // A seed declares nothing, and may be unavailable.
    for name in job.images().into_iter().filter(|name| !folder::is_seed(name)) {
        if let Some(pinned) = pinned.get(name) {
            declared.insert(name.to_owned(), store::config(cx, images, name, Pinned(pinned)).await?.volumes);
        }
    }
    Ok(declared)
}

fn same_mounts(old: &Job, new: &Job) -> bool {
    let mut overridden = old.overrides.keys().chain(new.overrides.keys());
    old.task.container.volumes_of == new.task.container.volumes_of
        && old.task.container.volumes == new.task.container.volumes
        && overridden
            .all(|&index| old.template(index).container.volumes == new.template(index).container.volumes)
}
