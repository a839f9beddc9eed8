//! Findings that explain why HTTPS does not work for a domain, or will soon stop working.

use api::documents::domains::{CertificateState, DomainRoute};
use ledger::{JobRoute, Ledger, SecretKey};
use model::{ids::JobKey, job::domain::Tls};

use super::{Problem, ProblemKind, approximate_duration, at_risk, note};
use crate::{
    network::{
        domains::{
            Domains, orders, proxy,
            route_map::{RedirectLoop, RouteMap},
            sources,
        },
        services::ServiceList,
    },
    text::rfc3339,
};

/// How long before its expiry a supplied certificate is reported. ACME clients usually renew 30 days before.
const EXPIRY_WARNING_MS: u64 = 21 * 86_400_000;
/// How long the placer may take to store a certificate that needs no order.
const STORE_TIMEOUT_MS: u64 = 60_000;
const IMAGE_HINT: &str =
    "covey report events --kind warning says why; for another image: covey cell set proxy-image=IMAGE";

/// Returns the domain problems that can be detected from the ledger alone. Unready proxy tasks are reported
/// as a problem of the proxy job instead.
pub fn failing_domains(ledger: &Ledger, now_ms: u64) -> Vec<Problem> {
    // The ledger does not name the current authority, but the placer always seals the proxy's configuration to it.
    let configuration = ledger.secrets.get(&sources::root_secret(proxy::CONFIGURATION));
    let first = ledger.cell.as_ref().map(|cell| cell.id.clone());
    let Some(authority) = configuration.map(|it| it.sealed.authority.clone()).or(first) else {
        return Vec::new();
    };
    let known =
        Domains { ready_proxies: u32::MAX, ..Domains::of(ledger, &ServiceList::default(), authority) };
    domains(&known, now_ms).into_iter().filter(|finding| finding.severity.is_problem()).collect()
}

pub(super) fn domains(domains: &Domains, now_ms: u64) -> Vec<Problem> {
    let names = domains.names();
    let mut found = if names.is_empty() { Vec::new() } else { Vec::from_iter(proxy_finding(domains)) };
    found.extend(
        names
            .values()
            .filter_map(|route| Some(certificate_finding(domains, route, now_ms)?.of_job(&route.job))),
    );
    let lacks_port =
        |it: &&JobRoute| !it.is_stopped && !it.is_page && it.port.is_none() && it.route.redirect.is_none();
    for JobRoute { route, job, .. } in domains.routes.iter().filter(lacks_port) {
        let text = format!("{route} routes to a port that the current version of {job} does not have");
        let hint = "run the job's file again";
        found.push(
            at_risk(ProblemKind::Domain, Vec::new(), text, "its clients get HTTP status 502", hint)
                .of_job(job),
        );
    }
    found.extend(domains.routes.iter().filter(|it| !it.is_stopped).filter_map(checker_finding));
    found.extend(closed_path_notes(domains));
    found.extend(loop_findings(domains));
    found
}

/// Returns a problem for each route of a running job whose checker cannot be asked.
pub fn failing_checkers(ledger: &Ledger, job: &JobKey) -> Vec<Problem> {
    ledger.routes().iter().filter(|it| it.job == *job && !it.is_stopped).filter_map(checker_finding).collect()
}

/// Reports a route that refuses everybody, because the proxy cannot ask its checker.
fn checker_finding(served: &JobRoute) -> Option<Problem> {
    let JobRoute { route, job, .. } = served;
    let fault = served.checker_port?.err()?;
    let checker = route.auth.as_ref()?.key(&job.owner);
    let text = format!("the route {route} of {job} is closed, because its checker {checker} {fault}");
    let hint = fault.hint(&checker, &job.owner);
    Some(at_risk(ProblemKind::Domain, Vec::new(), text, "its clients get HTTP status 503", &hint))
}

/// Reports the protected paths of stopped jobs that another route would otherwise serve.
fn closed_path_notes(domains: &Domains) -> Vec<Problem> {
    let running = RouteMap::of_running(&domains.routes);
    let mut notes = Vec::new();
    for JobRoute { route, job, .. } in
        domains.routes.iter().filter(|it| it.is_stopped && it.route.is_protected())
    {
        if let Some(wider) = running.find(&route.name, &route.path).filter(|it| !it.is_same(route)) {
            let text = format!("the protected route {route} is closed, because {job} is stopped");
            let hint = format!(
                "covey start {job}; after covey rm {job}, the route {wider} gets these requests, without this protection"
            );
            notes.push(
                note(ProblemKind::Domain, Vec::new(), text, "its clients get HTTP status 503", &hint)
                    .of_job(job),
            );
        }
    }
    notes
}

/// Loops are refused at submission, but one can still arise when the route that ended a chain of redirects goes away.
fn loop_findings(domains: &Domains) -> Vec<Problem> {
    let running = RouteMap::of_running(&domains.routes);
    let describe = |RedirectLoop { route, path }: RedirectLoop<'_>| {
        let text = format!("{route} redirects in a loop: {path}");
        let hint = "change `redirect`, or start the job that serves its target";
        at_risk(ProblemKind::Domain, Vec::new(), text, "its clients get no page", hint)
    };
    running.loops().into_iter().map(describe).collect()
}

/// Lists the page's route and those of the jobs that `may_read` accepts, sorted by domain and path.
pub fn list_domains(domains: &Domains, now_ms: u64, may_read: impl Fn(&JobKey) -> bool) -> Vec<DomainRoute> {
    let readable = domains.routes.iter().filter(|route| route.is_page || may_read(&route.job));
    let names = domains.deciding_routes();
    let mut items = Vec::new();
    for route in readable {
        let deciding = names.get(route.route.name.as_str()).copied().unwrap_or(route);
        items.push(describe_route(domains, route, deciding, now_ms));
    }
    items.sort_by(|a, b| a.domain.cmp(&b.domain).then_with(|| a.path.cmp(&b.path)));
    items
}

/// `deciding` is the route that decides about the certificate of the name.
fn describe_route(domains: &Domains, route: &JobRoute, deciding: &JobRoute, now_ms: u64) -> DomainRoute {
    let until_ms = sources::served(domains, deciding).map(|certificate| certificate.until_ms);
    // covey does not retry an order for a stopped job.
    let failure = certificate_finding(domains, deciding, now_ms)
        .filter(|finding| finding.severity.is_problem() && !route.is_stopped);
    let state = match until_ms {
        Some(until_ms) if until_ms <= now_ms => CertificateState::Expired,
        _ if failure.is_some() => CertificateState::Failing,
        Some(_) => CertificateState::Valid,
        None if deciding.route.tls == Some(Tls::Off) => CertificateState::Off,
        None => CertificateState::Pending,
    };
    DomainRoute {
        domain: route.route.name.clone(),
        path: route.route.path.clone(),
        url: route.route.url(),
        settings: if route.is_page { vec!["the cell's web page".to_owned()] } else { route.route.settings() },
        owner: route.job.owner.clone(),
        job: route.job.name.clone(),
        stopped: route.is_stopped,
        certificate: state.into(),
        expires: until_ms.map(rfc3339),
        failure: failure.as_ref().map(|finding| finding.cause.clone()),
        hint: failure.map(|finding| finding.hint),
    }
}

fn proxy_finding(domains: &Domains) -> Option<Problem> {
    let job = proxy::key();
    let ready = domains.ready_proxies;
    let image = domains.settings.proxy_image();
    let (text, hint) = match &domains.proxy {
        None => {
            (format!("the proxy {job} is not created yet, with the image {image}"), IMAGE_HINT.to_owned())
        }
        Some(record) if record.stopped => {
            (format!("the proxy {job} is stopped"), format!("covey rm {job}; then covey creates it again"))
        }
        Some(record) if record.nodes.active() == 0 => (
            "no node with a public address or the label public=true can run the proxy".to_owned(),
            format!(
                "covey node label NODE public=true, for each node that the domains point to; or see covey why {job}"
            ),
        ),
        Some(record) if ready < record.nodes.active() => (
            format!("the proxy is ready on {ready} of {} public nodes", record.nodes.active()),
            format!("covey why {job}; it needs the ports 80 and 443"),
        ),
        Some(record) if record.stored().image().is_some_and(|it| it == image) => return None,
        Some(_) => {
            proxy::change(domains)?;
            let text = format!("the proxy {job} does not have the image {image} yet");
            let means = "it runs with its old image";
            return Some(at_risk(ProblemKind::Proxy, Vec::new(), text, means, IMAGE_HINT));
        }
    };
    let means = "domains do not answer on nodes without the proxy, and get no certificates there";
    Some(at_risk(ProblemKind::Proxy, Vec::new(), text, means, &hint))
}

fn certificate_finding(domains: &Domains, route: &JobRoute, now_ms: u64) -> Option<Problem> {
    match route.route.tls_or_default() {
        Tls::Off => None,
        Tls::Acme => order_finding(domains, route, now_ms),
        Tls::Cell => unstored_finding(domains, route, &sources::root_secret(sources::SITE_AUTHORITY), now_ms),
        Tls::Secret(name) => {
            let secret = route.secret_key(&name);
            expiry_finding(domains, route, &secret, now_ms)
                .or_else(|| unstored_finding(domains, route, &secret, now_ms))
        }
    }
}

/// Reports a supplied certificate near its end, because only its owner can renew it.
fn expiry_finding(domains: &Domains, route: &JobRoute, secret: &SecretKey, now_ms: u64) -> Option<Problem> {
    let certificate = sources::served(domains, route).filter(|it| sources::is_supplied(it))?;
    let left_ms = certificate.until_ms.saturating_sub(now_ms);
    if left_ms > EXPIRY_WARNING_MS || now_ms < sources::last_third_ms(certificate) {
        return None;
    }
    let when = match left_ms {
        0 => "has expired".to_owned(),
        _ => format!("expires in {}", approximate_duration(left_ms)),
    };
    let text = format!("the certificate for {} of {} {when}", route.route.name, route.job);
    let hint = format!("renew it: cat fullchain.pem key.pem | covey secret set {secret}");
    Some(at_risk(ProblemKind::Certificate, Vec::new(), text, "clients reject an expired certificate", &hint))
}

/// Reports that the placer has not made a certificate from the current value of `secret`.
fn unstored_finding(domains: &Domains, route: &JobRoute, secret: &SecretKey, now_ms: u64) -> Option<Problem> {
    let name = &route.route.name;
    let job = &route.job;
    let record = domains.secrets.get(secret);
    let valid = sources::served(domains, route).filter(|it| it.until_ms > now_ms);
    // A renewal that has just become due is not a problem.
    let is_current = sources::due(domains, route, now_ms)
        .is_none_or(|due| valid.is_some_and(|it| it.server == due.server));
    if record.is_some() && is_current {
        return None;
    }
    let means = match valid {
        Some(_) => "its old certificate stays".to_owned(),
        None => format!("HTTPS does not work for {name}"),
    };
    let changed_ms = route.changed_ms.max(record.map_or(0, |it| it.at_ms));
    if now_ms.saturating_sub(changed_ms) < STORE_TIMEOUT_MS {
        let text = format!("{name} of {job} is waiting for its certificate");
        return Some(note(ProblemKind::Certificate, Vec::new(), text, &means, "wait a few seconds"));
    }
    let hint = match record {
        Some(_) => format!("covey report events {job} says why"),
        None => format!("the secret does not exist: covey secret set {secret}"),
    };
    let text = format!("{name} of {job} gets no certificate from the secret {secret}");
    Some(at_risk(ProblemKind::Certificate, Vec::new(), text, &means, &hint))
}

fn order_finding(domains: &Domains, route: &JobRoute, now_ms: u64) -> Option<Problem> {
    let name = &route.route.name;
    let job = &route.job;
    let left_ms = sources::served(domains, route).and_then(|it| it.until_ms.checked_sub(now_ms));
    let means = match left_ms {
        Some(ms) => format!("its old certificate stays, and is valid for {}", approximate_duration(ms)),
        None => format!("HTTPS does not work for {name}"),
    };
    let wait_ms = orders::due_ms(domains, route, now_ms).saturating_sub(now_ms);
    let next = format!("the next order is due in {}", approximate_duration(wait_ms));
    let order = domains.records.get(name).map(|record| &record.order);
    let order = order.filter(|order| order.server == domains.settings.acme());
    let Some((order, failure)) = order.and_then(|order| Some((order, order.failure.as_ref()?))) else {
        let text = format!("{name} of {job} is waiting for its certificate");
        let waits = note(ProblemKind::Certificate, Vec::new(), text, &means, &format!("wait: {next}"));
        return left_ms.is_none().then_some(waits);
    };
    let check_server = format!("check the ACME server {}", order.server);
    let (kind, cause, hint) = match failure.leads_elsewhere {
        true => (
            ProblemKind::Domain,
            "does not point to this cell",
            "point its A and AAAA records only at public nodes, with port 80 open".to_owned(),
        ),
        false => (ProblemKind::Certificate, "gets no certificate", check_server),
    };
    let text = format!("{name} of {job} {cause}; order {} has failed: {}", order.attempts, failure.text);
    let hint = format!("{hint}; {next}, or sooner after covey restart {job}");
    Some(at_risk(kind, Vec::new(), text, &means, &hint))
}
