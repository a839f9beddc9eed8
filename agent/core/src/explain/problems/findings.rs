//! The results of the checks in `doctor`: those that nodes have reported about themselves, and those that concern the
//! whole cell.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ids::{JobKey, NodeId},
    problem::{Fix, Problem, ProblemKind, Severity},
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
            None if problem.kind == ProblemKind::Firewall && opens_firewall(&problem.hint) => {
                firewall(subject(view, &nodes), problem)
            }
            // A worker must not be able to raise the alert of any kind that it chooses.
            None => {
                let finding = Problem { kind: ProblemKind::Finding, ..with_command(problem.clone()) };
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
            found.problem.fixes.extend(fix_for_job(&problem.hint, &format!("{owner}/{job}")));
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
        Found::about(subject.into(), with_command(problem))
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

/// Takes the command out of a node's hint about a job, so that it can be pasted. A hint may come from a worker, so the
/// command may only restart one task or set the grace period.
fn fix_for_job(hint: &str, job: &str) -> Option<Fix> {
    let (before, rest) = hint.split_once(" with `")?;
    let (command, after) = rest.split_once('`')?;
    let beginnings = [format!("covey restart {job}/"), format!("covey set {job} task.grace=")];
    let value = beginnings.iter().find_map(|beginning| command.strip_prefix(beginning))?;
    let is_safe = is_plain(job) && is_plain(value) && !job.starts_with('-');
    is_safe.then(|| Fix { command: command.to_owned(), text: format!("{before}{after}") })
}

fn is_plain(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
}

/// Offers the command that a hint names on a line of its own, so that it can be pasted. A hint may come from a worker,
/// so only known commands are offered. Those that can lose data or lock somebody out stay in the hint, with their conditions.
fn with_command(problem: Problem) -> Problem {
    const WITH_NAME: [(&str, &str); 2] =
        [("covey node prune ", "stops these containers"), ("covey why ", "shows more")];
    const FIXED: [(&str, &str); 4] = [
        ("covey image prune", "deletes unused images"),
        ("covey cell upgrade BINARY", "upgrades all nodes"),
        ("covey cell upgrade --abort", "cancels the upgrade"),
        ("covey volume store URL --password-file FILE", "sets where backups are stored"),
    ];
    let hint = problem.hint.clone();
    let is_name = |text: &str| is_plain(text) && !text.starts_with('-');
    let named = WITH_NAME.iter().find(|(beginning, _)| hint.strip_prefix(*beginning).is_some_and(is_name));
    match (named, FIXED.iter().find(|(command, _)| hint.contains(*command))) {
        (Some((_, text)), _) => problem.with_fix(hint, *text),
        (None, Some((command, text))) if hint == *command => problem.with_fix(hint, *text),
        (None, Some((command, text))) => {
            problem.with_fix(*command, *text).with_fix("covey cell doctor", hint)
        }
        (None, None) => problem,
    }
}

/// Offers the commands of a firewall on a line of their own, so that they can be pasted.
fn firewall(subject: String, reported: &Problem) -> Found {
    let problem = Problem { kind: ProblemKind::Finding, ..reported.clone() }
        .with_fix("covey cell doctor", "checks the firewalls of all nodes")
        .with_fix(
            &reported.hint,
            "as root on that node; lowers security: the firewall no longer filters tasks or covey's port",
        );
    Found::about(subject, problem)
}

/// A hint may come from a worker, so only these exact commands are offered.
fn opens_firewall(hint: &str) -> bool {
    const COMMANDS: [&str; 7] = [
        "ufw allow in on cv+",
        "ufw route allow in on cv+",
        "ufw route allow out on cv+",
        "ufw allow 7411/udp",
        "firewall-cmd --permanent --add-port=7411/udp",
        "firewall-cmd --permanent --zone=trusted --add-interface=cv+",
        "firewall-cmd --reload",
    ];
    hint.split("; ").all(|command| COMMANDS.contains(&command))
}

/// A node reports a tenant's limit as a note, because the node itself is healthy. The tenant has to wait, though.
fn tenant_limit(owner: &str, reported: &Problem) -> Found {
    let command = if is_limit_command(&reported.hint) { reported.hint.as_str() } else { "covey cell doctor" };
    let raises = command.starts_with("covey user quota");
    let problem = Problem { severity: Severity::Waiting, kind: ProblemKind::TenantLimit, ..reported.clone() };
    let text = if raises { "lets an admin raise the limit" } else { "shows more" };
    Found::about(owner.to_owned(), problem.with_fix(command, text))
}

/// A hint may come from a worker, and an admin will paste it into a shell or run it from the web page.
fn is_limit_command(hint: &str) -> bool {
    let is_known =
        hint.starts_with("covey user quota set ") || hint.starts_with("covey report events --about ");
    // With a further word, the command could set the quota of a band.
    let is_short = hint.split(' ').count() <= 6;
    is_known && is_short && hint.chars().all(|c| c.is_ascii_alphanumeric() || " ._-=".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_commands_in_a_hint_get_a_line_of_their_own() {
        let offered = |hint: &str| -> Vec<String> {
            let problem = with_command(Problem { hint: hint.into(), ..Problem::default() });
            problem.fixes.into_iter().map(|fix| fix.command).collect()
        };
        assert_eq!(offered("covey node prune n1"), ["covey node prune n1"]);
        assert_eq!(
            offered("delete files; covey image prune --all"),
            ["covey image prune", "covey cell doctor"]
        );
        assert!(offered("covey node prune n1; reboot").is_empty() && offered("covey node rm n1").is_empty());
    }

    #[test]
    fn a_node_cannot_suggest_a_command_of_its_choice() {
        let offered = |command: &str| fix_for_job(&format!("fix it with `{command}`"), "ann/db").is_some();
        assert!(offered("covey restart ann/db/0") && offered("covey set ann/db task.grace=1m"));
        assert!(
            !offered("covey set ann/db task.grace=1m task.image=x") && !offered("covey restart bob/db/0")
        );
        assert!(opens_firewall("ufw allow in on cv+; ufw route allow out on cv+; ufw allow 7411/udp"));
        assert!(!opens_firewall("ufw allow in on cv+; ufw disable") && !opens_firewall(""));
        assert!(is_limit_command("covey user quota set ann node-disk=SIZE"));
        assert!(is_limit_command("covey report events --about n1"));
        assert!(!is_limit_command("covey node drain n1"));
        assert!(!is_limit_command("covey user quota set ann production cpu=0"));
        assert!(!is_limit_command("covey user quota set ann; reboot"));
    }
}
