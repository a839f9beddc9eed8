//! Finds the `covey volume move` that relieves a node which production has outgrown. The placer itself moves only
//! tasks without data (see `plan::moves::overflow`).

use std::{cmp::Reverse, collections::BTreeMap};

use model::{
    fix::JobVerb,
    ids::NodeId,
    job::{Band, container::Source},
    obstacle::{format_amount, resource_name},
    resources::{CPU, DISK, MEMORY, Resources},
    task::Report,
    volume::VolumeKey,
};

use super::{Fix, short_name};
use crate::{
    intent::Intent,
    view::{NodeView, View, host_ports},
    volume_affinity,
};

/// A move restarts its tasks once, and takes nothing from them.
const MOVE_COST: u32 = 4;
const ADVICE_COST: u32 = 90;
/// No move is suggested for less than this part of what the node lacks.
const MIN_RELIEF_DIVISOR: u64 = 10;

/// A node whose production tasks want more of a resource than it has.
#[derive(Clone, Copy)]
pub struct Outgrown<'a> {
    intent: &'a Intent,
    view: &'a View,
    node: &'a NodeView,
    resource: &'static str,
    excess: u64,
}

/// The production tasks that stay on the node.
fn production(node: &NodeView) -> impl Iterator<Item = &Report> {
    let staying = node.tasks.values().filter(|copy| copy.state.holds_resources() && !node.is_leaving(copy));
    staying.filter(|copy| copy.band.is_prod() && copy.alloc.is_none())
}

/// Returns what these tasks would request together on a node with unlimited room.
fn wanted<'a>(copies: impl IntoIterator<Item = &'a Report>) -> Resources {
    let mut sum = Resources::default();
    for copy in copies {
        let mut request = copy.request.clone();
        copy.sizing.automatic.resize(&mut request, copy.sizing.wanted(&copy.request));
        sum.add(&request);
    }
    sum
}

impl<'a> Outgrown<'a> {
    /// Returns `None` if the node has room for all that its production tasks want.
    pub fn of(intent: &'a Intent, view: &'a View, id: NodeId) -> Option<Outgrown<'a>> {
        let node = view.nodes.get(&id)?;
        let mut excess = wanted(production(node));
        excess.sub(&node.info.as_ref()?.capacity);
        let resource = [MEMORY, CPU].into_iter().find(|name| excess.get(name) > 0)?;
        Some(Outgrown { intent, view, node, resource, excess: excess.get(resource) })
    }

    /// Suggests moving volumes of `owner`, or says that no move helps. All jobs of the owner get the same suggestion,
    /// because moving each of them would only fill the next node. Jobs of `asker` are named without their owner.
    pub fn fix(&self, owner: &str, asker: &str) -> Fix {
        let from = &self.node.name;
        let resource = resource_name(self.resource);
        let mut groups: Vec<_> = self.tasks_by_volumes(owner).into_iter().collect();
        let relief = |copies: &[&Report]| wanted(copies.iter().copied()).get(self.resource);
        groups.retain(|(_, copies)| relief(copies) > self.excess / MIN_RELIEF_DIVISOR);
        groups.sort_by_key(|(key, copies)| (Reverse(relief(copies).min(self.excess)), self.disk_bytes(key)));
        for (key, copies) in &groups {
            if let Some(to) = self.destination(copies, Some(key)) {
                let task = format!("{}/{}", short_name(&key.job, asker), key.index);
                let amount = format_amount(self.resource, relief(copies));
                let text = format!("frees {amount} of {resource} on {from}; {task} restarts with its data");
                let action = JobVerb::MoveVolumes.with_options(&key.job, key.index, &[&to.name]);
                return Fix::new(action, text).with_cost(MOVE_COST);
            }
        }
        let lacking = format_amount(self.resource, self.excess);
        let text = format!(
            "{from} lacks {lacking} of {resource}, and no other node can take a task with volumes from it: \
             add a node, or run less on {from}"
        );
        Fix::advice(text).with_cost(ADVICE_COST)
    }

    /// Whether the copy has no data that keeps it here, and another node has room for all that it wants.
    pub fn can_leave(&self, copy: &Report) -> bool {
        let task = self.intent.by_uid(copy.key.uid).and_then(|job| job.template(copy.key.index));
        task.is_some_and(|task| task.container.kept_volumes().next().is_none())
            && self.destination(&[copy], None).is_some()
    }

    /// Groups the owner's tasks by their named volumes, because tasks that share volumes move together.
    fn tasks_by_volumes(&self, owner: &str) -> BTreeMap<VolumeKey, Vec<&'a Report>> {
        let mut groups: BTreeMap<VolumeKey, Vec<&'a Report>> = BTreeMap::new();
        let node: &'a NodeView = self.node;
        for copy in node.tasks.values().filter(|copy| copy.job.owner == owner && copy.state.holds_resources())
        {
            let task = self.intent.by_uid(copy.key.uid).and_then(|job| job.template(copy.key.index));
            if let Some(task) = task.filter(|task| task.container.kept_volumes().next().is_some()) {
                groups.entry(task.container.volume_key(&copy.job, copy.key.index)).or_default().push(copy);
            }
        }
        groups.retain(|_, copies| copies.iter().any(|copy| copy.band.is_prod()));
        groups
    }

    fn disk_bytes(&self, key: &VolumeKey) -> u64 {
        volume_affinity::reported(self.node, key).map_or(0, |held| held.bytes)
    }

    /// Returns the node with the most room among those that can take these tasks and their volumes.
    fn destination(&self, copies: &[&Report], volumes: Option<&VolumeKey>) -> Option<&'a NodeView> {
        let needed = wanted(copies.iter().copied());
        let room_on = |node: &'a NodeView| {
            let free = node.free_capacity();
            // The tasks there may not have got all that they want either.
            let mut room = node.info.as_ref()?.capacity.clone();
            room.sub(&wanted(production(node)));
            let takes_volumes = |key: &VolumeKey| {
                let has_disk = !room.0.contains_key(DISK)
                    || free.available(Band::Production, DISK) >= self.disk_bytes(key);
                // A move does not overwrite older volumes.
                has_disk && volume_affinity::reported(node, key).is_none_or(|held| held.mirror.is_some())
            };
            let fits = node.name != self.node.name
                && node.unavailable(Band::Production, &free).is_none()
                && free.first_shortage(Band::Production, &needed).is_none()
                && room.get(self.resource) >= needed.get(self.resource)
                && room.get(MEMORY) >= needed.get(MEMORY)
                && volumes.is_none_or(takes_volumes)
                && copies.iter().all(|copy| self.may_move(copy, node));
            fits.then_some((Reverse(room.get(self.resource)), node))
        };
        self.view.nodes.values().filter_map(room_on).min_by_key(|(room, _)| *room).map(|(_, node)| node)
    }

    /// Whether the task may leave its node, and its job allows it on `to`.
    fn may_move(&self, copy: &Report, to: &NodeView) -> bool {
        let index = copy.key.index;
        let Some(desired) = self.intent.by_uid(copy.key.uid) else { return false };
        let Ok(job) = desired.job_of(index) else { return false };
        let container = &job.template(index).container;
        let mut mounts = container.volumes.iter();
        let has_host_data = mounts.any(|it| it.stay || it.write && matches!(it.source, Source::Host(_)));
        let is_tied =
            has_host_data || desired.is_system() || job.alloc.is_some() || container.sidecar_of.is_some();
        let is_below = |(label, most): (&String, &u32)| {
            let domain = self.view.nodes.values().filter(|node| node.label(label) == to.label(label));
            let siblings = domain.flat_map(|node| node.tasks.range(desired.task(0)..=desired.task(u32::MAX)));
            siblings.filter(|(key, _)| **key != copy.key).count() < *most as usize
        };
        let is_taken = |port: u16| to.tasks.values().flat_map(host_ports).any(|taken| taken == port);
        !is_tied
            && job.allows(|label| to.label(label))
            && desired.unsupported_on(index, to).is_none()
            && job.max_per.iter().all(is_below)
            && !container.container_ports.values().any(|port| copy.host_network && is_taken(*port))
            && (container.mirror_bytes().is_none() || to.mirror_obstacle().is_none())
    }
}
