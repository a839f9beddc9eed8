//! Which nodes can run a task, and why the others cannot.

use alloc::{
    borrow::Cow,
    collections::BTreeMap,
    string::{String, ToString},
    vec::Vec,
};
use core::cmp::Ordering;

use crate::{
    capacity::FreeCapacity,
    image::is_same_value,
    job::{Band, Constraint, Job, Op},
    node::{ROLE, TAINT, WORKER},
    obstacle::{Infeasible, MAX_NAMED_NODES, Obstacle},
    view::{NodeStatus, NodeView},
};

/// Nodes assign ports from 20000 to 31999.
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

/// The name of the proxy job that serves all domains.
pub const PROXY_JOB: &str = "covey-proxy";

impl Job {
    /// Whether the job's tasks need something that workers never get: the keys of all domains, the backup
    /// store's password, or the right to act on their owner's behalf.
    pub fn needs_full_node(&self) -> bool {
        self.name == PROXY_JOB || self.backup.schedule.is_some() || self.task.container.identity.is_some()
    }

    /// Returns the `require` constraints, plus the one implied by [`Job::needs_full_node`].
    pub(crate) fn constraints(&self) -> impl Iterator<Item = Cow<'_, Constraint>> {
        let full_node = || Constraint { label: ROLE.into(), op: Op::Ne, values: Vec::from([WORKER.into()]) };
        self.require.iter().map(Cow::Borrowed).chain(self.needs_full_node().then(full_node).map(Cow::Owned))
    }

    /// Whether the job may run on workers at all.
    pub fn allows_workers(&self) -> bool {
        self.constraints().all(|c| c.label != ROLE || satisfies(&c, Some(WORKER)))
    }

    /// Whether a node with these labels satisfies `require`, and has only taints that the job tolerates.
    pub fn allows<'n>(&self, label: impl Fn(&str) -> Option<&'n str>) -> bool {
        self.constraints().all(|c| satisfies(&c, label(&c.label)))
            && untolerated(&self.tolerate, label(TAINT)).next().is_none()
    }

    /// Returns the constraints and taints that keep the job off this node.
    pub(crate) fn unmet_on(&self, node: &NodeView) -> impl Iterator<Item = Infeasible> {
        let unmet = self.constraints().filter(|c| !satisfies(c, node.label(&c.label)));
        let unmet = unmet.map(|unmet| Infeasible::UnmetConstraint {
            constraint: unmet.to_string(),
            label: unmet.label.clone(),
            value: node.label(&unmet.label).map(ToString::to_string),
        });
        unmet.chain(
            untolerated(&self.tolerate, node.label(TAINT)).map(|taint| Infeasible::Taint(taint.into())),
        )
    }
}

/// Returns the taints in a `taint` label value that `tolerate` does not cover.
pub(crate) fn untolerated<'n>(tolerate: &[String], taints: Option<&'n str>) -> impl Iterator<Item = &'n str> {
    let taints = taints.into_iter().flat_map(|all| all.split('+')).filter(|taint| !taint.is_empty());
    taints.filter(|taint| !tolerate.iter().any(|one| one == taint || one == "*"))
}

/// Whether a label with this value satisfies the constraint. Without the label only `!=` is satisfied.
pub fn satisfies(constraint: &Constraint, value: Option<&str>) -> bool {
    let Some(value) = value else { return constraint.op == Op::Ne };
    let listed = constraint.values.iter().any(|v| is_same_value(&constraint.label, v, value));
    let order = || compare(value, constraint.values.first().map_or("", String::as_str));
    match constraint.op {
        Op::Eq | Op::In => listed,
        Op::Ne => !listed,
        Op::Lt => order() == Some(Ordering::Less),
        Op::Le => order().is_some_and(Ordering::is_le),
        Op::Gt => order() == Some(Ordering::Greater),
        Op::Ge => order().is_some_and(Ordering::is_ge),
    }
}

/// Compares numbers and versions by their numeric parts, so that `5.9 < 5.19 = 5.19.0 < 6.1.0-18-amd64`.
/// Returns `None` if either has no numeric part.
fn compare(a: &str, b: &str) -> Option<Ordering> {
    let parts = |s: &str| -> Option<Vec<u64>> {
        let digits = |p: &str| p.chars().take_while(char::is_ascii_digit).collect::<String>().parse().ok();
        let mut numbers: Vec<u64> = s.split(['.', '-', '+', '_']).map_while(digits).collect();
        if numbers.is_empty() {
            return None;
        }
        while numbers.last() == Some(&0) {
            numbers.pop();
        }
        Some(numbers)
    };
    Some(parts(a)?.cmp(&parts(b)?))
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
