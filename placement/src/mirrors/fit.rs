//! Whether a node suits a copy, and the tasks that would follow it there (PROTOCOL mirror-placement).

use std::collections::BTreeMap;

use model::{
    ids::{NodeId, TaskKey},
    job::Band,
    mirror::CopyState,
    obstacle::{Infeasible, Obstacle},
    resources::{DISK, Resources},
    volume::VolumeKey,
};

use super::node_name;
use crate::{
    feasible::unmet_on,
    intent::{Intent, Mirrored},
    view::{NodeStatus, NodeView, View, host_ports},
};

/// The size of all disk images on a node.
pub(crate) fn image_bytes_on(intent: &Intent, node: NodeId) -> u64 {
    intent.mirrors.on_node(node).map(|mirrored| mirrored.mirror.bytes).fold(0, u64::saturating_add)
}

pub(super) fn has_task(node: &NodeView, task: &TaskKey) -> bool {
    node.offers.contains_key(task) || node.tasks.get(task).is_some_and(|copy| copy.state.holds_resources())
}

/// The room that a node keeps for production tasks that would come after a failover. A primary keeps it too until the tasks
/// have arrived, because a waiting task could otherwise take the room at the moment of the promotion.
pub(crate) fn reserved_on(
    intent: &Intent,
    id: NodeId,
    node: &NodeView,
    except: Option<&Mirrored>,
) -> Resources {
    let has_role = |it: &&Mirrored| it.mirror.pair.primary == id || it.mirror.pair.secondary == Some(id);
    let tasks: BTreeMap<_, _> =
        intent.mirrors.on_node(id).filter(has_role).flat_map(|it| &it.tasks).collect();
    let absent = tasks.into_iter().filter(|(key, task)| {
        task.band.is_prod() && !has_task(node, key) && except.is_none_or(|own| !own.tasks.contains_key(key))
    });
    // Keeping only a part of the room would block other tasks in vain.
    let free = node.free_capacity();
    let requests = absent.map(|(_, task)| &task.request);
    requests.filter(|request| free.first_shortage(Band::Production, request).is_none()).sum()
}

/// Why these mirrored volumes and their tasks cannot move to a node.
pub fn misfit(intent: &Intent, view: &View, key: &VolumeKey, node: NodeId) -> Option<Obstacle> {
    let reason =
        Needs::new(intent.mirrors.get(key)?, intent, view).obstacle_to_handover(node, &Claim::default())?;
    Some(Obstacle::on(reason, &node_name(view, node)))
}

/// What the decisions that are not in the ledger yet will take of a node.
#[derive(Debug, Clone, Default)]
pub(super) struct Claim {
    pub(super) copies: usize,
    pub(super) image_bytes: u64,
    pub(super) room: Resources,
}

/// What a mirror and its tasks need of a node.
pub(super) struct Needs<'a> {
    pub(super) mirrored: &'a Mirrored,
    pub(super) intent: &'a Intent,
    pub(super) view: &'a View,
    limits: Vec<Limit<'a>>,
}

/// An entry of `max_per`, with the number of the job's other tasks for each value of the label.
struct Limit<'a> {
    label: &'a String,
    most: u32,
    others: BTreeMap<Option<&'a str>, usize>,
}

impl<'a> Needs<'a> {
    pub(super) fn new(mirrored: &'a Mirrored, intent: &'a Intent, view: &'a View) -> Needs<'a> {
        let one_of_each_job: BTreeMap<_, _> =
            mirrored.tasks.keys().map(|task| (task.uid, task.index)).collect();
        let mut limits = Vec::new();
        for (uid, index) in one_of_each_job {
            let job = intent.by_uid(uid).and_then(|wanted| wanted.job_of(index).ok());
            for (label, most) in job.into_iter().flat_map(|job| &job.max_per) {
                let mut others: BTreeMap<_, usize> = BTreeMap::new();
                for node in view.nodes.values().filter(|node| node.status != NodeStatus::Gone) {
                    let tasks =
                        node.tasks.range(TaskKey { uid, index: 0 }..=TaskKey { uid, index: u32::MAX });
                    let tasks =
                        tasks.filter(|(key, _)| has_task(node, key) && !mirrored.tasks.contains_key(key));
                    *others.entry(node.label(label)).or_default() += tasks.count();
                }
                limits.push(Limit { label, most: *most, others });
            }
        }
        Needs { mirrored, intent, view, limits }
    }

    /// Why the node cannot be the secondary, whatever room it has.
    pub(super) fn obstacle_to_role(&self, id: NodeId) -> Option<Infeasible> {
        let Some(node) = self.view.nodes.get(&id) else { return Some(Infeasible::Gone) };
        match node.status {
            NodeStatus::Gone => return Some(Infeasible::Gone),
            NodeStatus::NotReported | NodeStatus::Disconnected => return Some(Infeasible::Disconnected),
            NodeStatus::Live if node.draining => return Some(Infeasible::Draining),
            NodeStatus::Live if node.is_shutting_down() => return Some(Infeasible::ShuttingDown),
            NodeStatus::Live => {}
        }
        let failed = node.mirror_copy(self.mirrored.mirror.id).filter(|copy| copy.state == CopyState::Failed);
        let failure = failed.map(|copy| copy.problem.as_deref().unwrap_or("its disk image has failed"));
        let old_volumes = self.has_old_volumes(id, node).then_some("it still has older volumes of this task");
        if let Some(why) = node.mirror_obstacle().or(failure).or(old_volumes) {
            return Some(Infeasible::CannotMirror(why.into()));
        }
        unmet(self.mirrored, self.intent, node)
    }

    /// Whether plain volumes occupy the mount point. The placer sets them aside, but only on nodes other than the primary's.
    fn has_old_volumes(&self, id: NodeId, node: &NodeView) -> bool {
        let key = &self.mirrored.key;
        let held =
            node.info.as_ref().and_then(|info| info.volumes.get(&key.job.to_string())?.get(&key.index));
        id != self.mirrored.mirror.pair.primary
            && held.is_some_and(|held| held.mirror.is_none() && !held.names.is_empty())
    }

    fn reached_limit(&self, id: NodeId) -> Option<Infeasible> {
        let node = self.view.nodes.get(&id)?;
        let limit = self.limits.iter().find(|limit| {
            limit.others.get(&node.label(limit.label)).is_some_and(|others| *others >= limit.most as usize)
        })?;
        Some(Infeasible::MaxPer { label: limit.label.clone(), most: limit.most })
    }

    /// Why the node cannot become the secondary.
    pub(super) fn obstacle_to_copy(&self, id: NodeId, claim: &Claim) -> Option<Infeasible> {
        self.obstacle_to_role(id).or_else(|| self.lack_of_disk(id, claim))
    }

    /// Why the tasks could not start if the node were the primary.
    pub(super) fn obstacle_to_start(&self, id: NodeId, claim: &Claim) -> Option<Infeasible> {
        unmet(self.mirrored, self.intent, self.view.nodes.get(&id)?)
            .or_else(|| self.reached_limit(id))
            .or_else(|| self.lack_of_room(id, claim, |band| band.is_prod()))
            .or_else(|| self.taken_port(id))
    }

    /// Why the node cannot become the primary and run the tasks now.
    pub(super) fn obstacle_to_handover(&self, id: NodeId, claim: &Claim) -> Option<Infeasible> {
        self.obstacle_to_copy(id, claim)
            .or_else(|| self.reached_limit(id))
            .or_else(|| self.lack_of_room(id, claim, |_| true))
            .or_else(|| self.taken_port(id))
    }

    fn lack_of_disk(&self, id: NodeId, claim: &Claim) -> Option<Infeasible> {
        if self.mirrored.mirror.holders().any(|node| node == id) {
            return None;
        }
        let bytes = self.mirrored.mirror.bytes;
        (self.free_disk(id, claim)? < bytes).then_some(Infeasible::NoRoomForDiskImage { bytes })
    }

    /// The size that the job asks for, if the disk image is smaller.
    pub(super) fn larger_size(&self) -> Option<u64> {
        let key = &self.mirrored.key;
        let holder = self.intent.jobs.get(&key.job)?.template(key.index)?;
        holder.container.mirror_bytes().filter(|bytes| *bytes > self.mirrored.mirror.bytes)
    }

    /// A node of the pair whose disk has no room for the larger size.
    pub(super) fn blocker_of_growth(&self, claims: &BTreeMap<NodeId, Claim>) -> Option<NodeId> {
        let mirror = &self.mirrored.mirror;
        let more = self.larger_size()? - mirror.bytes;
        [mirror.pair.primary].into_iter().chain(mirror.pair.secondary).find(|id| {
            let claim = claims.get(id).cloned().unwrap_or_default();
            self.free_disk(*id, &claim).is_some_and(|free| free < more)
        })
    }

    fn free_disk(&self, id: NodeId, claim: &Claim) -> Option<u64> {
        let node = self.view.nodes.get(&id)?;
        // A node that cannot measure its disk reports no capacity. It finds out when it allocates the disk image.
        node.info.as_ref()?.capacity.0.get(DISK)?;
        // Under disk pressure, a node has nothing available for this band.
        let available = node.free_capacity().available(Band::Batch, DISK);
        Some(available.saturating_sub(image_bytes_on(self.intent, id)).saturating_sub(claim.image_bytes))
    }

    /// The tasks of the bands that are `due` need room now. For the others it is enough that the node is large enough.
    fn lack_of_room(&self, id: NodeId, claim: &Claim, due: impl Fn(Band) -> bool) -> Option<Infeasible> {
        let node = self.view.nodes.get(&id)?;
        let capacity = &node.info.as_ref()?.capacity;
        let mut free = node.free_capacity();
        free.allocate(Band::Production, &claim.room);
        let pair = &self.mirrored.mirror.pair;
        let has_role = pair.primary == id || pair.secondary == Some(id);
        if !has_role && self.mirrored.tasks.values().any(|task| task.band.is_prod()) {
            free.allocate(Band::Production, &reserved_on(self.intent, id, node, Some(self.mirrored)));
        }
        for (_, task) in self.mirrored.tasks.iter().filter(|(key, _)| !has_task(node, key)) {
            let shortage = match due(task.band) {
                true => free.first_shortage(task.band, &task.request),
                false => capacity.first_shortage(&task.request),
            };
            if let Some((name, wanted, free)) = shortage {
                let capacity = capacity.get(name);
                return Some(Infeasible::InsufficientResource {
                    resource: name.into(),
                    wanted,
                    free,
                    capacity,
                });
            }
            free.allocate(task.band, &task.request);
        }
        None
    }

    fn taken_port(&self, id: NodeId) -> Option<Infeasible> {
        let node = self.view.nodes.get(&id)?;
        let own = &self.mirrored.tasks;
        let others =
            || node.tasks.values().filter(|it| it.state.holds_resources() && !own.contains_key(&it.key));
        let templates = own.keys().filter_map(|task| self.intent.by_uid(task.uid)?.template(task.index));
        let on_host = templates.filter(|task| task.container.network.is_host());
        let mut ports = on_host.flat_map(|task| task.container.container_ports.values().copied());
        ports
            .find(|port| others().flat_map(host_ports).any(|taken| taken == *port))
            .map(Infeasible::HostPortTaken)
    }
}

/// The first constraint, taint or architecture that keeps one of the mirror's tasks off the node.
pub(super) fn unmet(mirrored: &Mirrored, intent: &Intent, node: &NodeView) -> Option<Infeasible> {
    mirrored.tasks.keys().find_map(|task| {
        let wanted = intent.by_uid(task.uid)?;
        // A task in an alloc runs wherever the alloc does.
        let job = wanted.job_of(task.index).ok().filter(|job| job.alloc.is_none());
        job.and_then(|job| unmet_on(job, node).next()).or_else(|| wanted.unsupported_on(task.index, node))
    })
}
