//! The disruption limit: how many of a job's tasks covey takes down at once. Updates, restarts and drains
//! share this budget (PROTOCOL disruption-budget).

use std::{collections::BTreeMap, ops::Range};

use model::{ids::Uid, job::Kind, task::State};

use super::{
    copies::{Cell, Copy},
    moves::node_avoidance,
};
use crate::{intent::DesiredJob, view::View};

/// Why a task is down, or will be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DownCause {
    /// The task was told to stop or start, was evicted, or lost its node.
    Ordered,
    /// The task has a node, and is waiting for room or for its data there.
    Displaced,
    /// The task is failing on its own, and may still recover.
    Failing,
    /// The task is failing on its own, and is due to be replaced or has no retries left. An update may be the
    /// fix.
    Ill,
    /// No node has room for the task.
    Unplaced,
}

/// Why another task would be taken down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Update,
    /// A drain or a restart.
    Move,
    Preemption {
        /// Whether tasks that fail on their own count too.
        counts_ill: bool,
    },
}

/// The tasks of a job that are down.
#[derive(Debug, Default)]
pub(super) struct Disruptions {
    /// Ranges of indexes, keyed by their first index and stored with their length. Only indexes without a
    /// copy form ranges longer than one.
    down: BTreeMap<u32, (DownCause, usize)>,
}

impl Disruptions {
    pub(super) fn add(&mut self, index: u32, cause: DownCause) {
        self.add_all(index..index + 1, cause);
    }

    pub(super) fn add_all(&mut self, indexes: Range<u32>, cause: DownCause) {
        self.down.entry(indexes.start).or_insert((cause, indexes.len()));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.down.is_empty()
    }

    pub(super) fn contains(&self, index: u32) -> bool {
        self.down.contains_key(&index)
    }

    /// Returns the first task that must become ready before `index` may be taken down, or `None` if nothing
    /// blocks it. A task that is already down is never blocked.
    pub(super) fn blocker(&self, index: u32, purpose: Purpose, limit: u32) -> Option<u32> {
        if self.contains(index) {
            return None;
        }
        let counts = |cause: DownCause| match (purpose, cause) {
            (Purpose::Move, _) | (_, DownCause::Ordered) => true,
            (Purpose::Update, _) => matches!(cause, DownCause::Displaced | DownCause::Failing),
            (Purpose::Preemption { counts_ill }, DownCause::Failing | DownCause::Ill) => counts_ill,
            // Otherwise one unplaced victim would shield the rest of its job from preemption forever
            // (PROTOCOL deferred-victims).
            (Purpose::Preemption { .. }, DownCause::Displaced | DownCause::Unplaced) => false,
        };
        let counted = self.down.iter().filter(|(_, (cause, _))| counts(*cause));
        let (first, _) = counted.clone().next()?;
        (counted.map(|(_, (_, tasks))| tasks).sum::<usize>() >= limit as usize).then_some(*first)
    }
}

/// How many more tasks of a job may go down, for the choice of victims. Tasks without a place count as down. A batch
/// job serves nobody, so it has a budget only if it sets `max_unavailable`.
pub(super) fn budget_left(cell: Cell<'_>, uid: Uid) -> u32 {
    let Some(wanted) = cell.intent.by_uid(uid) else { return u32::MAX };
    let Ok(job) = &wanted.job else { return u32::MAX };
    if job.kind == Kind::Batch && job.max_unavailable.is_none() {
        return u32::MAX;
    }
    let locations = cell.directory.locations(&wanted.key);
    let is_up = |index: u32| {
        let copy = cell.newest(locations, wanted.task(index));
        copy.is_some_and(|copy| copy.is_healthy(false) && !copy.node.is_named_as_victim(copy.report))
    };
    let limit = job.disruption_limit();
    let down = wanted.indexes().filter(|index| !is_up(*index)).take(limit as usize).count();
    limit - down as u32
}

pub(super) fn is_gang(cell: Cell<'_>, uid: Uid) -> bool {
    cell.intent.by_uid(uid).is_some_and(|wanted| wanted.job.as_ref().is_ok_and(|job| job.gang))
}

/// Why a copy is not ready.
pub(super) fn cause(copy: &Copy<'_>, is_replaced: bool, wanted: &DesiredJob, view: &View) -> DownCause {
    let report = copy.report;
    let policy = wanted.job.as_ref().map(|job| &job.update).ok();
    let half_deadline = policy.map_or(u64::MAX, |policy| policy.deadline_ms / 2);
    let has_tries_left = policy.is_none_or(|policy| report.failures <= policy.retries);
    let unready = copy.node.unready.get(&report.key).filter(|(copy, _)| *copy == report.generation);
    let unready_ms = unready.map(|(_, since_ms)| view.now_ms.saturating_sub(*since_ms));
    let is_ill = report.healthy == Some(false)
        || report.failures > 0
        || node_avoidance::failure_of(copy).is_some()
        // Whatever has kept the task unready for so long, an update may fix it.
        || unready_ms.is_some_and(|for_ms| for_ms > half_deadline);
    let is_evicted =
        report.state != State::Running && node_avoidance::failure_of(copy).is_some_and(|f| f.reclaimed);
    match is_ill {
        true if is_replaced || !has_tries_left => DownCause::Ill,
        _ if is_evicted || !report.waits_for.is_empty() => DownCause::Displaced,
        true => DownCause::Failing,
        false => DownCause::Ordered,
    }
}
