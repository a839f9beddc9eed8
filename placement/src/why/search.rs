//! Searches for the cheapest sets of changes that let all waiting tasks run.
//!
//! Sets are examined in order of cost. An estimate (`room`) either adds the limit reductions that a set
//! needs, or discards the set. The remaining sets are verified in a forecast.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use model::{
    ids::{NodeId, TaskKey, Uid},
    job::{Band, Job, Op},
    node::DETECTED_LABELS,
    obstacle::Infeasible,
    resources::{MEMORY, Resources},
    sizing::{Size, Sizing},
};

use super::{
    Fix,
    cuts::cuts,
    fixes::Question,
    remedy::Remedy,
    room::{Room, Site, holders},
};
use crate::{
    plan::{current_failure, is_current},
    view::{NodeStatus, NodeView},
};

const MAX_FIXES: usize = 5;
const MAX_FORECASTS: usize = 200;
/// Maximum number of candidates of each kind: nodes, constraints, priorities and other jobs.
const MAX_CHOICES: usize = 8;

/// A queued set of changes.
struct Attempt {
    remedies: Vec<Remedy>,
    /// How many tasks there must be room for. This exceeds the number of waiting tasks if a forecast has
    /// shown that others take some of the room.
    need: u64,
    /// Whether the estimate has already added the limit reductions.
    is_complete: bool,
}

struct Search<'a> {
    question: &'a Question<'a>,
    job: &'a Job,
    /// What the planner requests for each waiting task.
    request: Resources,
    sizing: Sizing,
    waiting: BTreeSet<TaskKey>,
    /// The waiting tasks that keep failing on their node, and that only a move can help.
    failing: Vec<(TaskKey, NodeId)>,
    sites: Vec<Site<'a>>,
}

/// Fixes for all waiting tasks that have the specification of this index.
pub(super) fn search<'a>(question: &'a Question<'a>, index: u32) -> Vec<Fix> {
    let Some(search) = Search::new(question, index) else { return Vec::new() };
    let cost = |remedies: &[Remedy]| remedies.iter().map(|remedy| remedy.cost(search.job)).sum::<u32>();
    let need = search.waiting.len() as u64;
    let attempt = |(order, remedies): (usize, Vec<Remedy>)| {
        ((cost(&remedies), order), Attempt { remedies, need, is_complete: false })
    };
    let mut queue: BTreeMap<(u32, usize), Attempt> =
        search.sets().into_iter().enumerate().map(attempt).collect();
    let mut found: Vec<(Vec<Remedy>, Fix)> = Vec::new();
    let mut failed: BTreeSet<Vec<Remedy>> = BTreeSet::new();
    while let Some(((_, order), Attempt { mut remedies, mut need, is_complete })) = queue.pop_first() {
        if found.len() == MAX_FIXES || failed.len() == MAX_FORECASTS || !(question.has_time)() {
            break;
        }
        let is_part = |known: &Remedy| remedies.iter().any(|remedy| remedy.is_like(known));
        if found.iter().any(|(cheaper, _)| cheaper.iter().all(is_part)) {
            continue;
        }
        if !is_complete {
            let Some(cuts) = search.cuts(&remedies, need) else { continue };
            remedies.extend(cuts);
            remedies.sort();
            remedies.dedup();
        } else if !failed.contains(&remedies)
            && let Some(evicted) = search.verify_in_forecast(&remedies)
        {
            found.push((remedies.clone(), question.describe(search.job, &remedies, evicted)));
            continue;
        } else if question.rest.pending.len() + question.rest.blocked.len() > 1 && need < search.most_needed()
        {
            failed.insert(remedies.clone());
            remedies.retain(|remedy| !matches!(remedy, Remedy::Cut(_)));
            need += need.div_ceil(4);
        } else {
            failed.insert(remedies);
            continue;
        }
        queue.insert((cost(&remedies), order), Attempt { remedies, need, is_complete: !is_complete });
    }
    found.into_iter().map(|(_, fix)| fix).collect()
}

impl<'a> Search<'a> {
    /// Prepares the search, or returns `None` if the index has no lasting obstacle.
    fn new(question: &'a Question<'a>, index: u32) -> Option<Search<'a>> {
        let Question { cell, wanted, rest, .. } = question;
        let job = wanted.job.as_deref().ok()?;
        let is_alike = |key: TaskKey| {
            key.uid == wanted.uid() && core::ptr::eq(job.template(key.index), job.template(index))
        };
        let reasons = |key: TaskKey| rest.obstacles_of(key).iter();
        let keys = wanted.indexes().map(|index| wanted.task(index));
        let mut waiting: BTreeSet<TaskKey> = keys.filter(|key| is_alike(*key) && rest.waits(*key)).collect();
        reasons(wanted.task(index)).find(|obstacle| !obstacle.reason.is_passing())?;

        let mut failing = Vec::new();
        for (id, node) in &cell.view.nodes {
            let failures = node.info.iter().flat_map(|info| &info.failures).filter(|f| is_current(f, wanted));
            let keys = failures.map(|failure| failure.key);
            failing.extend(
                keys.filter(|key| waiting.contains(key) && node.tasks.contains_key(key))
                    .map(|key| (key, *id)),
            );
        }
        let home = |key: &TaskKey| reasons(*key).find(|it| ties_to_node(&it.reason))?.nodes.first();
        let only: Option<BTreeSet<_>> = waiting.iter().map(home).collect();
        if !failing.iter().any(|(key, _)| key.index == index) {
            for (key, _) in failing.drain(..) {
                waiting.remove(&key);
            }
        }
        let version = wanted.version(index);
        let restart_at = wanted.restart_at(index);
        let pinned: Option<BTreeSet<_>> = waiting.iter().map(|key| wanted.node_of(key.index)).collect();
        let is_usable = |(id, node): &(&NodeId, &NodeView)| {
            node.status == NodeStatus::Live
                && pinned.as_ref().is_none_or(|pinned| pinned.contains(*id))
                && only.as_ref().is_none_or(|only| only.contains(&node.name))
                && wanted.unsupported_on(index, node).is_none()
                // Skip nodes on which the job keeps failing. Any new version would be tried there again, but
                // that does not make it work.
                && (failing.is_empty() || current_failure(node, wanted).is_none())
                && node.refusal(wanted.task(index), version, restart_at, cell.view.now_ms).is_none_or(|refusal| refusal.for_capacity)
        };
        let nodes = cell.view.nodes.iter().filter(is_usable);
        let mut sites: Vec<Site<'a>> =
            nodes.map(|(id, node)| Site::new(*id, node, job, &waiting, is_alike)).collect();
        if reasons(wanted.task(index)).any(|obstacle| obstacle.reason == Infeasible::ReservedForMirrors) {
            sites.iter_mut().for_each(|site| site.reserve_for_mirrors(&cell.intent));
        }
        let template = job.template(index);
        // The written numbers are those of the newest version, which an update may not have given this index yet.
        let mut request = template.request.clone();
        template.automatic.resize(&mut request, Size::of(&wanted.request(index)));
        let recommended = wanted.spec(index).ok().and_then(|spec| spec.sizing.recommended);
        let sizing = Sizing { recommended, ..Sizing::new(template.automatic) };
        Some(Search { question, job, request, sizing, waiting, failing, sites })
    }

    /// The search abandons a set once room for this many tasks was not enough.
    fn most_needed(&self) -> u64 {
        4 * self.waiting.len() as u64 + 8
    }

    /// Returns the candidate sets, without limit reductions: up to two job changes, combined with the node
    /// changes that go with them.
    fn sets(&self) -> Vec<Vec<Remedy>> {
        let unmet: BTreeSet<(usize, &[usize])> =
            self.sites.iter().map(|site| (site.unmet.len(), &site.unmet[..])).collect();
        let drops = unmet.into_iter().filter(|(count, _)| *count > 0).take(MAX_CHOICES);
        let mut singles: BTreeSet<Vec<Remedy>> =
            drops.map(|(_, all)| all.iter().map(|at| Remedy::Drop(*at)).collect()).collect();
        let parts: BTreeSet<Remedy> = singles.iter().flatten().cloned().collect();
        let others = parts.into_iter().take(MAX_CHOICES).chain(self.priorities()).chain(self.stops());
        singles.extend(others.map(|remedy| Vec::from([remedy])));

        let of_jobs = up_to_two(&Vec::from_iter(singles));
        let is_valid =
            |set: &&Vec<Remedy>| set.iter().filter(|r| matches!(r, Remedy::Priority(_))).count() < 2;
        let mut sets = Vec::new();
        for set in of_jobs.iter().filter(is_valid).take_while(|_| (self.question.has_time)()) {
            let nodes = self.closed_nodes(set);
            let many = (3..=nodes.len()).map(|count| nodes[..count].concat());
            sets.extend(
                up_to_two(&nodes).into_iter().chain(many).map(|opened| [opened, set.clone()].concat()),
            );
        }
        sets
    }

    /// For the most promising nodes that still reject the job after `remedies`, returns the changes that
    /// would make each accept it.
    fn closed_nodes(&self, remedies: &[Remedy]) -> Vec<Vec<Remedy>> {
        let wanted: Vec<u64> = self.request.0.values().copied().collect();
        let mut closed = Vec::new();
        for site in &self.sites {
            let lacks: Vec<Remedy> = site.lacks(remedies).collect();
            let unmet = site.unmet.iter().filter(|at| lacks.contains(&Remedy::Label(site.id, **at)));
            let unmet = unmet.map(|at| &self.job.require[*at]);
            let can_set = unmet
                .clone()
                .all(|c| matches!(c.op, Op::Eq | Op::In) && !DETECTED_LABELS.contains(&c.label.as_str()));
            if can_set && !lacks.is_empty() {
                let room = site.room(self.job, &self.request, remedies).permille(&wanted);
                let useful = room.min(1000 * self.waiting.len() as u64) / lacks.len() as u64;
                let replaced = unmet.filter(|c| site.node.label(&c.label).is_some()).count();
                closed.push((Reverse(useful), site.is_left, replaced, lacks));
            }
        }
        closed.sort();
        closed.into_iter().take(MAX_CHOICES).map(|(.., lacks)| lacks).collect()
    }

    /// Returns the priorities just above those of other jobs, and the lowest production priority, within the
    /// bands that the requesting user may use.
    fn priorities(&self) -> impl Iterator<Item = Remedy> {
        let Question { cell, wanted, rest, .. } = self.question;
        let others =
            cell.intent.jobs.values().filter(|other| other.uid() != wanted.uid() && !other.record.is_ended());
        // Within production, priority only decides which task is placed first.
        let matters = |job: &&Job| !job.band.is_prod() || rest.pending.len() > self.waiting.len();
        let above =
            others.filter_map(|other| other.job.as_deref().ok()).filter(matters).map(|job| job.priority + 1);
        let above: BTreeSet<u32> = above.filter(|new| *new > self.job.priority).collect();
        let production = (!self.job.band.is_prod()).then_some(Band::Production.min_priority());
        // When thinning the list, keep the highest priority, because it helps if any does.
        let step = above.len().div_ceil(MAX_CHOICES).max(1);
        above.into_iter().rev().step_by(step).chain(production).map(Remedy::Priority).filter(|raise| {
            let commands = self.question.commands(self.job, std::slice::from_ref(raise));
            commands.iter().all(|(command, _)| self.question.is_allowed(command))
        })
    }

    /// Returns the jobs that could be stopped: those of equal or lower priority that the tasks cannot
    /// preempt. Jobs on suitable nodes come first, then the least important, then the largest.
    fn stops(&self) -> impl Iterator<Item = Remedy> {
        let mut held: BTreeMap<Uid, u64> = BTreeMap::new();
        for site in self.sites.iter().filter(|site| site.lacks(&[]).next().is_none()) {
            for copy in holders(site.node) {
                let sum = held.entry(copy.key.uid).or_default();
                *sum = sum.saturating_add(copy.request.get(MEMORY));
            }
        }
        let mut others = Vec::new();
        for other in self.question.cell.intent.jobs.values().filter(|other| !other.record.is_ended()) {
            let Ok(&Job { band, priority, .. }) = other.job.as_deref() else { continue };
            let stays = priority == self.job.priority || band.is_prod() && priority < self.job.priority;
            if stays && other.uid() != self.question.wanted.uid() {
                let held = held.get(&other.uid());
                others.push((held.is_none(), priority, Reverse(held.copied()), other.key.clone()));
            }
        }
        others.sort();
        others.into_iter().take(MAX_CHOICES).map(|(_, priority, _, job)| Remedy::Stop(job, priority))
    }

    /// Estimates the limit reductions with which `need` more tasks fit after these changes.
    fn cuts(&self, remedies: &[Remedy], need: u64) -> Option<Vec<Remedy>> {
        let open = self.sites.iter().filter(|site| site.lacks(remedies).next().is_none());
        let rooms: Vec<Room> = open.map(|site| site.room(self.job, &self.request, remedies)).collect();
        let fits =
            |wanted: &[u64]| rooms.iter().map(|room| room.permille(wanted) / 1000).sum::<u64>() >= need;
        let copies = self.sites.iter().flat_map(|site| holders(site.node));
        let copies: Vec<_> = copies.filter(|copy| copy.key.uid == self.question.wanted.uid()).collect();
        let most = |name: &str| copies.iter().map(|copy| copy.usage.get(name)).max().unwrap_or(0);
        let mut used: Resources = self.request.0.keys().map(|name| (name.as_str(), most(name))).collect();
        // A `max` below the job's known peak would get its tasks killed.
        let peak = self.sizing.recommended.map_or(0, |recommended| recommended.peak.bytes);
        used.set(MEMORY, used.get(MEMORY).max(peak));
        Some(cuts(&self.request, self.sizing.automatic, &used, fits)?.into_iter().map(Remedy::Cut).collect())
    }

    /// Forecasts whether these changes let all waiting tasks run without making another task of the job wait.
    /// If so, returns the number of preempted tasks.
    fn verify_in_forecast(&self, remedies: &[Remedy]) -> Option<usize> {
        let Question { wanted, rest, .. } = self.question;
        remedies.first()?;
        let commands = self.question.commands(self.job, remedies).into_iter().map(|(command, _)| command);
        let after = self.question.after(commands)?;
        let counts = |key: &TaskKey| self.waiting.contains(key) || !rest.waits(*key);
        let stays = |(key, id): &(TaskKey, NodeId)| {
            after.cell.view.nodes.get(id).is_some_and(|n| n.tasks.contains_key(key))
        };
        let mut keys = wanted.indexes().map(|index| wanted.task(index)).filter(counts);
        (!keys.any(|key| after.rest.waits(key)) && !self.failing.iter().any(stays))
            .then_some(after.evicted.len())
    }
}

/// Whether the task can only run on the node that the obstacle names.
fn ties_to_node(reason: &Infeasible) -> bool {
    matches!(
        reason,
        Infeasible::Volume { .. } | Infeasible::Sidecar { .. } | Infeasible::VolumeOfSidecar { .. }
    )
}

/// Returns all distinct unions of zero, one or two of the sets, in order.
fn up_to_two(sets: &[Vec<Remedy>]) -> Vec<Vec<Remedy>> {
    let mut all = Vec::from([Vec::new()]);
    for (at, one) in sets.iter().enumerate() {
        for other in &sets[at..] {
            let union = Vec::from_iter(BTreeSet::from_iter(one.iter().chain(other).cloned()));
            if !all.contains(&union) {
                all.push(union);
            }
        }
    }
    all
}
