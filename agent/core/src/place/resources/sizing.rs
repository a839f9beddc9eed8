//! Keeps the measured size of each job in the ledger, and tells nodes how far quotas let requests grow (docs/resources.md).
//!
//! Nodes recommend requests, and the ledger decides how much of them a quota covers. Two nodes can therefore never both
//! spend the last of a quota.

use std::collections::{BTreeMap, BTreeSet};

use ledger::{Command, Ledger, Resize};
use model::{
    ids::{JobKey, NodeId, Uid},
    sizing::{QuotaShare, Recommendation, SIZED_RESOURCES, Size},
    task::{Report, TaskSpec},
    time::Now,
};
use placement::view::{NodeStatus, NodeView};
use wire::{AgentReport, PlacerCommand};

use crate::place::{Active, PlacerAction, session::delta_of, timers::Timer};

/// The shortest time between two reviews, and so between two proposals.
const REVIEW_INTERVAL_MS: u64 = 500;
/// The largest number of jobs in one review.
const MAX_REVIEWED_JOBS: usize = 200;
/// A memory peak that recurs is stored again after this time, so that new tasks do not take it for expired.
const PEAK_REFRESH_MS: u64 = 86_400_000;

/// The jobs whose size may have changed.
#[derive(Debug, Default)]
pub(in crate::place) struct SizeReviews {
    /// The jobs to review, each with the recommendation of its tasks that have ended since the last review.
    open: BTreeMap<Uid, Option<Recommendation>>,
    /// The jobs that have less than their recommendation, and get more when quota becomes free.
    over_quota: BTreeSet<Uid>,
    /// The job at which the next review begins, so that each gets its turn.
    resume_at: Uid,
    next_ms: u64,
}

impl SizeReviews {
    /// Monotonic time of the next review.
    pub(in crate::place) fn due(&self) -> Option<u64> {
        (!self.open.is_empty()).then_some(self.next_ms)
    }
}

fn is_resized(copy: &Report) -> bool {
    !copy.sizing.automatic.is_empty() && copy.alloc.is_none()
}

/// Returns a copy's recommendation. A worker could claim any size, but no task outgrows its own node.
fn recommendation(node: &NodeView, copy: &Report) -> Option<Recommendation> {
    let capacity = Size::of(&node.info.as_ref()?.capacity);
    let mut recommended = copy.sizing.recommended?;
    recommended.size = Size::from_fn(|name| recommended.size.get(name).min(capacity.get(name)));
    recommended.peak.bytes = recommended.peak.bytes.min(capacity.memory_bytes);
    Some(recommended)
}

/// Whether the difference is worth a ledger entry.
fn differs_enough(stored: Recommendation, new: Recommendation) -> bool {
    let by_a_tenth =
        |name| stored.size.get(name).abs_diff(new.size.get(name)) >= (stored.size.get(name) / 10).max(1);
    SIZED_RESOURCES.into_iter().any(by_a_tenth)
        || stored.is_measured != new.is_measured
        || new.peak.at_ms > stored.peak.at_ms.saturating_add(PEAK_REFRESH_MS)
}

impl Active {
    /// Notes the jobs whose size a report affects. Must be called before the report is applied.
    pub(in crate::place) fn note_sizes(&mut self, id: NodeId, report: &AgentReport) {
        let Some(node) = self.view.nodes.get(&id) else { return };
        let delta = delta_of(report);
        let copies = match report {
            AgentReport::Full { tasks, .. } => tasks.as_slice(),
            _ => delta.map(|delta| delta.tasks.as_slice()).unwrap_or_default(),
        };
        for copy in copies.iter().filter(|copy| is_resized(copy)) {
            let before =
                delta.and_then(|_| node.tasks.get(&copy.key)).and_then(|before| before.sizing.recommended);
            let is_share_current = copy.sizing.quota == self.ledger.quota_share(&copy.job, copy.band);
            if before == copy.sizing.recommended && is_share_current {
                continue;
            }
            let ended = self.sizes.open.entry(copy.key.uid).or_default();
            if copy.state.is_final() {
                *ended =
                    ended.iter().copied().chain(recommendation(node, copy)).reduce(Recommendation::merge);
            }
        }
        let gone = delta.iter().flat_map(|delta| &delta.gone).filter_map(|key| node.tasks.get(key));
        for copy in gone.filter(|copy| copy.sizing.recommended.is_some()) {
            self.sizes.open.entry(copy.key.uid).or_default();
        }
    }

    /// Notes the jobs whose share of a quota may differ in the `new` ledger.
    pub(in crate::place) fn note_quotas(&mut self, new: &Ledger, changed: &[JobKey]) {
        let mut jobs: Vec<&JobKey> =
            changed.iter().filter(|job| new.quotas.contains_key(&job.owner)).collect();
        if new.quotas != self.ledger.quotas {
            jobs.extend(
                new.jobs
                    .keys()
                    .filter(|job| new.quotas.get(&job.owner) != self.ledger.quotas.get(&job.owner)),
            );
        }
        let waiting = self.sizes.over_quota.iter().copied().filter(|_| !jobs.is_empty());
        for uid in jobs.iter().filter_map(|job| Some(new.jobs.get(*job)?.uid)).chain(waiting) {
            self.sizes.open.entry(uid).or_default();
        }
    }

    /// Returns the share of its owner's quota with which a task is offered.
    pub(in crate::place) fn quota_share(&self, spec: &TaskSpec) -> Option<QuotaShare> {
        self.ledger
            .quota_share(&spec.job, spec.band)
            .filter(|_| !spec.sizing.automatic.is_empty() && spec.alloc.is_none())
    }

    pub(in crate::place) fn review_sizes(&mut self, now: Now) {
        if !self.has_expired(Timer::Sizes, now) {
            return;
        }
        self.sizes.next_ms = now.mono_ms + REVIEW_INTERVAL_MS;
        let SizeReviews { open, resume_at, .. } = &mut self.sizes;
        let mut in_turn =
            open.range(*resume_at..).chain(open.range(..*resume_at)).map(|(uid, ended)| (*uid, *ended));
        let reviewed: Vec<_> = in_turn.by_ref().take(MAX_REVIEWED_JOBS).collect();
        *resume_at = in_turn.next().map(|(uid, _)| uid).unwrap_or_default();
        let mut jobs = Vec::new();
        for (uid, ended) in reviewed {
            self.sizes.over_quota.remove(&uid);
            self.send_quota_shares(uid);
            match self.new_recommendation(uid, ended) {
                // The job stays open until the ledger has its size, because the proposal may be lost.
                Some(recommended) => jobs.push(Resize { uid, recommended }),
                None => _ = self.sizes.open.remove(&uid),
            }
        }
        if !jobs.is_empty() {
            self.out.push(PlacerAction::Propose(Command::Resize { jobs }));
        }
    }

    fn resized_copies(&self, uid: Uid) -> impl Iterator<Item = (NodeId, &NodeView, &Report)> {
        let locations =
            self.intent.by_uid(uid).into_iter().flat_map(|wanted| self.planner.locations(&wanted.key));
        locations.filter(move |(key, _)| key.uid == uid).filter_map(|(key, id)| {
            let node = self.view.nodes.get(&id)?;
            Some((id, node, node.tasks.get(&key).filter(|copy| is_resized(copy))?))
        })
    }

    /// Returns the recommendation for a job, if the ledger should store it.
    fn new_recommendation(&mut self, uid: Uid, ended: Option<Recommendation>) -> Option<Recommendation> {
        let wanted = self.intent.by_uid(uid).filter(|wanted| !wanted.record.stopped)?;
        let present = self.resized_copies(uid).filter_map(|(_, node, copy)| recommendation(node, copy));
        let mut new = present.chain(ended).reduce(Recommendation::merge)?;
        let Some(stored) = wanted.record.measured else { return Some(new) };
        new.is_measured |= stored.recommended.is_measured;
        if !self.planner.all_reported() {
            // The largest task may be on a node that has not reported yet.
            new = new.merge(stored.recommended);
        }
        let affordable = self.ledger.affordable(&wanted.key, new.size);
        if affordable != new.size {
            self.sizes.over_quota.insert(uid);
        }
        // Under a quota even a small increase counts, because no node may grant it before the ledger has.
        let is_rationed =
            self.ledger.quotas.contains_key(&wanted.key.owner) || stored.request != stored.recommended.size;
        let gets_more = is_rationed && affordable.max(stored.request) != stored.request;
        (gets_more || differs_enough(stored.recommended, new)).then_some(new)
    }

    fn send_quota_shares(&mut self, uid: Uid) {
        let mut commands = Vec::new();
        for (id, _, copy) in self.resized_copies(uid).filter(|(_, node, _)| node.status == NodeStatus::Live) {
            let share = self.ledger.quota_share(&copy.job, copy.band);
            if copy.state.holds_resources() && copy.sizing.quota != share {
                commands.push((
                    id,
                    PlacerCommand::SetQuotaShare { key: copy.key, generation: copy.generation, share },
                ));
            }
        }
        commands.into_iter().for_each(|(id, command)| self.send(id, command));
    }
}
