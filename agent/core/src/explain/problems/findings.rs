//! The results of the checks in `doctor`: those that nodes have reported about themselves, and those that concern the
//! whole cell.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ids::{JobKey, NodeId},
    problem::{Problem, ProblemKind, Severity},
};
use placement::view::{NodeStatus, View};
use wire::diagnosis::NodeDiagnosis;

use super::{Found, counted, subject};
use crate::{
    explain::{
        doctor::{self, CellFacts},
        documents::Seen,
    },
    place::PlacerCore,
};

/// Returns the problems that live nodes have reported. Those with the same kind and topic are merged.
pub(super) fn reported_by_nodes(view: &View) -> Vec<Found> {
    let is_live = |id: &NodeId| view.nodes.get(id).map(|node| node.status == NodeStatus::Live);
    let mut groups: BTreeMap<_, (&Problem, BTreeSet<NodeId>)> = BTreeMap::new();
    for (id, node) in view.nodes.iter().filter(|(_, node)| node.status == NodeStatus::Live) {
        for problem in node.info.iter().flat_map(|info| &info.findings) {
            let about = match (problem.kind, problem.peer) {
                // This is listed as a problem of the job.
                (ProblemKind::BackupPause, _) => continue,
                (_, None) => *id,
                // A relayed path works, and both of its ends report it. The list of nodes shows it instead.
                (ProblemKind::Relayed, _) => continue,
                // A node with a wrong clock cannot report, so the placer's node does that for it.
                (ProblemKind::Clock, Some(peer)) if is_live(&peer) == Some(false) => peer,
                (ProblemKind::Clock, _) => continue,
                (_, Some(peer)) if is_live(&peer) == Some(true) => *id,
                _ => continue,
            };
            let key = (problem.kind, problem.severity, &problem.owner, &problem.topic);
            groups.entry(key).or_insert((problem, BTreeSet::new())).1.insert(about);
        }
    }
    let merge = |(problem, nodes): (&Problem, BTreeSet<NodeId>)| {
        let mut found = match &problem.owner {
            Some(owner) => tenant_limit(owner, problem),
            // A worker must not be able to raise the alert of any kind that it chooses.
            None => {
                let finding = Problem { kind: ProblemKind::Finding, ..problem.clone() };
                Found::about(subject(view, &nodes), finding)
            }
        };
        if matches!(problem.kind, ProblemKind::VolumeFull | ProblemKind::Killed | ProblemKind::TaskNetwork)
            && let Some((owner, job)) = problem.topic.as_ref().and_then(|topic| topic.split_once('/'))
        {
            found.problem = found.problem.of_job(&JobKey { owner: owner.to_owned(), name: job.to_owned() });
            found.problem.subject = job.to_owned();
            found.problem.job = Some(job.to_owned());
            found.problem.owner = Some(owner.to_owned());
        }
        if nodes.len() > 1 {
            found.problem.cause += &format!("; likewise {}", counted(nodes.len() - 1, "more node"));
        }
        Found { nodes, ..found }
    };
    groups.into_values().map(merge).collect()
}

/// Returns the problems of the cell as a whole. It needs a placer.
pub(super) fn of_cell(core: &PlacerCore, view: &View, seen: &Seen) -> Vec<Found> {
    let facts = facts(view, seen);
    let mut problems = doctor::without_probes(&facts);
    // The placer holds a lease, so it has a majority even if the voters have not all reported yet.
    problems.retain(|problem| !matches!(problem.kind, ProblemKind::NoMajority | ProblemKind::NoPlacer));
    if !facts.promised.is_empty() && view.all_reported() {
        problems.extend(doctor::unmet_promise(&facts.promised, &view.capacity()));
    }
    problems.extend(core.brake().filter(|brake| brake.waiting_tasks > 0).map(doctor::brake));
    problems.extend(doctor::failing_domains(&seen.ledger, seen.now.wall_ms));
    let with_subject = |problem: Problem| {
        let subject = match problem.kind {
            ProblemKind::Promised => "quotas",
            ProblemKind::Brake => "brake",
            ProblemKind::Receiver => "receivers",
            ProblemKind::Domain | ProblemKind::Certificate | ProblemKind::Proxy => "domains",
            _ => "cell",
        };
        Found::about(subject.into(), problem)
    };
    problems.into_iter().map(with_subject).collect()
}

/// Returns what the placer knows without asking the nodes.
fn facts(view: &View, seen: &Seen) -> CellFacts {
    let live = view.nodes.iter().filter(|(_, node)| node.status == NodeStatus::Live);
    let examined = live.filter_map(|(id, node)| {
        let info = node.info.as_ref()?;
        let diagnosis = NodeDiagnosis {
            node: *id,
            name: info.name.clone(),
            version: info.version.clone(),
            ledger_level: info.ledger_level,
            voter: seen.voters.contains(id),
            is_placer: seen.placer == Some(*id),
            ..NodeDiagnosis::default()
        };
        Some((*id, diagnosis))
    });
    CellFacts {
        now_ms: seen.now.wall_ms,
        voters: seen.voters.clone(),
        examined: examined.collect(),
        ..CellFacts::of_ledger(&seen.ledger)
    }
}

/// A node reports a tenant's limit as a note, because the node itself is healthy. The tenant has to wait, though.
fn tenant_limit(owner: &str, reported: &Problem) -> Found {
    let problem = Problem { severity: Severity::Waiting, kind: ProblemKind::TenantLimit, ..reported.clone() };
    Found::about(owner.to_owned(), problem)
}
