//! Volume affinity: a task with data starts only on the node that has the data (PROTOCOL wait-for-data).
//!
//! If that node is gone, the task waits for it. Only a user can decide otherwise: in advance with `on_node_loss = "empty"`, or
//! later with `covey volume restore` or `covey volume start-empty`.

use ledger::{VolumeCopy, Volumes};
use model::{
    ids::NodeId,
    job::container::Container,
    node::IndexVolumes,
    obstacle::{Infeasible, Obstacle},
    volume::{Unavailability, UnavailableVolume, VolumeKey},
};

use crate::{
    intent::Mirrored,
    mirrors::{self, Access},
    view::{NodeStatus, NodeView, View},
};

/// What the placer knows about the volumes of one task.
pub struct KnownVolumes<'a> {
    key: &'a VolumeKey,
    records: &'a Volumes,
    view: &'a View,
    /// The copies that nodes have reported, without those that have been set aside.
    pub reported: Vec<VolumeCopy>,
}

/// Where a task may start, as far as its volumes are concerned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Affinity {
    /// Anywhere, because the task has no data yet.
    Anywhere,
    /// Only on this node. The obstacle explains that.
    Node(NodeId, Obstacle),
    /// Anywhere, but without its data. The string is a notice for the owner.
    StartEmpty(String),
    /// Nowhere at present.
    Wait(Obstacle),
}

/// What a node reports about the volumes of a task.
pub fn reported<'a>(node: &'a NodeView, key: &VolumeKey) -> Option<&'a IndexVolumes> {
    node.info.as_ref()?.volumes.get(&key.job.to_string())?.get(&key.index)
}

/// Whether reported volumes are a copy in their own right. The ledger alone says where mirrored volumes are, so
/// what a former primary still reports is neither newer nor outdated.
fn counts(records: &Volumes, key: &VolumeKey, id: NodeId, node: &NodeView, held: &IndexVolumes) -> bool {
    match (records.get(key), held.mirror) {
        (Some(record), Some(mirror)) => {
            record.copy.node == id && record.mirror.as_ref().is_none_or(|own| own.id == mirror)
        }
        (Some(record), None) => record.mirror.is_none() || !held.names.is_empty(),
        // A recovery has lost the record. The task must not start elsewhere with empty volumes.
        (None, Some(mirror)) => {
            records.mirror(mirror).is_none()
                && !records.is_discarded(id, mirror)
                && node.mirror_copy(mirror).is_some()
        }
        (None, None) => true,
    }
}

impl<'a> KnownVolumes<'a> {
    /// Collects what is known about a task's volumes. `nodes` must include every node that reports them.
    pub fn new(
        key: &'a VolumeKey,
        records: &'a Volumes,
        view: &'a View,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> KnownVolumes<'a> {
        let copy = |node| {
            let reporter = view.nodes.get(&node)?;
            let held = reported(reporter, key).filter(|held| counts(records, key, node, reporter, held))?;
            Some(VolumeCopy { node, generation: held.generation, names: held.names.clone() })
        };
        let nodes = nodes.into_iter().filter(|node| records.new_name(key, *node).is_none());
        KnownVolumes { key, records, view, reported: nodes.filter_map(copy).collect() }
    }

    /// The current copy. That is the one in the ledger, unless another node has a newer one, as it does after a move or a restore.
    pub fn current(&self) -> Option<VolumeCopy> {
        let newest = self.reported.iter().max_by_key(|copy| copy.generation);
        let Some(record) = self.records.get(self.key) else { return newest.cloned() };
        let mut recorded = record.copy.clone();
        if let Some(seen) = self.reported_by(recorded.node) {
            recorded.generation = recorded.generation.max(seen.generation);
            recorded.names.extend(seen.names.iter().cloned());
        }
        // A machine that was removed and has joined again is a new node, with the same volumes.
        let was_removed = record.mirror.is_none() && !self.view.nodes.contains_key(&recorded.node);
        let is_newer = |copy: &&VolumeCopy| was_removed || copy.generation > recorded.generation;
        Some(newest.filter(is_newer).cloned().unwrap_or(recorded))
    }

    fn reported_by(&self, node: NodeId) -> Option<&VolumeCopy> {
        self.reported.iter().find(|copy| copy.node == node)
    }

    /// Where a task with this container may start.
    pub(crate) fn affinity(&self, container: &Container, mirrored: Option<&Mirrored>) -> Affinity {
        let current = self.current();
        if let Some(obstacle) = self.held_by_other_service(container, current.as_ref()) {
            return Affinity::Wait(obstacle);
        }
        let Some(current) = current else { return Affinity::Anywhere };
        let record = self.records.get(self.key);
        let node = self.view.nodes.get(&current.node);
        let node_name = node.map(|node| &node.name).or(record.map(|record| &record.node_name));
        let node_name = node_name.cloned().unwrap_or_default();
        let mounted = container.kept_volumes().find(|name| current.names.contains(*name));
        let name = mounted.or(current.names.first().map(String::as_str)).or(container.kept_volumes().next());
        let name = name.unwrap_or_default();
        let unavailable = |name: &str, cause| UnavailableVolume {
            key: self.key.clone(),
            name: name.into(),
            node: node_name.clone(),
            cause,
        };
        let wait = |volume| {
            Affinity::Wait(Obstacle::on(Infeasible::VolumeUnavailable(Box::new(volume)), &node_name))
        };
        let at_home = || {
            Affinity::Node(current.node, Obstacle::on(Infeasible::Volume { volume: name.into() }, &node_name))
        };
        if let Some(mirrored) = mirrored.filter(|it| it.mirror.pair.primary == current.node) {
            let moving = |verb: &str, to| {
                let text = format!(
                    "its volumes are {verb} from {node_name} to {}",
                    mirrors::node_name(self.view, to)
                );
                Affinity::Wait(Obstacle::on(Infeasible::Handover(text), &node_name))
            };
            let target = mirrored.mirror.pair.secondary.filter(|_| mirrored.mirror.handing_over);
            return match (mirrors::access(mirrored, self.view), target) {
                (Access::Unavailable(cause), _) => wait(unavailable(name, cause)),
                (_, Some(to)) => moving("being handed over", to),
                (Access::Failover(to), None) => moving("failing over", to),
                (Access::Primary, None) => at_home(),
            };
        }
        // Other tasks may keep volumes in the same place, and this task cannot give those up.
        let may_start_empty =
            !container.waits_for_node() && current.names.iter().all(|name| container.is_cache(name));

        let Some(node) = node.filter(|node| node.status != NodeStatus::Gone) else {
            let cause = match node {
                Some(_) => Unavailability::NodeGone,
                None if current.node == VolumeCopy::NOT_RESTORED => Unavailability::NotRestored,
                None => Unavailability::NodeRemoved,
            };
            let volume = unavailable(name, cause);
            return match may_start_empty {
                true => Affinity::StartEmpty(format!("it starts with empty volumes: {volume}")),
                false => wait(volume),
            };
        };
        if (node.is_being_emptied() || node.is_shutting_down()) && may_start_empty {
            return Affinity::StartEmpty(format!(
                "it starts with empty volumes: {node_name} is going out of service"
            ));
        }
        // Even without a volume there, the node still has the task's record, and would create one after its repair.
        if node.has_failed_disk() {
            return wait(unavailable(name, Unavailability::DiskFailed));
        }
        if node.status == NodeStatus::Live && !record.is_some_and(|record| record.renaming) {
            if current.names.is_empty() {
                // A task was sent there, but has not created any volume.
                return Affinity::Anywhere;
            }
            let is_there =
                |name: &str| self.reported_by(current.node).is_some_and(|it| it.names.contains(name));
            let mut needed = container.kept_volumes().filter(|name| !container.is_cache(name));
            if let Some(name) = needed.find(|name| current.names.contains(*name) && !is_there(name)) {
                return wait(unavailable(name, Unavailability::Missing));
            }
        }
        at_home()
    }

    /// A volume of a stack exists only once. If another service has it, this task must not create a second, empty one.
    fn held_by_other_service(&self, container: &Container, own: Option<&VolumeCopy>) -> Option<Obstacle> {
        container.stack_of_volumes()?;
        let is_new = |name: &&str| own.is_none_or(|own| !own.names.contains(*name));
        let mut others = self.records.of_owner(&self.key.job.owner).filter(|(key, record)| {
            key.job != self.key.job && key.index == self.key.index && record.stack == container.stack
        });
        others.find_map(|(holder, record)| {
            let name =
                container.stack_volumes().filter(is_new).find(|name| record.copy.names.contains(*name))?;
            let reason =
                Infeasible::VolumeOfOtherService { volume: name.into(), job: holder.job.name.clone() };
            Some(Obstacle::on(reason, &record.node_name))
        })
    }
}
