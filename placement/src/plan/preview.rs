//! What a change of a job would do to each of its tasks, by the same rules as the plan. Nothing is carried out.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::{String, ToString},
    vec::Vec,
};

use super::{
    Planner,
    allocs::growth_on_node,
    copies::Copy,
    replace::{Target, reserve_for_successor},
    settle::JobProgress,
};
use crate::{
    change::Change,
    ids::{JobKey, NodeId},
    intent::{Intent, Verdict},
    ledger::truncate,
    obstacle::Obstacle,
    preemption::Victim,
    search::Nodes,
    view::View,
};

/// What happens to a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    None,
    InPlace,
    /// It starts anew on its node.
    Restart,
    Move,
    Create,
    Stop,
}

/// The effect on one index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskEffect {
    pub index: u32,
    pub effect: Effect,
    /// Names of the nodes on which it runs, and will run.
    pub node: Option<String>,
    pub to: Option<String>,
    /// Why it has no place.
    pub obstacle: Option<String>,
    /// The tasks that would be preempted for it: job and index.
    pub evicts: Vec<(JobKey, u32)>,
}

/// The effects on all tasks of a job. `next` has the job as it would be, without an update.
pub fn preview(next: &Intent, view: &View, job: &JobKey) -> Vec<TaskEffect> {
    let with_nodes = super::system::with_nodes(next, view, job);
    let next = with_nodes.as_ref().unwrap_or(next);
    let Some(wanted) = next.jobs.get(job) else { return Vec::new() };
    let mut planner = Planner::default();
    let planned = planner.plan(next, view);
    let offers: BTreeMap<_, _> = planned.offers.iter().map(|offer| (offer.key, offer)).collect();
    let (cell, nodes) = planner.prepare(next, view);
    let locations = cell.directory.locations(job);
    let mut now = JobProgress::new(cell, wanted, locations);
    let last = locations.last_key_value().map_or(0, |((index, ..), _)| index + 1);
    let mut effects = Vec::new();
    for index in 0..last.max(wanted.record.count()) {
        let key = wanted.task(index);
        let copy = cell.newest(locations, key).filter(|copy| !copy.has_ended());
        let node = copy.map(|copy| copy.node.name.clone());
        let mut task =
            TaskEffect { index, effect: Effect::Create, node, to: None, obstacle: None, evicts: Vec::new() };
        match (copy, wanted.verdict(index) == Verdict::Wanted) {
            (None, false) => continue,
            (None, true) => match offers.get(&key) {
                Some(offer) => task.goes_to(offer.node, &offer.victims, view),
                None => {
                    task.obstacle = planned.pending.get(&key).and_then(|pending| first(&pending.obstacles))
                }
            },
            (Some(_), false) if matches!(wanted.verdict(index), Verdict::Unmanaged(_)) => {
                task.effect = Effect::None
            }
            (Some(_), false) => task.effect = Effect::Stop,
            (Some(copy), true) => task.effect = task.changes(&copy, &mut now, nodes),
        }
        effects.push(task);
    }
    // Several tasks may share the room of one victim.
    let mut named = BTreeSet::new();
    effects.iter_mut().for_each(|task| task.evicts.retain(|victim| named.insert(victim.clone())));
    effects
}

fn first(obstacles: &[Obstacle]) -> Option<String> {
    obstacles.first().map(|obstacle| truncate(obstacle.to_string(), crate::obstacle::MAX_SHOWN_BYTES))
}

impl TaskEffect {
    fn goes_to(&mut self, id: NodeId, victims: &[Victim], view: &View) {
        let Some(node) = view.nodes.get(&id) else { return };
        self.to = Some(node.name.clone());
        let victims = victims.iter().filter_map(|victim| node.tasks.get(&victim.key));
        self.evicts = victims
            .filter(|copy| !node.is_leaving(copy))
            .map(|copy| (copy.job.clone(), copy.key.index))
            .collect();
    }

    /// Finds what happens to a running copy.
    fn changes(&mut self, copy: &Copy<'_>, now: &mut JobProgress<'_>, nodes: &mut Nodes) -> Effect {
        let more = now.wanted.template(self.index).and_then(|task| growth_on_node(copy, &task.limit).ok());
        let more = more.map(|more| nodes.table.demand(copy.report.band, &more, 0));
        let here = nodes
            .table
            .row_of(copy.id)
            .zip(more)
            .filter(|(row, more)| nodes.table.shortage(*row, more).is_none());
        self.to.clone_from(&self.node);
        match (now.wanted.change(copy.report.version, self.index), here) {
            (Change::None, _) => Effect::None,
            (Change::Metadata | Change::InPlace, Some((row, more))) => {
                nodes.table.allocate(row, &more);
                Effect::InPlace
            }
            _ => {
                match reserve_for_successor(now, copy, Target::HereFirst, nodes) {
                    Ok(place) => self.goes_to(nodes.table.rows[place.row].id, &place.victims, now.cell.view),
                    Err(obstacles) => (self.to, self.obstacle) = (None, first(&obstacles)),
                }
                if self.to == self.node { Effect::Restart } else { Effect::Move }
            }
        }
    }
}
