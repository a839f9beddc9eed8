//! Checks the certificates that routes take from secrets, when a job is submitted and when a secret is set.

use agent_control::domains::supplied;
use agent_member::secrets;
use api::JobDocument;
use host::clock;
use ledger::{Ledger, SecretKey};
use model::{
    error::Refusal,
    job::domain::{Route, Tls},
};

use crate::request::context::Context;

/// Checks that each secret that the jobs name in `tls` is a valid certificate for its route.
pub(crate) async fn check_jobs(
    cx: &Context<'_>,
    owner: &str,
    documents: &[JobDocument],
) -> Result<(), Refusal> {
    let routes: Vec<Route> = documents.iter().flat_map(|document| Route::all_in(document.json())).collect();
    for route in routes {
        let Some(Tls::Secret(name)) = &route.tls else { continue };
        let key = SecretKey { owner: owner.into(), name: name.clone() };
        let record = cx.ledger().secrets.get(&key).cloned();
        let Some(record) = record.filter(|it| !secrets::is_value_lost(cx.identity, &it.sealed)) else {
            return Err(refusal(&route, &key, "it is not set"));
        };
        check(&route, &key, &secrets::open(cx.identity, &record.sealed)?)?;
        // A call can have many routes, and must not hold up other requests.
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Checks a secret's new value against the routes of running jobs that use it as their certificate.
pub(crate) fn check_secret(ledger: &Ledger, key: &SecretKey, value: &[u8]) -> Result<(), Refusal> {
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

fn refusal(route: &Route, key: &SecretKey, why: &str) -> Refusal {
    let hint = format!("store a valid chain and its key: cat fullchain.pem key.pem | covey secret set {key}");
    Refusal::invalid(format!("the domain {} cannot use the secret {key}: {why}", route.name)).with_hint(&hint)
}
