//! `covey secret`. Responses, events and errors never contain a secret's value.

use std::collections::{BTreeMap, BTreeSet};

use agent_control::errors::invalid;
use agent_core::{explain::documents, network::domains::admission};
use agent_member::{journal::of_cell, secrets};
use api::{
    EventRecord, calls,
    documents::{
        Coverage,
        secrets::{KnownSecret, SecretChanged},
    },
};
use host::clock;
use ledger::{Command, Ledger, Role, SecretKey, stacks::VARIABLES_SUFFIX};
use model::error::{ErrorCode, Refusal};
use tokio::task::spawn_blocking;

use crate::request::{
    change::ChangeHandler,
    connection::Decided,
    context::Context,
    handler::{Client, DirectHandler, Responded},
};

impl ChangeHandler for calls::SetSecret {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let key = cx.key(&self.secret);
        let value = self.value.decode().ok_or_else(|| invalid("the value is not base64"))?;
        // An admin restores the variables of stacks with the other secrets of a snapshot.
        if cx.ledger().role(&cx.stamp.principal) != Some(Role::Admin) {
            check_not_reserved(&key)?;
        }
        check_new_value(&cx.ledger(), &key, &value)?;
        // Propose the change even if the value looks unchanged here, because this node may no longer be the
        // placer.
        let command = secrets::change(cx.cell, cx.identity, key.clone(), &value, self.by_run)?;
        let (_, changed) = cx.propose(command).await?;
        Ok(record_secret_change(cx, key, changed))
    }
}

/// Rejects the name of the secret that holds a stack's variables.
pub(crate) fn check_not_reserved(key: &SecretKey) -> Result<(), Refusal> {
    if key.name.ends_with(VARIABLES_SUFFIX) {
        let message = format!("the name of the secret {} is reserved for the variables of a stack", key.name);
        return Err(
            Refusal::invalid(message).with_hint("choose another name; `covey env set` sets a variable")
        );
    }
    Ok(())
}

/// Rejects a value that the jobs and routes which use the secret could not work with.
pub(crate) fn check_new_value(ledger: &Ledger, key: &SecretKey, value: &[u8]) -> Result<(), Refusal> {
    super::route_secrets::check_new_certificate(ledger, key, value)?;
    admission::check_new_secret(ledger, key, value)?;
    check_variables(ledger, key, value)
}

/// Rejects a new value that cannot be passed to a job as an environment variable. The job's tasks would be
/// stopped for the change and then fail to start.
fn check_variables(ledger: &Ledger, key: &SecretKey, value: &[u8]) -> Result<(), Refusal> {
    // Setting a secret for the first time restarts no tasks.
    if ledger.secrets.get(key).is_none() {
        return Ok(());
    }
    let needing =
        ledger.jobs_of(&key.owner).filter(|(_, record)| record.needed_secrets().contains(&key.name));
    for (name, record) in needing {
        let Ok(job) = record.job() else { continue };
        let variables = job.templates().flat_map(|task| &task.container.files.variables);
        // Deduplicate, because many indexes may use the same variable and the value may be large.
        let variables: BTreeSet<_> =
            variables.filter(|v| v.secret == key.name).map(|v| &v.variable).collect();
        for variable in variables {
            if let Err(why) = secrets::as_variable(variable, value) {
                let message =
                    format!("this value cannot be the variable {variable} of the job {name}: {why}");
                let hint = "encode it, for example with base64, or first make the secret a file of that job";
                return Err(Refusal::new(ErrorCode::Invalid, message, Some(hint)));
            }
        }
    }
    Ok(())
}

impl ChangeHandler for calls::RemoveSecret {
    type State = ();

    async fn decide(&self, cx: &Context<'_>) -> Decided<Self::Response> {
        let key = cx.key(&self.secret);
        let (_, changed) = cx.propose(Command::RemoveSecret { secret: key.clone() }).await?;
        Ok(record_secret_change(cx, key, changed))
    }
}

/// Records the event and builds the response.
pub(crate) fn record_secret_change(cx: &Context<'_>, key: SecretKey, changed: bool) -> SecretChanged {
    let version = cx.ledger().secrets.get(&key).map(|record| record.version);
    if changed {
        let by = cx.stamp.principal.name();
        let event = match version {
            Some(version) => of_cell("secret_set", format!("{by} set version {version} of the secret {key}")),
            None => of_cell("secret_removed", format!("{by} deleted the secret {key}")),
        };
        cx.record(EventRecord { owner: Some(key.owner.clone()), ..event });
    }
    SecretChanged { owner: key.owner, name: key.name, version, changed }
}

impl DirectHandler for calls::ListSecrets {
    type State = ();

    /// Lists, from this node's ledger, the secrets of every owner whose jobs the caller may see.
    async fn respond(self, cx: &Context<'_>, _: &(), _: Client<'_>) -> Responded<Self> {
        let reader = cx.stamp.principal.clone();
        cx.cell.catch_up().await;
        let ledger = cx.ledger();
        let who = cx.identity.clone();
        // This parses job documents, so it runs on a blocking thread.
        let items = spawn_blocking(move || {
            let mut jobs: BTreeMap<SecretKey, BTreeSet<String>> = BTreeMap::new();
            for (job, record) in ledger.jobs.iter().filter(|(job, _)| ledger.may_read_job(&reader, job)) {
                for name in record.needed_secrets() {
                    jobs.entry(SecretKey { owner: job.owner.clone(), name })
                        .or_default()
                        .insert(job.base().name);
                }
            }
            let readable = ledger.secrets.iter().filter(|(key, _)| ledger.may_list_secret(&reader, key));
            let readable = readable.filter(|(key, _)| !key.name.ends_with(VARIABLES_SUFFIX));
            let items = readable.map(|(key, record)| KnownSecret {
                jobs: jobs.remove(&key).into_iter().flatten().collect(),
                owner: key.owner,
                name: key.name,
                version: record.version,
                bytes: record.bytes,
                set: clock::rfc3339(record.at_ms),
                by: record.by.clone().map(|by| by.0),
                by_run: record.by_run,
                lost: secrets::is_value_lost(&who, &record.sealed),
            });
            items.collect::<Vec<_>>()
        });
        let items = items.await.map_err(|error| Refusal::new(ErrorCode::Internal, error, None))?;
        let stale = !cx.cell.placer().is_some_and(|placer| cx.cell.peers.is_alive(placer));
        Ok(documents::list(clock::now().wall_ms, Coverage { stale, ..Coverage::default() }, items))
    }
}
