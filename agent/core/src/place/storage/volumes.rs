//! Keeps the ledger's records of volumes in line with the nodes' reports, and holds back the offer of a task with volumes until the
//! ledger names the offer's node (PROTOCOL volume-in-ledger).

use std::collections::{BTreeMap, BTreeSet};

use ledger::{Command, VolumeChange, VolumeCopy, VolumeRecord, VolumeStep, VolumeUpdate};
use model::{
    ids::{JobKey, NodeId},
    job::Kind,
    obstacle::Infeasible,
    time::Now,
    volume::{UnavailableVolume, VolumeKey},
};
use placement::{
    intent::DesiredJob,
    view::NodeStatus,
    volume_affinity::{KnownVolumes, reported},
};
use wire::{Offer, PlacerCommand, SessionId};

use crate::place::{Active, PlacerAction, PlacerCore, timeouts::PROPOSAL_RETRY_INTERVAL_MS};

const MAX_UPDATES_PER_ENTRY: usize = 200;
/// A review scans all volumes. The next review is delayed by one millisecond per this many items.
const REVIEWED_PER_PAUSE_MS: usize = 10;

/// The placer's state for the records of volumes. Times are monotonic.
#[derive(Debug, Default)]
pub(in crate::place) struct VolumeBookkeeping {
    held: Vec<HeldOffer>,
    /// A report or the ledger has changed since the last review.
    pub(in crate::place) has_news: bool,
    next_review_ms: u64,
    /// The records for which an update is on its way, each with the revision that the update expects.
    proposed: BTreeSet<(VolumeKey, Option<u64>)>,
    /// When to assume that the updates in `proposed` were lost.
    retry_ms: Option<u64>,
}

/// An offer that waits for the ledger.
#[derive(Debug)]
struct HeldOffer {
    node: NodeId,
    session: Option<SessionId>,
    offer: Box<Offer>,
    key: VolumeKey,
    /// The revision of the record from which the offer was planned.
    revision: Option<u64>,
    /// Whether the cell was frozen when the offer was planned.
    was_frozen: bool,
}

impl VolumeBookkeeping {
    /// The time of the next step that needs no event.
    pub(in crate::place) fn due(&self) -> Option<u64> {
        self.has_news.then_some(self.next_review_ms).into_iter().chain(self.retry_ms).min()
    }
}

impl Active {
    /// Sends an offer at once, unless the ledger must first learn where the task's volumes will be.
    pub(in crate::place) fn send_or_hold(&mut self, node: NodeId, offer: Box<Offer>) {
        let spec = &offer.spec;
        // A system job has a task on each node, and none of them ever moves.
        if spec.container.kept_volumes().next().is_none() || self.is_system_job(&spec.job) {
            return self.send(node, PlacerCommand::Offer(offer));
        }
        let key = spec.container.volume_key(&spec.job, offer.key.index);
        let record = self.ledger.volumes.get(&key);
        if record.is_some_and(|record| record.copy.node == node) {
            return self.send(node, PlacerCommand::Offer(offer));
        }
        let revision = record.map(|record| record.revision);
        let session = self.links.get(&node).and_then(|link| link.session);
        let was_frozen = self.ledger.freeze.is_some();
        self.volumes.held.push(HeldOffer { node, session, offer, key, revision, was_frozen });
    }

    /// Sends the offers that the ledger now allows. Withdraws an offer if its task was stopped, its record has
    /// changed in another way, or a freeze has begun. Returns whether a new plan is needed.
    pub(in crate::place) fn release_held_offers(&mut self) -> bool {
        let mut has_withdrawn = false;
        for held in std::mem::take(&mut self.volumes.held) {
            let HeldOffer { node, session, .. } = held;
            if self.links.get(&node).and_then(|link| link.session) != session {
                // The first report of the next session shows that the node does not have the task.
                continue;
            }
            let record = self.ledger.volumes.get(&held.key);
            let is_renamed = self.ledger.volumes.new_name(&held.key, node).is_some();
            let task = held.offer.key;
            let job = self.ledger.job_by_uid(task.uid);
            let is_desired =
                job.is_some_and(|(_, job)| job.desired_indexes().any(|index| index == task.index));
            let is_valid = is_desired && (held.was_frozen || self.ledger.freeze.is_none());
            if is_valid && record.is_some_and(|record| record.copy.node == node && !record.renaming) {
                self.send(node, PlacerCommand::Offer(held.offer));
            } else if is_valid && record.map(|record| record.revision) == held.revision && !is_renamed {
                self.volumes.held.push(held);
            } else {
                self.withdraw_unsent(node, &held.offer);
                has_withdrawn = true;
            }
        }
        has_withdrawn
    }

    pub(in crate::place) fn withdraw_unsent(&mut self, id: NodeId, offer: &Offer) {
        let Some(node) = self.view.nodes.get_mut(&id) else { return };
        if node.offers.get(&offer.key).is_some_and(|open| open.generation == offer.generation) {
            node.offers.remove(&offer.key);
        }
        if let Some(link) = self.links.get_mut(&id).filter(|_| node.offers.is_empty()) {
            link.offered_ms = None;
        }
        self.node_changed(id);
    }

    /// Proposes the records that held offers need, and those that reports have made outdated.
    pub(in crate::place) fn record_volumes(&mut self, now: Now) {
        if self.volumes.retry_ms.take_if(|retry_ms| *retry_ms <= now.mono_ms).is_some() {
            self.volumes.proposed.clear();
            self.volumes.has_news = true;
        }
        let mut updates: Vec<VolumeUpdate> = self.volumes.held.iter().map(|held| self.claim(held)).collect();
        if self.volumes.has_news && self.volumes.next_review_ms <= now.mono_ms {
            let holders = self.reported_holders();
            self.volumes.has_news = false;
            self.volumes.next_review_ms = now.mono_ms + (holders.len() / REVIEWED_PER_PAUSE_MS) as u64;
            // Only all reports together show which copy is the newest.
            if self.planner.all_reported() {
                updates.extend(holders.into_iter().filter_map(|(key, nodes)| self.review(key, nodes)));
            }
        }
        updates.retain(|update| self.volumes.proposed.insert((update.key.clone(), update.revision)));
        for updates in updates.chunks(MAX_UPDATES_PER_ENTRY) {
            self.out.push(PlacerAction::Propose(Command::Volumes(VolumeStep::Update(updates.to_vec()))));
            self.volumes.retry_ms.get_or_insert(now.mono_ms + PROPOSAL_RETRY_INTERVAL_MS);
        }
    }

    fn claim(&self, held: &HeldOffer) -> VolumeUpdate {
        let there = self.view.nodes.get(&held.node).and_then(|node| reported(node, &held.key));
        let names = there.map(|volumes| volumes.names.clone()).unwrap_or_default();
        let copy = VolumeCopy { node: held.node, generation: held.offer.generation, names };
        let change =
            self.make_current(&held.key, copy, held.offer.spec.container.stack_of_volumes().cloned());
        VolumeUpdate { key: held.key.clone(), revision: held.revision, change }
    }

    fn make_current(&self, key: &VolumeKey, copy: VolumeCopy, stack: Option<String>) -> VolumeChange {
        let earlier = self.ledger.volumes.get(key).map(|record| record.copy.node);
        match earlier.is_some_and(|node| node != copy.node && self.is_moving(key, node)) {
            true => VolumeChange::Moved(copy),
            false => VolumeChange::Current { copy, stack },
        }
    }

    /// Whether the node is the source of a move of these volumes.
    fn is_moving(&self, key: &VolumeKey, node: NodeId) -> bool {
        self.view.nodes.get(&node).and_then(|node| reported(node, key)).is_some_and(|volumes| volumes.moving)
    }

    /// All tasks that have a record or reported volumes, each with the nodes that report them.
    fn reported_holders(&self) -> BTreeMap<VolumeKey, Vec<NodeId>> {
        let mut holders: BTreeMap<VolumeKey, Vec<NodeId>> =
            self.ledger.volumes.iter().map(|(key, _)| (key.clone(), Vec::new())).collect();
        for (key, id) in self.planner.reported_volumes() {
            holders.entry(key).or_default().push(id);
        }
        holders
    }

    fn is_system_job(&self, job: &JobKey) -> bool {
        self.intent.jobs.get(job).is_some_and(|wanted| wanted.is_system())
    }

    /// The next change that the record of a task needs, if any.
    fn review(&self, key: VolumeKey, nodes: Vec<NodeId>) -> Option<VolumeUpdate> {
        let record = self.ledger.volumes.get(&key);
        let change = match record {
            Some(record) if record.renaming && self.has_renamed(&key, record) => VolumeChange::Renamed,
            _ if self.is_system_job(&key.job) => return None,
            _ => self.compare_with_reports(&key, nodes).or_else(|| self.hand_over(&key, record?))?,
        };
        Some(VolumeUpdate { revision: record.map(|record| record.revision), key, change })
    }

    fn has_renamed(&self, key: &VolumeKey, record: &VolumeRecord) -> bool {
        let mut renames = self.ledger.volumes.renames_on(record.copy.node);
        self.view.nodes.get(&record.copy.node).is_some_and(|node| {
            node.status == NodeStatus::Live
                && !renames.any(|(from, to)| to == key && reported(node, from).is_some())
        })
    }

    fn compare_with_reports(&self, key: &VolumeKey, nodes: Vec<NodeId>) -> Option<VolumeChange> {
        let known = KnownVolumes::new(key, &self.ledger.volumes, &self.view, nodes);
        let current = known.current()?;
        let record = self.ledger.volumes.get(key);
        let job = self.intent.jobs.get(&key.job);
        let stack = job.and_then(|wanted| wanted.job.as_ref().ok()?.task.container.stack_of_volumes());
        let stack = stack.or(record.and_then(|record| record.stack.as_ref())).cloned();
        // Without a job, several copies may be those of a system job that was removed.
        if job.is_none() && record.is_none() && known.reported.len() > 1 {
            return None;
        }
        let node = self.view.nodes.get(&current.node)?;
        if record.is_none_or(|record| record.copy != current || record.stack != stack) {
            return Some(self.make_current(key, current, stack));
        }
        let record = record?;
        // A primary reports mirrored volumes only while they are mounted.
        let is_absent = record.mirror.is_none()
            && node.status == NodeStatus::Live
            && !record.renaming
            && reported(node, key).is_none();
        // A short step can end before its node has reported the volumes, which other jobs go on using.
        let is_unused = || {
            job.is_none_or(|wanted| wanted.record.is_ended()) && self.ledger.mounted_volumes(key).is_empty()
        };
        if is_absent && (current.names.is_empty() || record.set_aside_from.is_some()) && is_unused() {
            return Some(VolumeChange::Forget);
        }
        let mut others = known.reported.into_iter().filter(|copy| copy.node != current.node);
        others.find(|copy| !self.is_moving(key, copy.node)).map(VolumeChange::Outdated)
    }

    /// Gives the volumes of a stack's service that no longer runs to the service that mounts them now
    /// (PROTOCOL shared-volumes).
    fn hand_over(&self, key: &VolumeKey, record: &VolumeRecord) -> Option<VolumeChange> {
        record.stack.as_ref()?;
        if self.intent.jobs.get(&key.job).is_some_and(|wanted| !wanted.record.is_ended()) {
            return None;
        }
        let heir = |wanted: &DesiredJob| {
            let job = wanted.job.as_ref().ok().filter(|job| job.kind != Kind::System)?;
            let container = &job.task.container;
            let mounts = container.stack_volumes().any(|name| record.copy.names.contains(name));
            // The volumes of a replica follow too, whether or not the heir has that many tasks.
            let to = VolumeKey { index: key.index, ..container.volume_key(&wanted.key, 0) };
            (mounts && container.stack == record.stack && self.ledger.volumes.is_free(&to)).then_some(to)
        };
        let active = self.ledger.jobs_of(&key.job.owner).filter(|(_, job)| !job.is_ended());
        let mut jobs = active.filter_map(|(job, _)| self.intent.jobs.get(job));
        jobs.find_map(|wanted| heir(wanted)).map(VolumeChange::HandOver)
    }
}

impl PlacerCore {
    /// The volumes for which tasks wait because their node does not provide them. Empty if this node is not the placer.
    pub fn unavailable_volumes(&self) -> BTreeSet<&UnavailableVolume> {
        let pending = self.plan().into_iter().flat_map(|plan| plan.pending.ranges());
        let obstacles = pending.flat_map(|(_, _, pending)| pending.obstacles.iter());
        let unavailable = obstacles.filter_map(|obstacle| match &obstacle.reason {
            Infeasible::VolumeUnavailable(volume) => Some(&**volume),
            _ => None,
        });
        unavailable.collect()
    }
}
