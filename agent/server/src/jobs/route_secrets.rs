//! Checks the secrets that routes name: when a job is submitted or previewed, and when a secret is set.

use std::collections::BTreeSet;

use agent_control::domains::supplied;
use agent_core::network::domains::admission;
use agent_member::{identity::IdentityHandle, secrets};
use api::JobDocument;
use host::clock;
use ledger::{Ledger, SecretKey};
use model::{
    error::Refusal,
    job::domain::{Route, Tls},
};

use crate::request::context::Context;

/// Checks that each secret that the jobs name in `tls` is a valid certificate for its route.
pub(crate) async fn check_certificates(
    cx: &Context<'_>,
    ledger: &Ledger,
    owner: &str,
    documents: &[JobDocument],
) -> Result<(), Refusal> {
    // The submission is denied later. A refusal from here would describe another owner's secret.
    if !ledger.acts_for(&cx.stamp.principal, owner) {
        return Ok(());
    }
    let routes: Vec<Route> = documents.iter().flat_map(|document| Route::all_in(document.json())).collect();
    for route in routes {
        let Some(Tls::Secret(name)) = &route.tls else { continue };
        let key = SecretKey { owner: owner.into(), name: name.clone() };
        check_stored(cx.identity, ledger, &route, &key)?;
        // A call can have many routes, and must not hold up other requests.
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Checks the certificates and passwords of jobs that are only previewed. The caller must be authorized to submit them.
pub(crate) fn check_preview(
    identity: &IdentityHandle,
    ledger: &Ledger,
    owner: &str,
    documents: &[JobDocument],
) -> Result<(), Refusal> {
    // `covey run` sets the secrets of a Compose file's tasks after its preview, so their stored values prove nothing.
    let mut of_tasks: BTreeSet<String> = BTreeSet::new();
    for document in documents {
        let job = document.job()?;
        for task in job.templates() {
            for name in task.container.files.secret_names() {
                of_tasks.insert(name.to_string());
            }
        }
    }
    let checkable = |name: &str| {
        let key = SecretKey { owner: owner.into(), name: name.into() };
        (!of_tasks.contains(name) && !lacks_key(identity, ledger, &key)).then_some(key)
    };
    for route in documents.iter().flat_map(|document| Route::all_in(document.json())) {
        if let Some(Tls::Secret(name)) = &route.tls
            && let Some(key) = checkable(name.as_str())
        {
            check_stored(identity, ledger, &route, &key)?;
        }
        if let Some(name) = &route.basic_auth
            && let Some(key) = checkable(name.as_str())
        {
            admission::check_passwords(ledger, &route, &key, |sealed| secrets::open(identity, sealed).ok())?;
        }
    }
    Ok(())
}

/// Whether the secret has a value that this node cannot decrypt. Without a placer, any node may compute a preview.
fn lacks_key(identity: &IdentityHandle, ledger: &Ledger, key: &SecretKey) -> bool {
    ledger.secrets.get(key).is_some_and(|it| {
        !secrets::is_value_lost(identity, &it.sealed) && secrets::open(identity, &it.sealed).is_err()
    })
}

fn check_stored(
    identity: &IdentityHandle,
    ledger: &Ledger,
    route: &Route,
    key: &SecretKey,
) -> Result<(), Refusal> {
    match ledger.secrets.get(key).filter(|it| !secrets::is_value_lost(identity, &it.sealed)) {
        Some(record) => check(route, key, &secrets::open(identity, &record.sealed)?),
        None => Err(refusal(route, key, "it is not set")),
    }
}

/// Checks a secret's new value against the routes of running jobs that use it as their certificate.
pub(crate) fn check_new_certificate(ledger: &Ledger, key: &SecretKey, value: &[u8]) -> Result<(), Refusal> {
    let tls = Some(Tls::Secret(key.name.clone()));
    for it in ledger.routes() {
        if !it.is_stopped && it.job.owner == key.owner && it.route.tls == tls {
            check(&it.route, key, value)?;
        }
    }
    Ok(())
}

fn check(route: &Route, key: &SecretKey, value: &[u8]) -> Result<(), Refusal> {
    supplied::check(value, &route.name, clock::now().wall_ms)
        .map_err(|why| refusal(route, key, &why.to_string()))
}

/// The client finds the line from the route at the start of the message, and from the key in backticks.
fn refusal(route: &Route, key: &SecretKey, why: &str) -> Refusal {
    let hint = format!("store a valid chain and its key: cat fullchain.pem key.pem | covey secret set {key}");
    Refusal::invalid(format!("{route} cannot use the secret {key} for `tls`: {why}")).with_hint(&hint)
}
