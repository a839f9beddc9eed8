//! Waits until the proxy serves the domains of settled jobs, so that `--wait` prints only URLs that work.

use std::{collections::BTreeSet, time::Duration};

use api::{
    JobName, calls,
    documents::{
        domains::{CertificateState, DomainRoute},
        node::Node,
    },
};
use ledger::ROOT;
use model::job::{domain::Route, eligibility::PROXY_CONFIGURATION};
use serde_json::Value;

use crate::{
    args::values::times::DurationArg,
    commands::waiting::{Step, Waiter},
    failure::Failure,
    output::printable,
    session::Session,
};

/// Enough to pull the proxy's image and to order a certificate.
const MAX_WAIT: Duration = Duration::from_secs(60);
/// Each poll reaches all nodes, so the interval doubles up to the maximum.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Why a URL is not known to work.
struct Obstacle {
    url: String,
    cause: String,
    hint: String,
    /// Whether somebody has to act, so that waiting is pointless.
    is_final: bool,
}

/// Waits for the domains of `jobs`, and returns the URLs that are still not served, after a note about each.
///
/// An unserved domain is not a failure, because users often change their DNS records only after a deployment.
pub(super) async fn until_served(
    jobs: &[Value],
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<BTreeSet<String>, Failure> {
    let routes = jobs.iter().flat_map(|job| Route::all_in(&job["document"]));
    let urls: BTreeSet<String> = routes.map(|route| route.url()).collect();
    if urls.is_empty() {
        return Ok(urls);
    }
    if lacks_public_node(session).await {
        say!("note: no proxy serves your domains, because the cell has no public node");
        say!("hint: an admin can run `covey node label NODE public=true` for each node that they point to");
        return Ok(urls);
    }
    let waiter = Waiter::new("the jobs continue", "`covey why` shows whether the domains work");
    let mut obstacles: Vec<Obstacle> = urls.iter().map(|url| unconfirmed(url)).collect();
    let goal = async || -> Result<Step, Failure> {
        obstacles = find_obstacles(&urls, session).await;
        let Some(next) = obstacles.iter().find(|it| !it.is_final) else { return Ok(Step::Done) };
        waiter.show(format!("{}: {}", next.url, next.cause));
        Ok(waiter.back_off(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL))
    };
    let limit = DurationArg(timeout.map_or(MAX_WAIT, |timeout| timeout.0.min(MAX_WAIT)));
    waiter.until(Some(limit), goal).await?;
    for obstacle in &obstacles {
        say!("note: {} is not ready: {}", obstacle.url, obstacle.cause);
        say!("hint: {}", obstacle.hint);
    }
    Ok(obstacles.into_iter().map(|obstacle| obstacle.url).collect())
}

async fn find_obstacles(urls: &BTreeSet<String>, session: &Session) -> Vec<Obstacle> {
    // The certificates are read first, so that the proxy's confirmation covers them.
    let routes = session.try_read(calls::ListDomains {}).await.map(|list| list.items).unwrap_or_default();
    let is_loaded = is_proxy_current(session).await;
    let obstacle = |url: &String| match routes.iter().find(|route| route.url == *url && !route.stopped) {
        // Without a proxy no certificate can be issued, so the proxy is the cause to report.
        Some(route) if !is_loaded && route.failure.is_none() => Some(unconfirmed(url)),
        Some(route) if !has_certificate_if_needed(route) => Some(missing_certificate(route)),
        Some(_) if is_loaded => None,
        _ => Some(unconfirmed(url)),
    };
    urls.iter().filter_map(obstacle).collect()
}

fn has_certificate_if_needed(route: &DomainRoute) -> bool {
    // After a failed renewal, the old certificate is still served.
    let is_valid = route.expires.is_some() && !route.certificate.is(CertificateState::Expired);
    is_valid || route.url.starts_with("http:")
}

fn missing_certificate(route: &DomainRoute) -> Obstacle {
    let cause = route.failure.as_deref().unwrap_or("its certificate has not been issued yet");
    let hint = route.hint.as_deref().unwrap_or("covey keeps trying; `covey why` reports a failure");
    Obstacle {
        url: route.url.clone(),
        cause: printable(cause).into_owned(),
        hint: printable(hint).into_owned(),
        is_final: route.failure.is_some(),
    }
}

fn unconfirmed(url: &str) -> Obstacle {
    Obstacle {
        url: url.to_owned(),
        cause: "the proxy has not confirmed the route yet".to_owned(),
        hint: "`covey why root/covey-proxy` shows the state of the proxy".to_owned(),
        is_final: false,
    }
}

/// Whether a proxy is ready, and all running proxies have loaded the current routes and certificates.
async fn is_proxy_current(session: &Session) -> bool {
    let secret = JobName { owner: Some(ROOT.into()), name: PROXY_CONFIGURATION.into() };
    let call = calls::ShowPropagation { index: None, secret: Some(secret), renamed: None };
    // The placer may store the configuration during the first round, after a proxy has confirmed the old one.
    for _ in 0..2 {
        let state = session.try_read(call.clone()).await.unwrap_or_default();
        if state.index.is_none() || !state.pending.is_empty() {
            return false;
        }
    }
    true
}

/// Whether the cell is known to have no public node. The proxy's job cannot tell, because it may not exist yet.
async fn lacks_public_node(session: &Session) -> bool {
    let Some(nodes) = session.try_read(calls::ListNodes {}).await else { return false };
    let may_be_public = |node: &Node| match node.labels.get("public") {
        Some(value) => value == "true",
        // The labels that a node detects are unknown until its first report.
        None => node.version.is_none(),
    };
    !nodes.coverage.stale && !nodes.items.iter().any(may_be_public)
}
