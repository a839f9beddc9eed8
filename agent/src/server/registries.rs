//! Which registries a request may name. The agent sends requests to them, from the node's own network.

use placement::{
    ids::Principal,
    job::Job,
    ledger::{Refusal, Role},
};
use serde_json::Value;
use wire::{Call, ChangeCall, ReadCall};

use super::Services;

/// Refuses a call that would make this node ask a registry from which the principal may not pull.
pub(super) async fn check(services: &Services, principal: &Principal, call: &Call) -> Result<(), Refusal> {
    if services.cell.state().role(principal) == Some(Role::Admin) {
        return Ok(());
    }
    let images = &services.storage.images;
    let documents: Vec<&Value> = match call {
        Call::ImagePull { reference } => return images.check_registry(reference, true).await,
        Call::ImagePorts { reference } => return images.check_registry(reference, false).await,
        Call::Read(ReadCall::Diff { documents, keep_images: false, .. }) => documents.iter().collect(),
        Call::Read(ReadCall::WhatIf(call)) => call.documents().iter().collect(),
        Call::Change(ChangeCall::Run { document, .. }) => vec![document],
        Call::Change(ChangeCall::RunAll { jobs, .. }) => jobs.iter().map(|job| &job.document).collect(),
        _ => return Ok(()),
    };
    for document in documents {
        for image in Job::from_submission(document)?.images() {
            images.check_registry(image, false).await?;
        }
    }
    Ok(())
}
