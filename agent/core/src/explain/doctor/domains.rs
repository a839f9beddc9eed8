//! Findings that explain why HTTPS does not work for a domain, or will soon stop working.

use api::documents::domains::{CertificateState, DomainRoute};
use ledger::{JobRoute, Ledger};

use super::{Finding, approximate_duration, finding, note};
use crate::{
    domains::{Domains, orders, proxy},
    text::rfc3339,
};

const IMAGE_HINT: &str =
    "covey events --kind warning says why; for another image: covey cell set proxy-image=IMAGE";

/// Returns the domain problems that can be detected from the ledger alone. Unready proxy tasks are reported
/// as a problem of the proxy job instead.
pub(crate) fn failing_domains(ledger: &Ledger, now_ms: u64) -> Vec<Finding> {
    let known = Domains {
        routes: ledger.routes(),
        records: ledger.domains.clone(),
        settings: ledger.settings.domains.clone(),
        proxy: ledger.jobs.get(&proxy::key()).cloned(),
        ready_proxies: u32::MAX,
        ..Domains::default()
    };
    domains(&known, now_ms).into_iter().filter(|finding| finding.severity.is_problem()).collect()
}

pub(super) fn domains(domains: &Domains, now_ms: u64) -> Vec<Finding> {
    let names = domains.names();
    let mut found = if names.is_empty() { Vec::new() } else { Vec::from_iter(proxy_finding(domains)) };
    found.extend(names.values().filter_map(|route| certificate_finding(domains, route, now_ms)));
    for JobRoute { route, job, .. } in domains.routes.iter().filter(|it| !it.is_stopped && it.port.is_none())
    {
        let text = format!("{route} routes to a port that the current version of {job} does not have");
        let hint = "run the job's file again";
        found.push(finding("domain", Vec::new(), text, "its clients get HTTP status 502", hint));
    }
    found
}

/// Lists the routes of the owners that `may_read` accepts, sorted by domain and path.
pub fn list_domains(domains: &Domains, now_ms: u64, may_read: impl Fn(&str) -> bool) -> Vec<DomainRoute> {
    let readable = domains.routes.iter().filter(|route| may_read(&route.job.owner));
    let mut items: Vec<DomainRoute> = readable.map(|route| describe_route(domains, route, now_ms)).collect();
    items.sort_by(|a, b| a.domain.cmp(&b.domain).then_with(|| a.path.cmp(&b.path)));
    items
}

fn describe_route(domains: &Domains, route: &JobRoute, now_ms: u64) -> DomainRoute {
    let until_ms = domains.certificate(&route.route.name).map(|certificate| certificate.until_ms);
    // covey does not retry an order for a stopped job.
    let failure = certificate_finding(domains, route, now_ms)
        .filter(|finding| finding.severity.is_problem() && !route.is_stopped);
    let state = match until_ms {
        Some(until_ms) if until_ms <= now_ms => CertificateState::Expired,
        _ if failure.is_some() => CertificateState::Failing,
        Some(_) => CertificateState::Valid,
        None => CertificateState::Pending,
    };
    DomainRoute {
        domain: route.route.name.clone(),
        path: route.route.path.clone(),
        owner: route.job.owner.clone(),
        job: route.job.name.clone(),
        stopped: route.is_stopped,
        certificate: state.into(),
        expires: until_ms.map(rfc3339),
        failure: failure.as_ref().map(|finding| finding.text.clone()),
        hint: failure.map(|finding| finding.hint),
    }
}

fn proxy_finding(domains: &Domains) -> Option<Finding> {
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
                "covey label NODE public=true, for each node that the domains point to; or see covey why {job}"
            ),
        ),
        Some(record) if ready < record.nodes.active() => (
            format!("the proxy is ready on {ready} of {} public nodes", record.nodes.active()),
            format!("covey why {job}; it needs the ports 80 and 443"),
        ),
        Some(record) if record.document["task"]["image"] == image => return None,
        Some(_) => {
            proxy::change(domains)?;
            let text = format!("the proxy {job} does not have the image {image} yet");
            return Some(finding("proxy", Vec::new(), text, "it runs with its old image", IMAGE_HINT));
        }
    };
    let means = "domains do not answer on nodes without the proxy, and get no certificates there";
    Some(finding("proxy", Vec::new(), text, means, &hint))
}

fn certificate_finding(domains: &Domains, route: &JobRoute, now_ms: u64) -> Option<Finding> {
    let name = &route.route.name;
    let job = &route.job;
    let left_ms = domains.certificate(name).and_then(|it| it.until_ms.checked_sub(now_ms));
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
        let waits = note("certificate", Vec::new(), text, &means, &format!("wait: {next}"));
        return left_ms.is_none().then_some(waits);
    };
    let (kind, cause, hint) = match failure.leads_elsewhere {
        true => (
            "domain",
            "does not point to this cell",
            "point its A and AAAA records only at public nodes, with port 80 open".to_owned(),
        ),
        false => ("certificate", "gets no certificate", format!("check the ACME server {}", order.server)),
    };
    let text = format!("{name} of {job} {cause}; order {} has failed: {}", order.attempts, failure.text);
    let hint = format!("{hint}; {next}, or sooner after covey restart {job}");
    Some(finding(kind, Vec::new(), text, &means, &hint))
}
