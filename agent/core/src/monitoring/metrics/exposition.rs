//! The agent's own metrics, in Prometheus' text format (docs/api.md). Units are base units, and the label of a job is `job_name`,
//! since Prometheus sets `job` itself.

use std::{collections::BTreeMap, fmt::Write as _};

use api::observe::summary::CellSummary;
use ledger::Ledger;
use model::{
    job::Band,
    problem::Problem,
    resources::{CPU, DISK, MEMORY, Resources},
    task::{Report, ResourcePressure, State},
};
use serde_json::json;
use wire::peer_request::NodeSnapshot;

/// For each resource: its name in documents, its name in metrics, the metric's unit, and the divisor that
/// converts to that unit.
const RESOURCES: [(&str, &str, &str, f64); 3] =
    [(CPU, "cpu", "cores", 1000.0), (MEMORY, "memory", "bytes", 1.0), (DISK, "disk", "bytes", 1.0)];

/// What a node knows of its cell without the placer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Membership {
    /// The number of members that this node sees as alive, including itself.
    pub alive: usize,
    pub voters: usize,
    pub alive_voters: usize,
    /// Whether this node knows of a live placer.
    pub has_placer: bool,
}

type Labels = Vec<(&'static str, String)>;

#[derive(Default)]
struct Page(String);

impl Page {
    /// Adds a metric with its series. Names that end in `_total` are counters, and all others are gauges.
    fn add(&mut self, name: &str, help: &str, series: impl IntoIterator<Item = (Labels, f64)>) {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.0, "# HELP covey_{name} {help}\n# TYPE covey_{name} {kind}");
        for (labels, value) in series {
            let quoted = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let labels: Vec<String> =
                labels.iter().map(|(name, it)| format!("{name}=\"{}\"", quoted(it))).collect();
            let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
            // Writing to a `String` cannot fail.
            let _ = writeln!(self.0, "covey_{name}{labels} {value}");
        }
    }

    /// `covey_SCOPE_RESOURCE_WHAT_UNIT` for each resource that an item has.
    fn add_resources(&mut self, scope: &str, what: &str, help: &str, items: &[(Labels, &Resources)]) {
        for (key, name, unit, per_unit) in RESOURCES {
            let amount = |(labels, all): &(Labels, &Resources)| {
                let amount = all.0.get(key).copied().or((key != DISK).then_some(0))?;
                Some((labels.clone(), amount as f64 / per_unit))
            };
            self.add(&format!("{scope}_{name}_{what}_{unit}"), help, items.iter().filter_map(amount));
        }
    }

    fn add_pressure(&mut self, scope: &str, items: &[(Labels, ResourcePressure)]) {
        let shares = |(labels, it): &(Labels, ResourcePressure)| {
            let waits = [it.waits_for_cpu_permille, it.waits_for_memory_permille, it.waits_for_io_permille];
            let each = ["cpu", "memory", "io"].into_iter().zip(waits);
            let each =
                each.filter_map(|(name, it)| Some((with(labels, "resource", name), it? as f64 / 1000.0)));
            each.collect::<Vec<_>>()
        };
        let help = "Share of time in which a process waited for the resource.";
        self.add(&format!("{scope}_pressure_ratio"), help, items.iter().flat_map(shares));
    }
}

fn with(labels: &Labels, name: &'static str, value: &str) -> Labels {
    labels.iter().cloned().chain([(name, value.to_owned())]).collect()
}

fn flag(is_set: bool) -> f64 {
    u8::from(is_set).into()
}

/// Renders a node's metrics. On the placer, `survey` provides the cell summary and all problems.
pub fn page(
    own: &NodeSnapshot,
    ledger: &Ledger,
    cell: Membership,
    survey: Option<(&CellSummary, &[Problem])>,
) -> String {
    let mut page: Page = Page::default();
    let node: Labels = vec![("node", own.node.name.clone())];
    let cell_name = ledger.cell.as_ref().map_or("", |cell| &cell.name);
    let info = with(&with(&node, "cell", cell_name), "version", &own.node.version);
    page.add("node_info", "The node, its cell and its version of covey.", [(info, 1.0)]);
    let is_draining = ledger.roster.get(&own.node.id).is_some_and(|member| member.draining);
    for (name, help, value) in [
        ("node_voter", "1 if the node votes.", flag(own.voter)),
        ("node_placer", "1 if the node is the placer.", flag(survey.is_some())),
        ("node_draining", "1 if the node is drained, or being drained.", flag(is_draining)),
        ("node_ledger_index", "The last entry of the ledger that the node has applied.", own.applied as f64),
        ("cell_members", "Nodes in the roster.", ledger.roster.len() as f64),
        ("cell_members_alive", "Members that this node sees alive.", cell.alive as f64),
        ("cell_has_placer", "1 if this node knows a placer that is alive.", flag(cell.has_placer)),
    ] {
        page.add(name, help, [(node.clone(), value)]);
    }
    let of_voter = |count: usize| own.voter.then(|| (node.clone(), count as f64));
    page.add("cell_voters", "Number of voters. Reported only by voters.", of_voter(cell.voters));
    page.add("cell_voters_alive", "Voters that this node sees alive.", of_voter(cell.alive_voters));
    page.add_resources(
        "node",
        "capacity",
        "Resources available to tasks.",
        &[(node.clone(), &own.node.capacity)],
    );
    page.add_resources("node", "usage", "Total usage of all tasks.", &[(node.clone(), &own.usage)]);
    let peak: Vec<_> = own.allocations.predicted.iter().map(|it| (node.clone(), &it.peak)).collect();
    page.add_resources("node", "predicted", "The predicted peak of all tasks.", &peak);
    bands(&mut page, &node, own);
    tasks(&mut page, &node, own);
    if let Some((summary, problems)) = survey {
        add_cell_metrics(&mut page, ledger, summary, problems);
    }
    page.0
}

fn bands(page: &mut Page, node: &Labels, own: &NodeSnapshot) {
    let labels = |band: Band| with(node, "band", band.as_str());
    let of =
        |band: Band| own.tasks.iter().filter(move |task| task.band == band && task.state.holds_resources());
    let count = Band::ALL.map(|band| (labels(band), of(band).count() as f64));
    page.add("band_tasks", "Tasks that hold resources on the node.", count);
    let sums = Band::ALL.map(|band| {
        // Skip tasks in an alloc, whose usage is already included in the alloc's.
        let usage = of(band).filter(|task| task.alloc.is_none()).map(|task| &task.usage).sum();
        let held = own.allocations.bands.get(&band).cloned().unwrap_or_default();
        (labels(band), [usage, held.reservation, held.request])
    });
    for (at, what) in ["usage", "reservation", "request"].into_iter().enumerate() {
        let items: Vec<_> = sums.iter().map(|(labels, all)| (labels.clone(), &all[at])).collect();
        page.add_resources("band", what, "The sum over the tasks of the band.", &items);
    }
    let pressure: Vec<_> = own.pressure.iter().map(|(band, it)| (labels(*band), *it)).collect();
    page.add_pressure("band", &pressure);
    let ended = own.ended.iter().map(|ended| {
        let cause = json!(ended.cause);
        (with(&labels(ended.band), "cause", cause.as_str().unwrap_or_default()), ended.hour.into())
    });
    page.add("band_recently_ended_runs", "Runs that did not end by themselves, in the last hour.", ended);
}

fn tasks(page: &mut Page, node: &Labels, own: &NodeSnapshot) {
    // A task of an earlier job with the same name may still be stopping. It sorts first, so the newer task
    // replaces it in the map.
    let by_name: BTreeMap<_, &Report> =
        own.tasks.iter().map(|task| ((&task.job, task.key.index), task)).collect();
    let labelled = |task: &Report| {
        let owner = task.job.owner.clone();
        let job = task.job.name.clone();
        let index = task.key.index.to_string();
        let own = [("owner", owner), ("job_name", job), ("index", index), ("band", task.band.to_string())];
        node.iter().cloned().chain(own).collect::<Labels>()
    };
    let held = by_name.into_values().filter(|task| task.state.holds_resources());
    let tasks: Vec<(Labels, &Report)> = held.map(|task| (labelled(task), task)).collect();
    let each =
        |value: fn(&Report) -> f64| tasks.iter().map(move |(labels, task)| (labels.clone(), value(task)));
    page.add(
        "task_running",
        "1 if the task runs.",
        each(|task| flag(task.state.with_sleep(task.sleep) == State::Running)),
    );
    page.add(
        "task_ready",
        "1 if the task is running and passes its checks.",
        each(|task| flag(task.ready && task.sleep.is_none())),
    );
    page.add("task_restarts_total", "Restarts on this node.", each(|task| task.restarts.into()));
    let mut add_amounts = |what, help, of: fn(&Report) -> &Resources| {
        let amounts: Vec<_> = tasks.iter().map(|(labels, task)| (labels.clone(), of(task))).collect();
        page.add_resources("task", what, help, &amounts);
    };
    add_amounts("usage", "Current usage of the task.", |task| &task.usage);
    add_amounts("reservation", "Predicted resource needs of the task.", |task| &task.reservation);
    add_amounts("request", "What the placer and the quota count for the task.", |task| &task.request);
    // A resource without a limit has no series, so that usage is never divided by zero.
    for (key, name, unit, per_unit) in RESOURCES {
        let limits = tasks.iter().filter_map(|(labels, task)| {
            let limit = task.limit().0.get(key).copied()?;
            Some((labels.clone(), limit as f64 / per_unit))
        });
        page.add(&format!("task_{name}_limit_{unit}"), "Resource limit of the task.", limits);
    }
    let pressure: Vec<_> =
        tasks.iter().filter_map(|(labels, task)| Some((labels.clone(), task.pressure?))).collect();
    page.add_pressure("task", &pressure);
    let throttled = pressure
        .iter()
        .filter_map(|(labels, it)| Some((labels.clone(), it.throttled_permille? as f64 / 1000.0)));
    page.add(
        "task_throttled_ratio",
        "Share of time in which the task was throttled at its CPU limit.",
        throttled,
    );
}

/// Adds the cell-wide metrics. They have no `node` label, so that the series survive a placer failover.
fn add_cell_metrics(page: &mut Page, ledger: &Ledger, summary: &CellSummary, problems: &[Problem]) {
    let one = |name, value: &str| with(&Labels::new(), name, value);
    let tasks =
        summary.tasks.iter().map(|(condition, count)| (one("condition", condition), f64::from(*count)));
    page.add("cell_tasks", "Tasks of the jobs that have not ended.", tasks);
    let jobs = summary.job_counts.bands.iter().map(|(band, count)| (one("band", band), f64::from(*count)));
    page.add("cell_jobs", "Jobs in the ledger.", jobs);
    let counts = [("broken", summary.problem_counts.broken), ("waiting", summary.problem_counts.waiting)];
    let counts = counts.map(|(name, n)| (one("severity", name), n.into()));
    page.add("cell_problems", "Problems that covey why lists, by severity.", counts);
    let mut kinds: BTreeMap<String, f64> = BTreeMap::new();
    problems.iter().for_each(|problem| *kinds.entry(problem.kind.to_string()).or_default() += 1.0);
    let kinds = kinds.iter().map(|(kind, n)| (one("kind", kind), *n));
    page.add("cell_problems_by_kind", "Problems that covey why lists, by kind.", kinds);
    let firing = ledger.alerts.alerts.values().filter(|alert| alert.is_firing()).count();
    let failing = ledger.alerts.failures.len();
    for (name, help, value) in [
        ("cell_alerts_firing", "Alerts that fire.", firing as f64),
        ("cell_receivers_failing", "Alert receivers whose last request failed.", failing as f64),
        ("cell_open_updates", "Updates that have not ended.", summary.open_updates.into()),
    ] {
        page.add(name, help, [(Labels::new(), value)]);
    }
}
