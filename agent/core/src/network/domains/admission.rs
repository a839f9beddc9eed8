//! The checks of routes that need the values of secrets or the routes of other jobs. The placer runs them before it
//! proposes a change.
//!
//! The refusal of a route begins with that route and names its key in backticks, from which the client finds the line.

use std::collections::BTreeSet;

use ledger::{CheckerFault, Ledger, Sealed, SecretKey};
use model::{
    error::Refusal,
    ids::JobKey,
    job::{Job, document::StoredJob, domain::Route},
};
use serde_json::Value;

use super::{
    passwords::{self, BadSecret},
    proxy::CERTIFICATE_PORT,
    route_map::{RedirectLoop, RouteMap},
};

/// Checks the routes of submitted jobs. `open` decrypts a secret.
///
/// # Errors
/// Fails if [`check_passwords`] or [`check_conflicts`] does.
pub fn check_routes(
    ledger: &Ledger,
    jobs: &[(&JobKey, &Value)],
    open: impl Fn(&Sealed) -> Option<Vec<u8>>,
) -> Result<(), Refusal> {
    let mut checked = BTreeSet::new();
    for &(job, document) in jobs {
        for route in Route::all_in(document) {
            if let Some(name) = &route.basic_auth {
                let key = SecretKey { owner: job.owner.clone(), name: name.clone() };
                if checked.insert(key.clone()) {
                    check_passwords(ledger, &route, &key, &open)
                        .map_err(|why| why.of_route(job, &route).of_key("basic_auth"))?;
                }
            }
        }
    }
    check_conflicts(ledger, jobs)
}

/// Checks the secret that a route names in `basic_auth`.
///
/// # Errors
/// Fails if the secret is missing or malformed.
pub fn check_passwords(
    ledger: &Ledger,
    route: &Route,
    key: &SecretKey,
    open: impl Fn(&Sealed) -> Option<Vec<u8>>,
) -> Result<(), Refusal> {
    let unusable = |why| unusable(route, key, why);
    let record = ledger.secrets.get(key).ok_or_else(|| unusable(BadSecret::Missing))?;
    if record.bytes > passwords::MAX_BYTES as u64 {
        return Err(unusable(BadSecret::TooLarge));
    }
    let value = open(&record.sealed).ok_or_else(|| unusable(BadSecret::Sealed))?;
    passwords::parse(&value).map(drop).map_err(unusable)
}

/// Runs the checks that need no secret.
///
/// # Errors
/// Fails if a route is part of a redirect loop or names a checker that is closed to it, or a job publishes the proxy's
/// port for certificates.
pub fn check_conflicts(ledger: &Ledger, jobs: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
    let mut submitted: Vec<Route> = Vec::new();
    for &(job, document) in jobs {
        check_published(job, document)?;
        check_checkers(ledger, job, document, jobs)?;
        submitted.extend(Route::all_in(document));
    }
    // The ledger rejects too many routes, and searching them for loops could take long.
    if submitted.len() > ledger::MAX_CELL_ROUTES || submitted.iter().all(|route| route.redirect.is_none()) {
        return Ok(());
    }
    let mut others = ledger.routes();
    others.retain(|it| !it.is_stopped && jobs.iter().all(|&(job, _)| *job != it.job));
    let loops = RouteMap::new(others.iter().map(|it| &it.route).chain(&submitted)).loops();
    match loops.into_iter().find(|found| submitted.contains(found.route)) {
        Some(RedirectLoop { route, path }) => {
            let message = format!("{route} has a `redirect` that leads into a loop: {path}");
            let mut refusal =
                Refusal::invalid(message).with_hint("redirect to a name and path that a job serves");
            if let Some((job, _)) =
                jobs.iter().find(|(_, document)| Route::all_in(document).any(|it| it == *route))
            {
                refusal = refusal.of_route(job, route).of_key("redirect");
            }
            Err(refusal)
        }
        None => Ok(()),
    }
}

/// Checks the new value of a secret.
///
/// # Errors
/// Fails if the `basic_auth` of a running job names the secret, and the value would lock all users out.
pub fn check_new_secret(ledger: &Ledger, key: &SecretKey, value: &[u8]) -> Result<(), Refusal> {
    let running = ledger.jobs_of(&key.owner).filter(|(_, record)| !record.stopped);
    let mut routes = running.flat_map(|(_, record)| Route::all_in(&record.document));
    match routes.find(|route| route.basic_auth.as_ref() == Some(&key.name)) {
        Some(route) => passwords::parse(value).map(drop).map_err(|why| unusable(&route, key, why)),
        None => Ok(()),
    }
}

/// Refuses a checker that does not admit the job. One that is missing or submitted together with the job passes, because
/// [`Ledger::routes`] checks again.
fn check_checkers(
    ledger: &Ledger,
    job: &JobKey,
    document: &Value,
    submitted: &[(&JobKey, &Value)],
) -> Result<(), Refusal> {
    for route in Route::all_in(document) {
        let Some(checker) = &route.auth else { continue };
        let Ok(site) = Job::from_document(document) else { break };
        let key = checker.key(&job.owner);
        if let Err(fault @ CheckerFault::Closed) = ledger.checker_port(checker, &job.owner, &site)
            && submitted.iter().all(|&(other, _)| *other != key)
        {
            let message = format!("{route} cannot use the job {key} for `auth`: it {fault}");
            return Err(Refusal::invalid(message)
                .with_hint(&fault.hint(&key, &job.owner))
                .of_route(job, &route)
                .of_key("auth"));
        }
    }
    Ok(())
}

/// A published port also receives the node's loopback connections, so the job would learn the password for all supplied keys.
fn check_published(job: &JobKey, document: &Value) -> Result<(), Refusal> {
    if StoredJob::new(document).published().iter().any(|it| it.port == CERTIFICATE_PORT && !it.udp) {
        let message = format!(
            "job {job} publishes the port {CERTIFICATE_PORT}, which is reserved for the domain proxy"
        );
        return Err(Refusal::conflict(message, "publish another port").of_port(job, CERTIFICATE_PORT));
    }
    Ok(())
}

fn unusable(route: &Route, key: &SecretKey, why: BadSecret) -> Refusal {
    let message = format!("{route} cannot use the secret {key} for `basic_auth`: {why}");
    let hint = format!(
        "write a line for each user, as user:password or with htpasswd -B; then: covey secret set {key} < FILE"
    );
    Refusal::invalid(message).with_hint(hint.as_str())
}
