//! Completes submitted jobs with the volumes that their images declare.

use std::collections::BTreeMap;

use api::JobDocument;
use ledger::Ledger;
use model::{
    error::{ErrorCode, Refusal},
    ids::JobKey,
    image::Pinned,
    job::{
        Job,
        document::image_volumes::{self, ImageVolume, Storage},
    },
};

use super::owner_of;
use crate::server::{Context, image};

/// Adds the volumes to each job in the request, whose images must have been resolved. Returns notes for the user.
///
/// # Errors
/// A service cannot keep the data of such a volume, or the change would hide data that is already there.
pub(super) async fn add_image_volumes(
    cx: &Context<'_>,
    documents: Vec<&mut JobDocument>,
    owner: Option<&String>,
) -> Result<Vec<String>, Refusal> {
    let owner = owner_of(&cx.stamp, owner)?;
    let mut notes = Vec::new();
    for document in documents {
        let job = document.job()?;
        let key = JobKey { owner: owner.clone(), name: job.name.clone() };
        let declared = declared_volumes(cx, &key, &job).await?;
        let mut json = document.json().clone();
        for volume in image_volumes::add(&mut json, &job, &declared) {
            notes.extend(review(&cx.ledger(), &key, &job, &volume)?);
        }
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
    for name in job.images() {
        if let Some(pinned) = pinned.get(name) {
            declared.insert(name.to_owned(), image::config(cx, name, Pinned(pinned)).await?.volumes);
        }
    }
    Ok(declared)
}

fn same_mounts(old: &Job, new: &Job) -> bool {
    let mut overridden = old.overrides.keys().chain(new.overrides.keys());
    old.task.container.volumes == new.task.container.volumes
        && overridden
            .all(|&index| old.template(index).container.volumes == new.template(index).container.volumes)
}

/// Rejects a volume whose data would be lost or hidden. Otherwise returns what the user should know about it.
fn review(ledger: &Ledger, key: &JobKey, job: &Job, volume: &ImageVolume) -> Result<Option<String>, Refusal> {
    let ImageVolume { path, name, storage } = volume;
    let declares = format!("the image of {} declares the volume {path}", key.name);
    let holder = job.task.container.volume_key(key, 0).job;
    let exists =
        |name: &str| ledger.volumes.of_job(&holder).any(|(_, record)| record.copy.names.contains(name));
    let current = ledger.jobs.get(key).and_then(|record| record.job().ok());
    let mounted = current.as_ref().and_then(|current| image_volumes::name_at(&current.task, path));
    match storage {
        Storage::Added => match mounted.filter(|mounted| mounted != name && exists(mounted)) {
            Some(mounted) => Err(hidden_data(&holder, path, mounted)),
            None if mounted == Some(name) => Ok(None),
            None => Ok(Some(format!(
                "{declares}, so each task keeps that data in the volume `{name}` and stays on its node; \
                 if you do not need the data, mount a tmpfs there"
            ))),
        },
        Storage::Named(own) if exists(name) && !exists(own) => Err(hidden_data(&holder, path, name)),
        Storage::Named(_) => Ok(None),
        Storage::Temporary => Ok(Some(format!(
            "{declares}, which a batch task keeps only until it ends; to keep the data, mount a named volume there"
        ))),
        Storage::ImpossibleInAlloc => Err(Refusal::new(
            ErrorCode::Invalid,
            format_args!("{declares}, but a task in an alloc cannot keep data"),
            Some(
                "remove `alloc`; if you do not need the data, mount a `shared` volume or a tmpfs at that path",
            ),
        )),
        Storage::ImpossibleWhenShared => Err(Refusal::new(
            ErrorCode::Invalid,
            format_args!("{declares}, but its tasks share their volumes and cannot each have their own"),
            Some("mount a named volume at that path to share it too, or a tmpfs if you do not need the data"),
        )),
    }
}

fn hidden_data(holder: &JobKey, path: &str, name: &str) -> Refusal {
    let job = &holder.name;
    Refusal::new(
        ErrorCode::Invalid,
        format_args!(
            "{job} keeps the data of {path} in the volume `{name}`, and would get an empty volume instead"
        ),
        Some(&format!(
            "mount the volume `{name}` at that path; to start empty, stop the job and run `covey volume start-empty {job}/INDEX`"
        )),
    )
}
