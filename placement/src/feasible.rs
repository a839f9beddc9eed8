//! Which nodes can run a task, and why the others cannot.

use std::collections::BTreeMap;

use model::{
    capacity::FreeCapacity,
    job::{
        Band, Job,
        eligibility::{TAINT, satisfies, untolerated},
    },
    obstacle::{Infeasible, MAX_NAMED_NODES, Obstacle},
};

use crate::view::{NodeStatus, NodeView};

/// Nodes assign ports from 20000 to 31999 to tasks on the host network.
pub(crate) const MAX_PORTS_PER_NODE: u32 = 12_000;

/// The resource name under which the per-node task limit appears in obstacles and refusals.
pub const TASKS: &str = "tasks";

/// Returns the number of tasks and allocs at which a node stops accepting this band. Every task slows the
/// agent down, no matter how small its limits are.
pub fn max_tasks_per_node(band: Band) -> usize {
    if band.is_prod() { 2_000 } else { 1_000 }
}

impl NodeView {
    /// Returns why the node currently accepts no task of this band at all. `free` must be the node's
    /// [`NodeView::free_capacity`].
    pub fn unavailable(&self, band: Band, free: &FreeCapacity) -> Option<Infeasible> {
        match self.status {
            NodeStatus::Live if self.has_failed_disk() => Some(Infeasible::DiskFailed),
            NodeStatus::Live if self.draining => Some(Infeasible::Draining),
            NodeStatus::Live if self.is_shutting_down() => Some(Infeasible::ShuttingDown),
            NodeStatus::Live if self.is_at_task_limit(band) => {
                let resource = TASKS.into();
                let capacity = max_tasks_per_node(band) as u64;
                Some(Infeasible::InsufficientResource { resource, wanted: 1, free: 0, capacity })
            }
            NodeStatus::Live => {
                let (resource, reserved) = free.reserved_from(band)?;
                Some(Infeasible::ReservedForProd { resource: resource.to_string(), reserved })
            }
            NodeStatus::NotReported => Some(Infeasible::NotReported),
            NodeStatus::Disconnected => Some(Infeasible::Disconnected),
            NodeStatus::Gone => Some(Infeasible::Gone),
        }
    }

    /// Whether the node has reached its task limit. A single plan may overshoot the limit, in which case the
    /// node refuses the extra offers.
    fn is_at_task_limit(&self, band: Band) -> bool {
        let tasks = &self.tasks;
        let most = max_tasks_per_node(band).saturating_sub(self.offers.len());
        tasks.len() >= most && tasks.values().filter(|copy| copy.state.holds_resources()).count() >= most
    }
}

/// The reasons why the job does not allow the node.
pub(crate) fn unmet_on(job: &Job, node: &NodeView) -> impl Iterator<Item = Infeasible> {
    let unmet = job.constraints().filter(|c| !satisfies(c, node.label(&c.label)));
    let unmet = unmet.map(|unmet| Infeasible::UnmetConstraint {
        constraint: unmet.to_string(),
        label: unmet.label.clone(),
        value: node.label(&unmet.label).map(ToString::to_string),
    });
    unmet.chain(untolerated(&job.tolerate, node.label(TAINT)).map(|taint| Infeasible::Taint(taint.into())))
}

/// Collects the obstacles on many nodes and merges equal ones. For each resource, only the smallest shortage
/// is kept.
#[derive(Debug, Default)]
pub struct Obstacles {
    of: BTreeMap<Kind, Obstacle>,
}

/// Obstacles with the same key are shown in one sentence.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Short(String),
    NoPort,
    Other(Infeasible),
}

impl Obstacles {
    /// Records an obstacle, and the node that it applies to if one is given. Nodes beyond `MAX_NAMED_NODES`
    /// are only counted.
    pub fn add(&mut self, reason: Infeasible, node: Option<&str>) {
        let entry = self.of.entry(kind(&reason)).or_insert_with(|| Obstacle::everywhere(reason.clone()));
        if free(&reason) > free(&entry.reason) {
            entry.reason = reason;
        }
        match node {
            Some(_) if entry.nodes.len() == MAX_NAMED_NODES => entry.more += 1,
            node => entry.nodes.extend(node.map(ToString::to_string)),
        }
    }

    /// Merges in an existing obstacle with its nodes. Nodes that are only counted, not named, are assumed to
    /// be the same in both.
    pub fn merge(&mut self, obstacle: Obstacle) {
        let Some(known) = self.of.get_mut(&kind(&obstacle.reason)) else {
            self.of.insert(kind(&obstacle.reason), obstacle);
            return;
        };
        known.more = known.more.max(obstacle.more);
        let is_new = |node: &&String| obstacle.more == 0 && !known.nodes.contains(node);
        for node in obstacle.nodes.iter().filter(is_new).collect::<Vec<_>>() {
            self.add(obstacle.reason.clone(), Some(node));
        }
        self.add(obstacle.reason, None);
    }

    pub(crate) fn into_list(self) -> Vec<Obstacle> {
        self.of.into_values().collect()
    }
}

fn kind(reason: &Infeasible) -> Kind {
    match reason {
        Infeasible::InsufficientResource { resource, .. } => Kind::Short(resource.clone()),
        Infeasible::InsufficientPorts { .. } => Kind::NoPort,
        other => Kind::Other(other.clone()),
    }
}

/// Returns a ranking key that prefers nodes with enough total capacity, and then those with the most free
/// capacity.
fn free(reason: &Infeasible) -> (bool, u64) {
    match reason {
        Infeasible::InsufficientResource { wanted, free, capacity, .. } => (capacity >= wanted, *free),
        Infeasible::InsufficientPorts { free, .. } => (true, *free),
        _ => (false, 0),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn constraints() {
        for (text, value, is) in [
            ("arch=x86_64", Some("x86_64"), true),
            ("arch=x86_64", Some("aarch64"), false),
            ("arch=x86_64", None, false),
            ("arch=amd64", Some("x86_64"), true),
            ("arch=amd64", Some("aarch64"), false),
            ("arch!=arm64", Some("aarch64"), false),
            ("arch in (arm64,riscv64)", Some("aarch64"), true),
            ("build=amd64", Some("x86_64"), false),
            ("disk!=hdd", None, true),
            ("disk!=hdd", Some("hdd"), false),
            ("zone in (a,b)", Some("b"), true),
            ("zone in (a,b)", Some("c"), false),
            ("kernel>=5.19", Some("6.1.0-18-amd64"), true),
            ("kernel>=5.19", Some("5.9"), false),
            ("kernel>5.19", Some("5.19.0"), false),
            ("kernel<=5.19", Some("5.19.0"), true),
            ("cores<8", Some("4"), true),
            ("cores<8", Some("many"), false),
        ] {
            assert_eq!(satisfies(&text.parse().unwrap(), value), is, "{text} with {value:?}");
        }
    }
}
