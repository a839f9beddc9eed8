//! Explains, for `covey why`, why a job cannot be reached by its name.

use std::collections::BTreeSet;

use agent_control::doctor::{Examiner, examine};
use agent_core::explain::doctor::{self, Severity};
use agent_member::peers::REQUEST_TIMEOUT;
use api::documents::why::{NameProblem, Why};
use host::clock;
use model::{
    ids::{JobKey, NodeId},
    job::Template,
};
use wire::{
    diagnosis::NodeDiagnosis,
    peer_request::{PeerRequest, PeerResponse},
    service::Service,
};

/// The maximum number of other nodes to examine. In a cell larger than this, only nodes that run the job are
/// considered.
const MAX_EXAMINED: usize = 32;

/// Finds what keeps others from reaching the job by its name. Returns `None` for a stopped job.
pub(crate) async fn problems(
    examiner: &Examiner,
    job: &JobKey,
    asker: &str,
    tasks: &[Why],
) -> Option<Vec<NameProblem>> {
    let ledger = examiner.cell.state();
    let record = ledger.jobs.get(job).filter(|record| !record.stopped)?;
    let listed = examiner.local_services.borrow().list.get(job).filter(|job| !job.ports.is_empty()).cloned();
    let service_job = record
        .job()
        .ok()
        .filter(|job| job.kind == Kind::Service || job.kind == Kind::System && !job.task.ports.is_empty());
    // If any task has obstacles, those are what the user is asking about.
    let well_job = service_job.filter(|_| tasks.iter().all(|task| task.obstacles.is_empty()));
    let name = if job.owner == asker { job.name.clone() } else { job.to_string() };
    let mut problems = match &listed {
        Some(service) => service_problems(service, &name),
        None if well_job.is_some() => vec![without_ports(&name)],
        None => Vec::new(),
    };
    if let Some(service) = listed {
        if service.endpoints.is_empty() && well_job.is_some_and(|job| job.task.container.network.is_host()) {
            problems.extend(service.ports.keys().next().map(|port| not_listening(&name, port)));
        }
        problems.extend(node_problems(&examine_nodes(examiner, &service).await));
    }
    Some(problems)
}

fn problem(text: String, hint: String) -> NameProblem {
    NameProblem { text, nodes: Vec::new(), hint }
}

fn without_ports(name: &str) -> NameProblem {
    let text = format!("{name} has no ports, so nobody can connect to it by its name");
    problem(text, "to accept connections, list its ports in the job file, such as ports = [\"http\"]".into())
}

fn not_listening(name: &str, port: &str) -> NameProblem {
    let text = format!("{name} uses the network of its node, so it must listen on ${{PORT_{port}}}");
    problem(text, format!("for a program with a fixed port: covey set {name} task.network=private"))
}

/// Returns the problems that are evident from the job's entry in the service list.
fn service_problems(service: &Service, name: &str) -> Vec<NameProblem> {
    let mut problems = Vec::new();
    if service.address.is_none() {
        problems.push(problem(
            format!("{name} has no address yet: a voter of the cell runs a version without names"),
            "upgrade it; `covey doctor` says which".into(),
        ));
    }
    if service.ports.values().all(Option::is_none) {
        let port = service.ports.keys().next().map_or("http", String::as_str);
        problems.push(problem(
            format!("no port of {name} has a number that others could use with its name"),
            format!(
                "give it one in the job file: ports = [\"{port}=8080\"]; or use the addresses of `covey endpoints {name}`"
            ),
        ));
    }
    if service.endpoints.is_empty() {
        let since =
            service.unready_since_ms.map_or(String::new(), |ms| format!(" since {}", clock::rfc3339(ms)));
        problems.push(problem(
            format!("no task of {name} has been ready{since}, so nobody can connect to it by its name"),
            format!("`covey tasks {name}` shows their states, `covey events --job {name}` failed checks"),
        ));
    }
    problems
}

/// Returns the problems that prevent nodes from resolving or serving names.
fn node_problems(nodes: &[NodeDiagnosis]) -> Vec<NameProblem> {
    let findings = nodes.iter().flat_map(doctor::name_findings);
    let problems = findings.filter(|finding| finding.severity == Severity::Problem);
    let item = |doctor::Finding { text, means, nodes, hint, .. }| NameProblem {
        text: format!("{text}; {means}"),
        nodes,
        hint,
    };
    problems.map(item).collect()
}

/// Diagnoses all live nodes, since clients may connect from anywhere. In a large cell, diagnoses only this
/// node and the nodes that run the job.
async fn examine_nodes(examiner: &Examiner, service: &Service) -> Vec<NodeDiagnosis> {
    let cell = &examiner.cell;
    let me = examiner.cell.me();
    let mut nodes = cell.peers.alive();
    if nodes.len() > MAX_EXAMINED {
        let own: BTreeSet<NodeId> = service.endpoints.values().map(|endpoint| endpoint.node).collect();
        nodes.retain(|node| own.contains(node));
    }
    let others = nodes.into_iter().filter(|node| *node != me).take(MAX_EXAMINED);
    let mut asked = cell.peers.ask_each(others, &PeerRequest::Diagnose, REQUEST_TIMEOUT);
    let mut examined = vec![examine(examiner).await];
    while let Some((_, answer)) = asked.next().await {
        // Unresponsive nodes are reported by `covey doctor`.
        if let Ok(PeerResponse::Diagnosis(node)) = answer {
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
    fn a_job_is_not_reached_without_numbers_or_ready_tasks() {
        let endpoint = Endpoint {
            node: NodeId(1),
            generation: Generation { cell: 1, activation: 1, seq: 1 },
            version: Version { cell: 1, number: 1 },
            ports: BTreeMap::from([("pg".to_string(), 20000)]),
            since_ms: 0,
        };
        let well = Service {
            job: JobKey { owner: "ann".into(), name: "db".into() },
            address: Some(7),
            ports: BTreeMap::from([("pg".to_string(), Some(5432)), ("admin".to_string(), None)]),
            endpoints: BTreeMap::from([(0, endpoint)]),
            starting: false,
            unready_since_ms: None,
            stack: None,
            published: Vec::new(),
            moved_ports: Vec::new(),
            closed: true,
            reached: Vec::new(),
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
                "db has no address yet: a voter of the cell runs a version without names",
                "no port of db has a number that others could use with its name",
                "no task of db has been ready since 2026-05-04T12:00:00.000Z, so nobody can connect to it by its name",
            ]
        );
    }
}
