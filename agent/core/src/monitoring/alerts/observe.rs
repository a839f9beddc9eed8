//! Evaluates alert rules against the cell's problems and the tasks' metrics.

use std::collections::{BTreeMap, BTreeSet};

use ledger::{ActiveRule, AlertKey, Ledger, ROOT, Subject};
use model::{
    ids::{JobKey, NodeId},
    job::monitoring::{AlertSeverity, Condition},
    problem::{Problem, ProblemKind, Severity},
};
use placement::view::{NodeStatus, View};
use wire::observe::monitoring::RuleFigures;

use super::{Observation, Sign};

/// A problem, with the jobs and nodes that it affects.
#[derive(Debug, Clone)]
pub struct Affected {
    pub problem: Problem,
    /// The affected jobs. A scheduled run is attributed to the job that defines the schedule.
    pub jobs: BTreeSet<JobKey>,
    /// The names of the affected nodes. Empty for a job problem.
    pub nodes: Vec<String>,
    /// Whether this is a job problem, as opposed to a node or cell problem.
    pub is_of_jobs: bool,
}

/// The metric results that the nodes have reported for the rules.
#[derive(Debug, Default)]
pub struct Figures {
    by_rule: BTreeMap<(JobKey, String), RuleFigures>,
    /// For each job, the name of a node that has one of its tasks but did not respond.
    silent: BTreeMap<JobKey, String>,
}

impl Figures {
    /// Merges in the results of more tasks.
    pub fn add(&mut self, figures: impl IntoIterator<Item = RuleFigures>) {
        for one in figures {
            let key = (one.job.clone(), one.rule.clone());
            match self.by_rule.get_mut(&key) {
                Some(sum) => sum.add(one),
                None => drop(self.by_rule.insert(key, one)),
            }
        }
    }

    /// Records that a node with tasks of these jobs did not respond.
    pub fn add_silent(&mut self, node: &str, jobs: BTreeSet<JobKey>) {
        self.silent.extend(jobs.into_iter().map(|job| (job, node.to_owned())));
    }

    /// Returns one aggregated result for each rule and job.
    pub fn into_sums(self) -> Vec<RuleFigures> {
        self.by_rule.into_values().collect()
    }
}

/// Maps each node that is not gone to the subset of `jobs` with tasks on it. Nodes without such tasks are
/// omitted.
pub fn nodes_with(view: &View, jobs: &BTreeSet<JobKey>) -> BTreeMap<NodeId, BTreeSet<JobKey>> {
    let owners: BTreeSet<&String> = jobs.iter().map(|job| &job.owner).collect();
    let present = view.nodes.iter().filter(|(_, node)| node.status != NodeStatus::Gone);
    let all = present.map(|(id, node)| {
        let tasks = node.tasks.values().filter(|task| owners.contains(&task.job.owner));
        (*id, tasks.map(|task| task.job.base()).filter(|job| jobs.contains(job)).collect::<BTreeSet<_>>())
    });
    all.filter(|(_, own)| !own.is_empty()).collect()
}

/// Evaluates all rules except those about the proxy. `problems` must be sorted with the most severe first.
pub fn observe(
    ledger: &Ledger,
    rules: &[ActiveRule],
    problems: &[Affected],
    figures: &Figures,
) -> Vec<Observation> {
    let mut by_kind: BTreeMap<String, Vec<&Affected>> = BTreeMap::new();
    for one in problems {
        by_kind.entry(one.problem.kind.to_string()).or_default().push(one);
    }
    let mut seen = Vec::new();
    for rule in rules.iter().filter(|it| !it.rule.is_about_proxy()) {
        let Condition::Problem(kinds) = &rule.rule.condition else {
            seen.extend(observe_metric(ledger, rule, figures));
            continue;
        };
        for one in kinds.iter().filter_map(|kind| by_kind.get(kind)).flatten() {
            let is_broken = one.problem.severity == Severity::Broken;
            let severity = if is_broken { AlertSeverity::Critical } else { AlertSeverity::Warning };
            let says =
                |subject| observation(rule, subject, Sign::Problem, severity, one.problem.cause.clone());
            seen.extend(subjects(rule, one).into_iter().map(says));
        }
    }
    seen
}

pub(super) fn observation(
    ActiveRule { owner, rule, .. }: &ActiveRule,
    subject: Subject,
    sign: Sign,
    severity: AlertSeverity,
    text: String,
) -> Observation {
    let key = AlertKey { owner: owner.clone(), rule: rule.name.clone(), subject };
    Observation { key, sign, for_ms: rule.for_ms, severity: rule.severity.unwrap_or(severity), text }
}

/// Splits a problem into alert subjects. `covey why` groups jobs and nodes by cause, but those groups change,
/// and alerts need stable ids.
fn subjects(rule: &ActiveRule, one: &Affected) -> Vec<Subject> {
    let is_of_placer = matches!(one.problem.kind, ProblemKind::NoMajority | ProblemKind::NoPlacer);
    match rule.job() {
        Some(job) => one.jobs.contains(&job).then_some(Subject::Job(job)).into_iter().collect(),
        None if one.is_of_jobs => {
            let own = one.jobs.iter().filter(|job| rule.owner == ROOT || job.owner == rule.owner);
            own.cloned().map(Subject::Job).collect()
        }
        None if is_of_placer => vec![Subject::Cell("cell".into())],
        None if one.nodes.is_empty() => vec![Subject::Cell(one.problem.subject.clone())],
        None => one.nodes.iter().cloned().map(Subject::Node).collect(),
    }
}

fn observe_metric(ledger: &Ledger, rule: &ActiveRule, figures: &Figures) -> Option<Observation> {
    let job = rule.job()?;
    let record = ledger.jobs.get(&job).filter(|record| !record.is_ended())?;
    let said = figures.by_rule.get(&(job.clone(), rule.rule.name.clone()));
    let within = said.map_or(0, |said| said.within);
    let is_service = !record.is_batch() && record.desired_indexes().next().is_some();
    let missing = Sign::NoFigure { is_fault: is_service && within == 0 };
    let may_sleep = || {
        let has_zero = record.job().is_ok_and(|job| job.scaling.as_ref().is_some_and(|range| range.min == 0));
        has_zero && !record.is_pinned()
    };
    let (sign, text) = match (said, figures.silent.get(&job)) {
        (Some(said), _) if said.above > 1 => (
            Sign::Above { held_ms: said.held_ms },
            format!("{}; likewise {} more", said.text, said.above - 1),
        ),
        (Some(said), _) if said.above == 1 => (Sign::Above { held_ms: said.held_ms }, said.text.clone()),
        (_, Some(node)) => (missing, format!("no data from {node}, which does not respond")),
        _ if within > 0 => (Sign::Within, String::new()),
        (Some(said), None) => (missing, format!("no task reports a value; {}", said.text)),
        (None, None) if is_service && !may_sleep() => {
            (missing, "no task reports a value: no task with metrics is running".into())
        }
        (None, None) => return None,
    };
    Some(observation(rule, Subject::Job(job), sign, AlertSeverity::Warning, text))
}
