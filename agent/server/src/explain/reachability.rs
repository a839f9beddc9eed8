//! Explains, for `covey why`, why a job cannot be reached by its name or cannot reach others.

use std::collections::{BTreeMap, BTreeSet};

use agent_control::doctor::{Examiner, examine};
use agent_core::{
    explain::{
        doctor,
        refusals::{refusal_advice, refusal_text},
    },
    monitoring::metrics::traffic::summary,
    network::services::{ServiceList, machines::is_proxy},
};
use agent_member::cell::peers::REQUEST_TIMEOUT;
use api::documents::why::{NameProblem, WhyJob};
use host::clock;
use model::{
    ids::{JobKey, NodeId},
    job::Template,
    problem::{Problem, ProblemKind},
    task::State,
};
use placement::forecast::Forecast;
use wire::{
    diagnosis::{FailedPort, NodeDiagnosis, RefusedConnection},
    peer_request::ask,
    service::Service,
};

/// The maximum number of other nodes to examine. In a cell larger than this, only nodes that run the job are
/// considered.
const MAX_EXAMINED: usize = 32;
/// The maximum number of refused connections to show.
const MAX_REFUSALS: usize = 20;

/// Finds what keeps others from reaching the job by its name. Returns `None` for a stopped job.
pub(crate) async fn problems(
    examiner: &Examiner,
    job: &JobKey,
    asker: &str,
    may_read: bool,
    why: &WhyJob,
) -> Option<Vec<NameProblem>> {
    let ledger = examiner.cell.state();
    let record = ledger.jobs.get(job).filter(|record| !record.stopped)?;
    let list = examiner.local_services.borrow().list.clone();
    let document = record.job().ok()?;
    let name = if job.owner == asker { job.name.clone() } else { job.to_string() };
    let listed = list.get(job);
    let nodes = examine_nodes(examiner, listed.map(|service| &**service)).await;
    let topic = Some(job.to_string());
    let findings = nodes.iter().flat_map(doctor::jobs::findings).filter(|finding| finding.topic == topic);
    let mut problems: Vec<NameProblem> =
        findings.map(|finding| name_problem(finding.for_reader(|_| may_read))).collect();
    problems.dedup_by(|one, other| one.text == other.text);
    let is_stopped = |client: &JobKey| ledger.jobs.get(client).is_some_and(|record| record.stopped);
    problems.extend(refusals(job, &nodes, &list, is_stopped));
    let Some(service) = listed else { return Some(problems) };
    problems.extend(failed_ports(service, &nodes));
    let tasks = &why.list.items;
    // A diagnosis already says why no task is ready.
    let is_explained =
        tasks.first().is_some_and(|task| why.diagnoses.iter().any(|it| it.explains(task.index)));
    // Such a service may be a worker whose image exposes a port. Its node stops waiting for that port.
    let needs_no_port = document.task.container.stack.is_some()
        && !document.task.is_checked()
        && service.published.is_empty()
        && service.domains.is_empty();
    let is_starting = tasks.iter().all(|task| task.state.is(State::Running)) && service.endpoints.is_empty();
    if needs_no_port && is_starting && !tasks.is_empty() && !service.ports.is_empty() && !is_explained {
        let text = format!("{name} has opened none of its ports so far");
        problems.push(problem(text, "a worker need not: it counts as ready after 10 seconds".into()));
    } else if !service.ports.is_empty() && record.run.is_none() && !is_explained {
        problems.extend(service_problems(service, &name));
        // If any task has obstacles, those are what the user is asking about.
        let is_placed = document.kind.is_service() && tasks.iter().all(|task| task.obstacles.is_empty());
        if service.endpoints.is_empty() && is_placed && !document.task.is_checked() {
            problems.extend(not_listening(&name, &document.task));
        }
    }
    if !service.ports.is_empty() || !service.members.is_empty() {
        problems.extend(node_problems(service, &nodes));
    }
    Some(problems)
}

/// Reports that a job has a domain, but that no node can serve it.
pub(super) fn missing_public_node(cell: &Forecast, job: &JobKey) -> Option<NameProblem> {
    let has_domain = cell.ledger.jobs.get(job)?.stored().has_domain();
    let text = "no proxy serves the job's domains, because the cell has no public node";
    let hint = "an admin can run `covey node label NODE public=true` for each node that they point to";
    let has_public_node = cell.view.nodes.values().any(|node| node.may_be_public());
    (has_domain && !has_public_node).then(|| problem(text.to_owned(), hint.to_owned()))
}

/// Finds the job's routes on which the proxy gets no responses, and reports a missing proxy.
pub(crate) async fn route_problems(examiner: &Examiner, job: &JobKey, asker: &str) -> Vec<NameProblem> {
    let has_domain = examiner.cell.state().jobs.get(job).is_some_and(|it| it.stored().has_domain());
    if !has_domain {
        return Vec::new();
    }
    let name = if job.owner == asker { job.name.clone() } else { job.to_string() };
    let mut problems = summary::problems(&examiner.traffic.of_cell(&examiner.cell, job).await, &name);
    let findings = doctor::failing_domains(&examiner.cell.state(), clock::now().wall_ms);
    // The other findings may name the domains of other owners.
    let of_proxy = findings.into_iter().filter(|finding| finding.kind == ProblemKind::Proxy);
    problems.extend(of_proxy.map(name_problem));
    problems.extend(doctor::failing_checkers(&examiner.cell.state(), job).into_iter().map(name_problem));
    problems
}

/// Returns the refused connections from and to the job that the policy would still refuse.
fn refusals(
    job: &JobKey,
    nodes: &[NodeDiagnosis],
    list: &ServiceList,
    is_stopped: impl Fn(&JobKey) -> bool,
) -> Vec<NameProblem> {
    let all = nodes.iter().filter_map(|node| node.services.as_ref()).flat_map(|services| &services.refused);
    // A client that has been stopped, or was admitted meanwhile, needs no advice.
    let is_current =
        |it: &&RefusedConnection| list.get(&it.server).is_some_and(|server| !server.admits(&it.group));
    let all: Vec<RefusedConnection> =
        all.filter(is_current).filter(|it| !is_stopped(&it.client)).cloned().collect();
    let own: BTreeSet<&RefusedConnection> =
        all.iter().filter(|it| it.client == *job || it.server == *job).collect();
    let still_refused = |refusal: &RefusedConnection| {
        let server = list.get(&refusal.server)?;
        let has_same_group =
            list.get(&refusal.client).is_none_or(|client| client.groups.contains(&refusal.group));
        has_same_group.then(|| problem(refusal_text(refusal), refusal_advice(refusal, Some(server), &all)))
    };
    own.into_iter().filter_map(still_refused).take(MAX_REFUSALS).collect()
}

/// Returns the job's published ports that nodes cannot open.
fn failed_ports(service: &Service, nodes: &[NodeDiagnosis]) -> Vec<NameProblem> {
    let mut failures: BTreeMap<&FailedPort, Vec<String>> = BTreeMap::new();
    for node in nodes {
        let all = node.services.iter().flat_map(|services| &services.failed_ports);
        for failed in all.filter(|failed| service.published.contains(&failed.port)) {
            failures.entry(failed).or_default().push(node.name.clone());
        }
    }
    let mut problems = Vec::new();
    for (FailedPort { port, error }, nodes) in failures {
        let text = format!("the published port {port} cannot be opened on {}: {error}", nodes.join(", "));
        // A port that the node withholds has its own advice in the error.
        let alternative =
            if error.contains("released_ports") { "" } else { ", or stop the program that uses it" };
        let hint = format!("publish another port{alternative}");
        problems.push(NameProblem { text, nodes, hint });
    }
    problems
}

fn problem(text: String, hint: String) -> NameProblem {
    NameProblem { text, nodes: Vec::new(), hint }
}

/// Says where a task without health checks has to listen in order to become ready.
fn not_listening(name: &str, task: &Template) -> Option<NameProblem> {
    let port = task.ports.first()?;
    let text = match task.fixed_ports().get(port) {
        Some(number) => {
            format!("{name} is ready once it listens on port {number}, and not only on 127.0.0.1")
        }
        None => format!("{name} uses the network of its node, so it must listen on ${{PORT_{port}}}"),
    };
    Some(problem(
        text,
        format!(
            "if the program uses another port, name it: ports = [\"{port}=NUMBER\"], or in a Compose file `expose`; if it serves nothing, remove `ports`"
        ),
    ))
}

/// Returns the problems that are evident from the job's entry in the service list.
fn service_problems(service: &Service, name: &str) -> Vec<NameProblem> {
    let mut problems = Vec::new();
    if service.address.is_none() {
        problems.push(problem(
            format!("{name} has no service address, because the cell has used up all of them"),
            "delete jobs that you no longer need, and submit it again".into(),
        ));
    }
    // Clients reach the proxy through domains, so it needs no numbered port.
    if service.host_network && !is_proxy(service) && service.ports.values().all(Option::is_none) {
        let port = service.ports.keys().next().map_or("http", String::as_str);
        problems.push(problem(
            format!("no port of {name} has a number that others could use with its name"),
            format!(
                "give it one in the job file: ports = [\"{port}=8080\"], or in a Compose file `expose`; or use the addresses of `covey job endpoints {name}`"
            ),
        ));
    }
    if service.endpoints.is_empty() {
        let since =
            service.unready_since_ms.map_or(String::new(), |ms| format!(" since {}", clock::rfc3339(ms)));
        problems.push(problem(
            format!("no task of {name} has been ready{since}, so nobody can connect to it by its name"),
            format!("`covey task ls {name}` shows their states, `covey report events {name}` failed checks"),
        ));
    }
    problems
}

/// Returns the problems that prevent nodes from resolving or serving names.
fn node_problems(service: &Service, nodes: &[NodeDiagnosis]) -> Vec<NameProblem> {
    let findings = nodes.iter().flat_map(doctor::name_findings);
    // One greedy client is no problem of the cell, but whoever asks about the proxy wants to know.
    let problems = findings.filter(|finding| {
        finding.severity.is_problem() || (is_proxy(service) && finding.kind == ProblemKind::ProxyClient)
    });
    problems.map(name_problem).collect()
}

fn name_problem(Problem { cause, effect, nodes, hint, .. }: Problem) -> NameProblem {
    NameProblem { text: format!("{cause}; {effect}"), nodes, hint }
}

/// Diagnoses all live nodes, since clients may connect from anywhere. In a large cell, diagnoses only this
/// node and the nodes that run the job.
async fn examine_nodes(examiner: &Examiner, service: Option<&Service>) -> Vec<NodeDiagnosis> {
    let cell = &examiner.cell;
    let me = examiner.cell.me();
    let mut nodes = cell.peers.alive();
    if nodes.len() > MAX_EXAMINED {
        let own: BTreeSet<NodeId> =
            service.iter().flat_map(|service| &service.members).map(|member| member.node).collect();
        nodes.retain(|node| own.contains(node));
    }
    let others = nodes.into_iter().filter(|node| *node != me).take(MAX_EXAMINED);
    let mut asked = cell.peers.ask_each(others, &ask::Diagnose, REQUEST_TIMEOUT);
    let mut examined = vec![examine(examiner).await];
    while let Some((_, answer)) = asked.next().await {
        // Unresponsive nodes are reported by `covey cell doctor`.
        if let Ok(node) = answer {
            examined.push(*node);
        }
    }
    examined.sort_by(|one, other| one.name.cmp(&other.name));
    examined
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use model::ids::{Generation, Version};
    use wire::service::Endpoint;

    use super::*;

    #[test]
    fn the_proxy_needs_no_numbered_port() {
        let proxy = Service {
            job: JobKey { owner: "root".into(), name: "covey-proxy".into() },
            host_network: true,
            ..Service::default()
        };
        let problems = service_problems(&proxy, "covey-proxy");
        assert!(!problems.iter().any(|problem| problem.text.starts_with("no port")), "{problems:?}");
    }

    #[test]
    fn a_job_is_not_reached_without_numbers_or_ready_tasks() {
        let endpoint = Endpoint {
            node: NodeId(1),
            generation: Generation { cell: 1, activation: 1, seq: 1 },
            version: Version { cell: 1, number: 1 },
            ports: BTreeMap::from([("pg".to_string(), 20000)]),
            address: None,
            since_ms: 0,
        };
        let well = Service {
            job: JobKey { owner: "ann".into(), name: "db".into() },
            address: Some(7),
            ports: BTreeMap::from([("pg".to_string(), Some(5432)), ("admin".to_string(), None)]),
            endpoints: BTreeMap::from([(0, endpoint)]),
            host_network: true,
            ..Service::default()
        };
        assert_eq!(service_problems(&well, "db"), []);
        let ill = Service {
            address: None,
            ports: BTreeMap::from([("pg".to_string(), None)]),
            endpoints: BTreeMap::new(),
            unready_since_ms: Some(1_777_896_000_000),
            ..well
        };
        let said: Vec<String> =
            service_problems(&ill, "db").into_iter().map(|problem| problem.text).collect();
        assert_eq!(
            said,
            [
                "db has no service address, because the cell has used up all of them",
                "no port of db has a number that others could use with its name",
                "no task of db has been ready since 2026-05-04T12:00:00.000Z, so nobody can connect to it by its name",
            ]
        );
    }
}
