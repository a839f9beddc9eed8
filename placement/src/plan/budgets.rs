//! Tracks the disruption budgets of all jobs during one plan. Preemptions and alloc moves need this, because
//! they affect several jobs.

use std::collections::BTreeMap;

use model::{
    ids::{JobKey, TaskKey, Uid},
    obstacle::{Infeasible, Obstacle},
    task::Report,
};

use super::{
    copies::{Cell, Copy},
    disruption::{Disruptions, DownCause, Purpose},
    settle::JobProgress,
};
use crate::{
    intent::{DesiredJob, Verdict},
    view::NodeView,
};

pub(crate) struct Budgets<'j, 'a> {
    pub(super) cell: Cell<'a>,
    /// The open jobs, sorted by name.
    pub(super) open: &'j mut [JobProgress<'a>],
    /// The disruptions of jobs that had no task down before this plan.
    others: BTreeMap<Uid, Disruptions>,
}

impl<'j, 'a> Budgets<'j, 'a> {
    pub(super) fn new(cell: Cell<'a>, open: &'j mut [JobProgress<'a>]) -> Self {
        Budgets { cell, open, others: BTreeMap::new() }
    }

    /// The position of a job in `open`.
    pub(super) fn position(&self, job: &JobKey) -> Option<usize> {
        self.open.binary_search_by_key(&job, |now| &now.wanted.key).ok()
    }

    /// Returns a task's job and that job's disruptions, or `None` if the task should not run.
    pub(super) fn of(&mut self, key: TaskKey) -> Option<(&'a DesiredJob, &mut Disruptions)> {
        let wanted =
            self.cell.intent.by_uid(key.uid).filter(|wanted| wanted.verdict(key.index) == Verdict::Wanted)?;
        Some(match self.position(&wanted.key) {
            Some(at) => (wanted, &mut self.open[at].down),
            None => (wanted, self.others.entry(key.uid).or_default()),
        })
    }

    /// Counts a copy as down, along with its tasks if it is an alloc. The rest of this plan leaves them
    /// alone.
    pub(super) fn charge(&mut self, node: &NodeView, copy: &Report) {
        for &Report { key, .. } in node.tasks_in(copy).chain([copy]) {
            let Some((wanted, down)) = self.of(key) else { continue };
            down.add(key.index, DownCause::Ordered);
            let Some(at) = self.position(&wanted.key) else { continue };
            let now = &mut self.open[at];
            for copies in [&mut now.outdated, &mut now.restart, &mut now.failing] {
                copies.retain(|copy| copy.report.key != key);
            }
        }
    }

    /// Why a task in this alloc must not be moved now.
    pub(super) fn blocker_in(&mut self, alloc: &Copy<'_>) -> Option<Obstacle> {
        alloc.node.tasks_in(alloc.report).find_map(|task| {
            let (wanted, down) = self.of(task.key)?;
            let name = &wanted.key.name;
            let index = task.key.index;
            let other = down.blocker(index, Purpose::Move, wanted.job.as_ref().ok()?.disruption_limit())?;
            let text = format!(
                "{name}/{index} runs in it, and cannot move while {name}/{other} is down (`max_unavailable`)"
            );
            Some(Obstacle::on(Infeasible::Alloc(text), &alloc.node.name))
        })
    }
}
