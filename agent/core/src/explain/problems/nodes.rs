//! Node-level problems: a lost quorum, unresponsive nodes, blocked drains and the freeze.

use std::collections::{BTreeMap, BTreeSet};

use api::observe::summary::Condition;
use model::{
    fix::{Action, CellVerb, JobVerb, NodeVerb},
    ids::NodeId,
    obstacle::Infeasible,
    problem::{
        ProblemKind,
        Severity::{Broken, Waiting},
    },
};
use placement::view::{NodeStatus, NodeView, View};

use super::{Found, MAX_SEPARATE, counted, findings, jobs::main_obstacle, names, subject};
use crate::{
    explain::{doctor, documents::Seen},
    place::{
        PlacerCore,
        status::census::{Census, Counted},
    },
};

struct Cell<'a> {
    core: &'a PlacerCore,
    view: &'a View,
    seen: &'a Seen,
    /// The tasks that are lost or unknown, the most important first.
    missing: Vec<(&'a Census<'a>, &'a Counted<'a>)>,
}

pub(super) fn node_problems(core: &PlacerCore, seen: &Seen, jobs: &[Census<'_>]) -> Vec<Found> {
    let Some((_, view)) = core.view() else { return Vec::new() };
    // The tasks of system jobs do not move, so they need no other node.
    let tasks = jobs
        .iter()
        .filter(|job| !job.wanted.is_system())
        .flat_map(|job| job.tasks.iter().map(move |task| (job, task)));
    let mut missing: Vec<_> =
        tasks.filter(|(_, task)| matches!(task.condition, Condition::Lost | Condition::Unknown)).collect();
    missing.sort_by_key(|(job, _)| std::cmp::Reverse(job.wanted.job.as_ref().map_or(0, |job| job.priority)));
    let cell = Cell { core, view, seen, missing };
    let mut found = findings::reported_by_nodes(view);
    if seen.stale {
        found.push(cell.no_placer());
        return found;
    }
    let gone = cell.select(|_, node| node.status == NodeStatus::Gone);
    let suspect = cell.select(|id, node| {
        !gone.contains(id) && (node.status != NodeStatus::Live || !seen.alive.contains(id))
    });
    found.extend(findings::of_cell(core, view, seen));
    found.extend(cell.groups(gone).into_iter().map(|(subject, nodes)| cell.gone(subject, nodes)));
    found.extend(cell.groups(suspect).into_iter().map(|(subject, nodes)| cell.suspect(subject, nodes)));
    found.extend(cell.drains());
    found.extend(cell.freeze());
    found
}

impl Cell<'_> {
    fn select(&self, selects: impl Fn(&NodeId, &NodeView) -> bool) -> BTreeSet<NodeId> {
        self.view.nodes.iter().filter(|(id, node)| selects(id, node)).map(|(id, _)| *id).collect()
    }

    /// `n1`, `n1 and n2`, `n1, n2 and 38 more`.
    fn list(&self, nodes: &BTreeSet<NodeId>) -> String {
        match names(self.view, nodes)[..] {
            [a, b, c] => format!("{a}, {b} and {c}"),
            [a, b, _, ..] => format!("{a}, {b} and {} more", nodes.len() - 2),
            ref few => few.join(" and "),
        }
    }

    /// Groups nodes by their likely common cause, which is a zone or rack with more than half of its nodes
    /// affected. The remaining nodes form one group if there are many. Returns each group with its subject.
    fn groups(&self, mut nodes: BTreeSet<NodeId>) -> Vec<(String, BTreeSet<NodeId>)> {
        let mut groups = Vec::new();
        for label in ["zone", "rack"] {
            let mut domains: BTreeMap<_, (usize, BTreeSet<NodeId>)> = BTreeMap::new();
            for (id, node) in self.view.nodes.iter().take_while(|_| nodes.len() > 1) {
                let Some(value) = node.label(label) else { continue };
                let (size, affected) = domains.entry((value, node.label("zone"))).or_default();
                *size += 1;
                affected.extend(nodes.get(id));
            }
            for ((value, _), (size, affected)) in domains {
                let racks: BTreeSet<_> =
                    affected.iter().filter_map(|id| self.view.nodes.get(id)?.label("rack")).collect();
                if affected.len() > 1 && affected.len() * 2 > size && (label == "rack" || racks.len() != 1) {
                    nodes.retain(|id| !affected.contains(id));
                    groups.push((format!("{label} {value}"), affected));
                }
            }
        }
        let others = match nodes.len() > MAX_SEPARATE {
            true => vec![nodes],
            false => nodes.into_iter().map(|id| BTreeSet::from([id])).collect(),
        };
        groups.extend(others.into_iter().map(|nodes| (subject(self.view, &nodes), nodes)));
        groups
    }

    /// Attaches unresponsive nodes and their tasks to a problem, and returns the most important task. A task
    /// without a known copy may be on any node that has not reported.
    fn add_silent(&self, found: &mut Found, nodes: BTreeSet<NodeId>) -> Option<(&Census<'_>, &Counted<'_>)> {
        let mut views = nodes.iter().filter_map(|id| self.view.nodes.get(id));
        let is_unreported = views.any(|node| node.status == NodeStatus::NotReported);
        let mut first = None;
        for (job, task) in &self.missing {
            if task.copy.map_or(is_unreported, |copy| nodes.contains(&copy.id)) {
                found.jobs.insert(job.wanted.uid());
                found.problem.tasks += task.count;
                first = first.or(Some((*job, *task)));
            }
        }
        let heard_ms = nodes.iter().filter_map(|id| self.core.last_heard_ms(*id)).min();
        found.problem.since_ms = heard_ms.map(|ms| self.seen.now.wall_at(ms));
        found.nodes = nodes;
        first
    }

    /// Reports the missing placer, and includes all unresponsive nodes in that one problem.
    fn no_placer(&self) -> Found {
        let silent = self.select(|_, node| node.status != NodeStatus::Live);
        let answering = self.seen.voters.difference(&silent).count();
        let silent_names = names(self.view, &silent).into_iter().map(String::from).collect();
        let mut problem = doctor::without_placer(answering, self.seen.voters.len(), silent_names);
        problem.cause += &format!("; {}", problem.effect);
        let lacks_majority = problem.kind == ProblemKind::NoMajority;
        let subject = if lacks_majority { "voters" } else { "placer" };
        let mut found = Found::about(subject.into(), problem);
        found.fix(CellVerb::Doctor, "shows which voters to bring back, and why they do not answer");
        if lacks_majority {
            found.fix(Action::covey(["node", "reach", "ADDRESSES"]), "if the other nodes have new addresses");
            found.fix(Action::covey(["cell", "recover"]), "on a remaining voter, and only if the others never come back; it can lose the latest changes");
        }
        // Only a placer can tell a task that waits from one that runs on a silent node.
        if let Some((job, _)) = self.add_silent(&mut found, silent) {
            let key = &job.wanted.key;
            let tasks = counted(found.problem.tasks as usize, "task");
            let jobs = match found.jobs.len() {
                ..=1 => key.to_string(),
                all => format!("{key} and {}", counted(all - 1, "more job")),
            };
            found.problem.cause += &format!("; not running on any node that answers: {tasks} of {jobs}");
            found.fix(CellVerb::ListTasks, "lists them as unknown: they wait, or run on a silent node");
        }
        found
    }

    fn gone(&self, subject: String, nodes: BTreeSet<NodeId>) -> Found {
        let (is, its) = if nodes.len() == 1 { ("is", "its") } else { ("are", "their") };
        let mut cause = format!("{} {is} gone", self.list(&nodes));
        if nodes.iter().filter_map(|id| self.view.nodes.get(id)).all(|node| node.is_shutting_down()) {
            cause += " after a shutdown";
        }
        let is_planned = nodes.iter().filter_map(|id| self.view.nodes.get(id)).all(|node| node.draining);
        let mut found = Found::new(Broken, ProblemKind::NodesGone, subject, cause);
        match self.add_silent(&mut found, nodes) {
            Some((job, task)) => {
                let key = &job.wanted.key;
                let tasks = found.problem.tasks;
                let has = if tasks == 1 { "has" } else { "have" };
                let why = main_obstacle(task).map(|why| format!(" ({key}/{}: {why})", task.index));
                found.problem.cause += &format!("; {tasks} of {its} tasks {has} no other node");
                found.problem.cause.extend(why);
                found.fix(JobVerb::Why.on(key), "shows what would make the most important task run");
            }
            None if is_planned => {
                found.problem.severity = Waiting;
                found.problem.cause += " after a drain";
            }
            None => {}
        }
        match found.nodes.len() {
            1 => {
                let name = found.problem.subject.clone();
                found.fix(
                    NodeVerb::Events.on(&name),
                    "shows what happened; check its power, network and agent",
                );
                found.fix(Action::covey(["node", "reach", "ADDRESS"]), "if it has a new address");
                found.fix(
                    NodeVerb::Remove.on(&name),
                    "only if it never comes back; this gives up its volumes",
                );
            }
            _ => found
                .fix(CellVerb::Doctor, "shows whether any node reaches them; check their power and network"),
        }
        found
    }

    fn suspect(&self, subject: String, nodes: BTreeSet<NodeId>) -> Found {
        let cause = format!(
            "no response from {}; if that lasts, the tasks there move to other nodes",
            self.list(&nodes)
        );
        let mut found = Found::new(Waiting, ProblemKind::NodesSuspect, subject, cause);
        self.add_silent(&mut found, nodes);
        found.fix(CellVerb::Doctor, "tests the connections between nodes");
        found
    }

    /// One problem for all drains that do not end by themselves.
    fn drains(&self) -> Option<Found> {
        let blocked = &self.core.plan()?.blocked;
        let drained =
            self.view.nodes.iter().filter(|(_, node)| node.draining && node.status == NodeStatus::Live);
        let copies = drained.flat_map(|(id, node)| node.tasks.values().map(move |copy| (*id, node, copy)));
        let (intent, _) = self.core.view()?;
        let stuck: Vec<_> = copies
            // The task of a system job stops by itself once the other tasks have left.
            .filter(|(_, _, copy)| !intent.by_uid(copy.key.uid).is_some_and(|job| job.is_system()))
            .filter_map(|(id, node, copy)| {
                let lasting = blocked.get(&copy.key)?.iter().filter(|obstacle| !obstacle.reason.is_passing());
                Some((id, node, copy, lasting.min_by_key(|o| (o.reason == Infeasible::Draining, &o.reason))?))
            })
            .collect();
        let (_, node, copy, why) = stuck.first()?;
        let nodes = stuck.iter().map(|(id, ..)| *id).collect();
        let tasks = counted(stuck.len(), "task");
        let cause =
            format!("the drain waits for {tasks} that cannot move ({}/{}: {why})", copy.job, copy.key.index);
        let mut found = Found::new(Waiting, ProblemKind::DrainBlocked, subject(self.view, &nodes), cause);
        found.nodes = nodes;
        found.problem.tasks = stuck.len() as u32;
        found.jobs = stuck.iter().map(|(_, _, copy, _)| copy.key.uid).collect();
        let mut obstacles = blocked.get(&copy.key)?.iter();
        if obstacles.any(|obstacle| matches!(obstacle.reason, Infeasible::Volume { .. })) {
            found.fix(
                JobVerb::MoveVolumes.with_options(&copy.job, copy.key.index, &["NODE"]),
                "moves the task with its data",
            );
        }
        if matches!(why.reason, Infeasible::NoHandover(_)) {
            found.fix(CellVerb::ListVolumes, "shows the state of both copies");
        } else if node.drain_deadline_ms.is_none() {
            found.fix(
                Action::Drain { node: node.name.clone(), deadline_minutes: 10 },
                "stops the tasks that have not moved by then",
            );
        }
        found.fix(NodeVerb::Undrain.on(&node.name), "ends the drain");
        Some(found)
    }

    fn freeze(&self) -> Option<Found> {
        let waiting = self.core.waiting_for_thaw().filter(|waiting| !waiting.jobs.is_empty())?;
        let (intent, _) = self.core.view()?;
        let counts = [(waiting.tasks, "task"), (waiting.updates, "update"), (waiting.schedules, "schedule")];
        let counts: Vec<_> =
            counts.iter().filter(|(n, _)| *n > 0).map(|(n, noun)| counted(*n, noun)).collect();
        let jobs = waiting.jobs.iter().filter_map(|uid| intent.by_uid(*uid)).take(MAX_SEPARATE);
        let first = &jobs.clone().next()?.key;
        let jobs: Vec<String> = jobs.map(|job| job.key.to_string()).collect();
        let more = waiting.jobs.len() - jobs.len();
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let cause = format!("waiting for its end: {}, of {}{more}", counts.join(", "), jobs.join(", "));
        let mut found = Found::new(Waiting, ProblemKind::Freeze, "freeze".into(), cause);
        found.fix(CellVerb::Thaw, "ends the freeze");
        found.problem.tasks = waiting.tasks as u32;
        found.jobs = waiting.jobs;
        found.problem.since_ms = intent.freeze.as_ref().map(|freeze| freeze.since_ms);
        found.fix(JobVerb::Why.on(first), "shows what is waiting, and how to resume only that");
        Some(found)
    }
}
