//! What `covey run` does before it submits a Compose file.

use std::{collections::BTreeSet, mem::take};

use api::{
    JobName, Secret,
    calls::{self, ReleaseInputs},
};
use compose::Predecessor;
use serde_json::Value;

use super::once::service::check_no_one_off_copy;
use crate::{
    args::Run,
    failure::Failure,
    input::{
        compose_file::{self, Converted, Places, Purpose, Request},
        configuration::{self, Described},
    },
    session::Session,
};

/// The jobs that a command submits or previews.
#[derive(Default)]
pub(crate) struct Prepared {
    pub(crate) jobs: Vec<Described>,
    pub(crate) places: Places,
    /// The jobs of the stack that `covey up SERVICE` leaves as they are.
    pub(crate) left_out: Vec<String>,
    /// Set for Compose files.
    pub(crate) release: Option<Box<ReleaseInputs>>,
    /// The changes of the stack's source, as the lines of a patch.
    pub(crate) patch: Vec<String>,
    /// Whether the user has chosen to keep the changes that were made outside of their files.
    pub(crate) keeps_changes: bool,
}

/// Converts Compose files into jobs, and changes nothing.
pub(crate) async fn preview(request: &Request<'_>, session: &Session) -> Result<Prepared, Failure> {
    let mut converted = compose_file::read(request, Purpose::Show, session).await?;
    configuration::note_uncompared_secrets(&converted);
    let places = take(&mut converted.places);
    let patch = take(&mut converted.patch);
    Ok(Prepared { jobs: configuration::of_stack(converted), places, patch, ..Prepared::default() })
}

/// Converts Compose files into a release, and builds its images.
pub(crate) async fn prepare(
    request: &Request<'_>,
    args: &Run,
    session: &Session,
) -> Result<Prepared, Failure> {
    let mut converted = compose_file::read(request, Purpose::Run, session).await?;
    let documents: Vec<Value> = converted.files.iter().map(|file| file.document.clone()).collect();
    check_cell(&documents, session).await?;
    for file in &converted.files {
        check_no_one_off_copy(&file.job, &converted.running, args, session).await?;
    }
    let replaced = replace_predecessors(&converted, args, session).await?;
    let secrets = take(&mut converted.secrets).into_iter();
    let release = ReleaseInputs {
        secrets: secrets.map(|(name, value)| (name, Secret::encode(&value))).collect(),
        message: args.message.clone(),
        prune: args.prune,
        replaced,
        ..take(&mut converted.release)
    };
    let places = take(&mut converted.places);
    let left_out = take(&mut converted.left_out);
    let patch = take(&mut converted.patch);
    let keeps_changes = converted.keeps_changes;
    let jobs = configuration::of_stack(converted);
    Ok(Prepared { jobs, places, left_out, release: Some(Box::new(release)), patch, keeps_changes })
}

/// Checks the key `cell` before anything is changed. The cell itself sees the jobs only after that.
pub(crate) async fn check_cell(documents: &[Value], session: &Session) -> Result<(), Failure> {
    if documents.iter().all(|document| document["cell"].is_null()) {
        return Ok(());
    }
    let name = session.read(calls::ShowCell {}).await?.document.name.unwrap_or_default();
    for document in documents {
        ledger::check_cell_name(document, &name)?;
    }
    Ok(())
}

/// Returns the running jobs whose data a renamed service takes over. The release stops them first, because they may also hold
/// its ports.
async fn replace_predecessors(
    converted: &Converted,
    args: &Run,
    session: &Session,
) -> Result<BTreeSet<String>, Failure> {
    let mut replaced = BTreeSet::new();
    for Predecessor { job: name, successor, has_only_paths } in &converted.predecessors {
        if converted.running.contains(name) {
            if !args.prune {
                let message = format!("{name} still runs, and has the data that {successor} would take over");
                let hint = format!("add --prune, which stops {name}; its data is kept");
                return Err(Failure::conflict(message, &hint));
            }
            replaced.insert(name.clone());
        } else if *has_only_paths {
            let job = JobName { owner: args.owner.clone(), name: name.clone() };
            session
                .ask(calls::RenameVolumes { job, index: 0, to_job: successor.clone(), to_index: 0 })
                .await?;
        }
    }
    Ok(replaced)
}
