//! Decides on which nodes system jobs run (docs/jobs.md). A change is a step for the ledger; once that is applied, the tasks
//! are planned like those of a service.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ledger::NodeUse;
use model::{
    ids::{JobKey, NodeId, Uid},
    job::Job,
    obstacle::{Infeasible, Obstacle},
};

use super::Plan;
use crate::{
    feasible::{Obstacles, unmet_on},
    intent::{
        DesiredJob, Intent,
        variants::{Images, missing_variant},
    },
    table::Table,
    view::{NodeStatus, NodeView, View},
};

/// Maximum number of nodes in one ledger entry.
const MAX_STEP_NODES: usize = 1_000;

/// What has to change in the ledger, by job.
pub(super) type Changes<'a> = BTreeMap<Uid, (&'a DesiredJob, BTreeMap<NodeId, NodeUse>)>;

/// The planner's cached state for active system jobs.
#[derive(Debug, Clone, Default)]
pub(super) struct SystemJobs(BTreeMap<JobKey, KnownNodes>);

#[derive(Debug, Clone)]
struct KnownNodes {
    in_ledger: BTreeMap<NodeId, NodeUse>,
    /// The nodes whose `NodeUse` may have to change.
    open: BTreeSet<NodeId>,
}

impl SystemJobs {
    pub(super) fn job_changed(&mut self, name: &JobKey, wanted: Option<&DesiredJob>, view: &View) {
        match wanted.and_then(|wanted| KnownNodes::new(wanted, view)) {
            Some(known) => self.0.insert(name.clone(), known),
            None => self.0.remove(name),
        };
    }

    pub(super) fn nodes_changed(&mut self, changed: &BTreeSet<NodeId>) {
        self.0.values_mut().for_each(|known| known.open.extend(changed));
    }

    pub(super) fn changes<'a>(&mut self, intent: &'a Intent, view: &View) -> Changes<'a> {
        let mut all = Changes::new();
        for (name, known) in self.0.iter_mut().filter(|(_, known)| !known.open.is_empty()) {
            let Some(wanted) = intent.jobs.get(name) else { continue };
            let changes = known.changes(wanted, intent, view);
            if !changes.is_empty() {
                all.insert(wanted.uid(), (wanted, changes.into_iter().take(MAX_STEP_NODES).collect()));
            }
        }
        all
    }
}

impl KnownNodes {
    fn new(wanted: &DesiredJob, view: &View) -> Option<KnownNodes> {
        (wanted.is_system() && !wanted.record.stopped).then(|| {
            let in_ledger: BTreeMap<_, _> = wanted.record.nodes.list.iter().copied().collect();
            KnownNodes { open: view.nodes.keys().chain(in_ledger.keys()).copied().collect(), in_ledger }
        })
    }

    /// Returns the required changes, and closes the nodes that need none.
    fn changes(&mut self, wanted: &DesiredJob, intent: &Intent, view: &View) -> BTreeMap<NodeId, NodeUse> {
        let mut changes = BTreeMap::new();
        self.open.retain(|id| {
            let was = self.in_ledger.get(id).copied().unwrap_or_default();
            let next = view.nodes.get(id).map_or(NodeUse::Unused, |node| next_use(was, node, wanted, intent));
            changes.extend((next != was).then_some((*id, next)));
            next != was
        });
        changes
    }
}

fn next_use(was: NodeUse, node: &NodeView, wanted: &DesiredJob, intent: &Intent) -> NodeUse {
    let suspended = if was == NodeUse::Unused { was } else { NodeUse::Suspended };
    let fits = |(job, images): (&Job, &Images)| misfits(job, images, node).next().is_none();
    let has_other_tasks = || {
        let copies = node.tasks.values().filter(|copy| copy.state.holds_resources()).map(|copy| &copy.key);
        copies.chain(node.offers.keys()).any(|key| !intent.by_uid(key.uid).is_some_and(DesiredJob::is_system))
    };
    match node.status {
        NodeStatus::NotReported | NodeStatus::Disconnected => was,
        // If the node returns, its task may still be running.
        NodeStatus::Gone => suspended,
        // The node's other tasks may need the system task until they have left.
        NodeStatus::Live if node.draining && has_other_tasks() => suspended,
        NodeStatus::Live if node.draining => NodeUse::Unused,
        NodeStatus::Live if wanted.job.as_ref().is_ok_and(|job| fits((job, &wanted.record.images))) => {
            NodeUse::Active
        }
        // The node fits the old version, to which the open update may roll back.
        NodeStatus::Live if wanted.settled_version().is_some_and(fits) => suspended,
        NodeStatus::Live => NodeUse::Unused,
    }
}

/// Returns why the job could not run on the node even if the node were empty.
fn misfits(job: &Job, images: &Images, node: &NodeView) -> impl Iterator<Item = Infeasible> {
    let short = node.info.as_ref().and_then(|info| info.capacity.first_shortage(&job.task.request));
    let unmet = unmet_on(job, node).chain(missing_variant(&job.task, images, node));
    unmet.chain(short.map(|(name, wanted, capacity)| Infeasible::InsufficientResource {
        resource: name.into(),
        wanted,
        free: capacity,
        capacity,
    }))
}

/// Reserves room for the tasks that these changes will start. Otherwise pending tasks would fill a new node
/// first.
pub(super) fn reserve(changes: &Changes<'_>, view: &View, table: &mut Table) {
    for (wanted, nodes) in changes.values() {
        let Ok(job) = &wanted.job else { continue };
        let demand = table.task_demand(job.band, &job.task, &job.task.request);
        let lacks_task =
            |node: &NodeView| node.tasks.range(wanted.task(0)..=wanted.task(u32::MAX)).next().is_none();
        for (id, used) in nodes {
            if *used == NodeUse::Active
                && view.nodes.get(id).is_some_and(lacks_task)
                && let Some(row) = table.row_of(*id).filter(|row| table.shortage(*row, &demand).is_none())
            {
                table.allocate(row, &demand);
            }
        }
    }
}

/// Whether the index belongs to a system job and its node cannot accept the task.
pub(super) fn has_no_place(wanted: &DesiredJob, index: u32, plan: &Plan) -> bool {
    let pending = plan.pending.get(&wanted.task(index)).filter(|_| wanted.is_system());
    pending.is_some_and(|pending| pending.obstacles.iter().any(|why| !why.reason.is_passing()))
}

/// Returns the changes to a job's nodes that the ledger has not recorded yet.
pub fn open_changes(wanted: &DesiredJob, intent: &Intent, view: &View) -> BTreeMap<NodeId, NodeUse> {
    KnownNodes::new(wanted, view).map(|mut known| known.changes(wanted, intent, view)).unwrap_or_default()
}

/// Returns the intent as it will be once the ledger has recorded this job's nodes, or `None` if it already
/// has.
pub(super) fn with_nodes(intent: &Intent, view: &View, job: &JobKey) -> Option<Intent> {
    let wanted = intent.jobs.get(job)?;
    let changes = Some(open_changes(wanted, intent, view)).filter(|changes| !changes.is_empty())?;
    let mut next = intent.clone();
    let mut wanted = DesiredJob::clone(wanted);
    Arc::make_mut(&mut wanted.record).change_nodes(&changes, |id| view.nodes.contains_key(id));
    next.insert(Arc::new(wanted));
    Some(next)
}

/// Why a system job is not active on some nodes. Empty for other jobs.
pub fn excluded(wanted: &DesiredJob, view: &View) -> Vec<Obstacle> {
    let (Ok(job), true) = (&wanted.job, wanted.is_system() && !wanted.record.stopped) else {
        return Vec::new();
    };
    let mut all = Obstacles::default();
    for node in view.nodes.values() {
        let reason = match node.status {
            NodeStatus::Gone => Some(Infeasible::Gone),
            _ if node.draining => Some(Infeasible::Draining),
            _ if node.info.is_none() => None,
            _ => misfits(job, &wanted.record.images, node).next().map(|reason| match reason {
                // Report a single obstacle, however many label values there are.
                Infeasible::UnmetConstraint { constraint, .. } => Infeasible::OtherValues { constraint },
                other => other,
            }),
        };
        reason.into_iter().for_each(|reason| all.add(reason, Some(&node.name)));
    }
    all.into_list()
}
