//! What `covey run` does before it submits a Compose file.

use api::{JobName, calls};
use compose::Predecessor;
use model::error::ErrorCode;
use serde_json::{Value, json};

use super::update;
use crate::{
    args::{Run, jobs::select::WithVolumes},
    commands::{access::secrets, volumes::removal::Removal},
    failure::Failure,
    input::{
        compose_file::{self, Converted, Places, Purpose, Request},
        configuration::{self, Described},
    },
    output::{self, current_user, printable},
    session::Session,
};

/// Converts Compose files into jobs. Unless this is a dry run, also builds their images and sets their
/// secrets.
pub(crate) async fn prepare(
    request: &Request<'_>,
    args: &Run,
    session: &Session,
) -> Result<(Vec<Described>, Places), Failure> {
    let Run { dry_run, prune, .. } = *args;
    let mut converted =
        compose_file::read(request, if dry_run { Purpose::Show } else { Purpose::Run }, session).await?;
    if dry_run {
        configuration::note_uncompared_secrets(&converted);
    }
    let secrets = std::mem::take(&mut converted.secrets);
    let owner = request.owner.cloned();
    let places = std::mem::take(&mut converted.places);
    if !dry_run {
        let documents: Vec<Value> = converted.files.iter().map(|file| file.document.clone()).collect();
        check_cell(&documents, session).await?;
        stop_predecessors(&converted, owner.as_ref(), prune, session).await?;
    }
    let jobs = configuration::of_stack(converted);
    if !dry_run && !secrets.is_empty() {
        // Do a dry run first, so that no secret is changed for jobs that will be rejected.
        update::changes(&jobs, owner.clone(), session).await.map_err(|why| places.add_to(why))?;
        for (name, value) in secrets {
            let shown = printable(&name).to_string();
            if secrets::set(session, JobName { owner: owner.clone(), name }, &value, true).await?.changed {
                say!("the secret {shown} has a new value");
            }
        }
    }
    Ok((jobs, places))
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

/// Stops the jobs whose data a renamed service takes over. They must stop first, because they may also hold
/// its ports.
async fn stop_predecessors(
    converted: &Converted,
    owner: Option<&String>,
    prune: bool,
    session: &Session,
) -> Result<(), Failure> {
    for Predecessor { job: name, successor, has_only_paths } in &converted.predecessors {
        let job = JobName { owner: owner.cloned(), name: name.clone() };
        if converted.running.contains(name) {
            if !prune {
                let message = format!("{name} still runs, and has the data that {successor} would take over");
                let hint = format!("add --prune, which stops {name}; its data is kept");
                return Err(Failure::new(ErrorCode::Conflict, message, Some(&hint)));
            }
            session.ask(calls::Stop { job: job.clone(), index: None, prune: true }).await?;
            say!("stopped {}", printable(name));
        }
        if *has_only_paths {
            session
                .ask(calls::RenameVolumes { job, index: 0, to_job: successor.clone(), to_index: 0 })
                .await?;
        }
    }
    Ok(())
}

/// Deletes the secrets that a stack's file has set. This comes before the removal of its jobs, so that the command can be
/// repeated after a failure.
pub(super) async fn remove_secrets(stack: &JobName, session: &Session) -> Result<(), Failure> {
    let owner = stack.owner.as_deref().unwrap_or(current_user());
    let secrets = session.read(calls::ListSecrets {}).await?.items;
    let prefix = format!("{}.", stack.name);
    for secret in secrets.iter().filter(|secret| secret.owner == owner && secret.name.starts_with(&prefix)) {
        let name = printable(&secret.name);
        // The cell may have the only copy of a value that did not come from the file.
        if !secret.by_run {
            say!(
                "the secret {name} stays, because the stack's file has not set it; `covey secret rm {name}` deletes it"
            );
            continue;
        }
        let secret = JobName { owner: stack.owner.clone(), name: secret.name.clone() };
        match session.ask(calls::RemoveSecret { secret }).await {
            Ok(_) => say!("the secret {name} is deleted"),
            Err(Failure::Refused(why)) => say!("the secret {name} stays: {}", printable(&why.message)),
            Err(why) => return Err(why),
        }
    }
    Ok(())
}

/// Handles a stack that has no jobs. Its volumes may have outlived them.
pub(super) async fn remove_leftover_volumes(
    stack: &JobName,
    data: WithVolumes,
    session: &Session,
) -> Result<(), Failure> {
    let removal = Removal::of_jobs(&[], std::slice::from_ref(stack), data.yes, session).await?;
    let removed = removal.carry_out(session).await?;
    if removed.is_empty() {
        return Err(Failure::new(
            ErrorCode::NotFound,
            "there is no such stack",
            Some("`covey stack ls` lists them"),
        ));
    }
    let owner = stack.owner.as_deref().unwrap_or(current_user());
    let document = json!({"name": stack.name, "owner": owner, "jobs": [], "changed": true});
    session.out.print_either(&document, &removed.iter().map(output::volumes_removed).collect::<String>())
}
