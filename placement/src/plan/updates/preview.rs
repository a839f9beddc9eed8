//! Previews what a change to a job would do to each of its tasks, using the planner's own rules. Nothing is
//! carried out.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    change::Change,
    ids::{JobKey, NodeId},
    obstacle::Obstacle,
    preemption::Victim,
    util::{open_enum::OpenEnum, text::truncate},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::replace::{Target, reserve_for_successor};
use crate::{
    intent::{Intent, Verdict},
    plan::{Planner, allocs::growth_on_node, copies::Copy, settle::JobProgress},
    search::Nodes,
    view::{Predecessor, View},
};

/// What a change to a job would do to one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TaskChange {
    None,
    InPlace,
    Restart,
    Move,
    Create,
    Stop,
}

/// The previewed effect of a change on one task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TaskDiff {
    pub index: u32,
    pub change: OpenEnum<TaskChange>,
    /// The node on which the task runs now.
    pub node: Option<String>,
    /// The node on which the task would run, if any has room for it.
    pub to: Option<String>,
    /// The tasks that would be preempted, as `OWNER/JOB/INDEX`.
    pub evicts: Vec<String>,
    /// A sentence that describes the change, or what prevents it.
    pub text: String,
}

/// Previews the effect on every task of a job. `next` contains the changed job, without an open update.
pub fn preview(next: &Intent, view: &View, job: &JobKey) -> Vec<TaskDiff> {
    let with_nodes = crate::plan::system::with_nodes(next, view, job);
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
        let is_finished = cell.newest(locations, key).is_some_and(|copy| wanted.stays_finished(copy.report));
        let copy = cell.newest(locations, key).filter(|copy| !copy.has_ended());
        let node = copy.map(|copy| copy.node.name.clone());
        let mut task = TaskDiff { index, node, ..TaskDiff::default() };
        let change = match (copy, wanted.verdict(index)) {
            (None, Verdict::Wanted) if is_finished => TaskChange::None,
            (None, Verdict::Wanted) => {
                if let Some(offer) = offers.get(&key) {
                    task.goes_to(offer.node, &offer.victims, view);
                } else if let Some(pending) = planned.pending.get(&key) {
                    task.text = first_obstacle_text(&pending.obstacles);
                }
                TaskChange::Create
            }
            (None, _) => continue,
            (Some(copy), Verdict::Wanted) => task.changes(&copy, &mut now, nodes),
            (Some(_), Verdict::Unmanaged(_)) => TaskChange::None,
            (Some(_), _) => TaskChange::Stop,
        };
        effects.push(TaskDiff { change: change.into(), ..task });
    }
    // Several tasks may share the room of one victim.
    let mut named = BTreeSet::new();
    effects.iter_mut().for_each(|task| task.evicts.retain(|victim| named.insert(victim.clone())));
    effects
}

fn first_obstacle_text(obstacles: &[Obstacle]) -> String {
    truncate(obstacles.first().map(ToString::to_string).unwrap_or_default(), model::obstacle::MAX_SHOWN_BYTES)
}

impl TaskDiff {
    fn goes_to(&mut self, id: NodeId, victims: &[Victim], view: &View) {
        let Some(node) = view.nodes.get(&id) else { return };
        self.to = Some(node.name.clone());
        let victims = victims.iter().filter_map(|victim| node.tasks.get(&victim.key));
        self.evicts = victims
            .filter(|copy| !node.is_leaving(copy))
            .map(|copy| format!("{}/{}", copy.job, copy.key.index))
            .collect();
    }

    /// Finds what happens to a running copy.
    fn changes(&mut self, copy: &Copy<'_>, now: &mut JobProgress<'_>, nodes: &mut Nodes) -> TaskChange {
        let more = now.wanted.spec(self.index).ok().and_then(|mut spec| {
            Predecessor::staying(copy.report).pass_on(&mut spec);
            growth_on_node(copy, &spec.request).ok()
        });
        let more = more.map(|more| nodes.table.demand(copy.report.band, &more));
        let here = nodes
            .table
            .row_of(copy.id)
            .zip(more)
            .filter(|(row, more)| nodes.table.shortage(*row, more).is_none());
        self.to.clone_from(&self.node);
        match (now.wanted.change(copy.report.version, self.index), here) {
            (Change::None, _) => TaskChange::None,
            (Change::Metadata | Change::InPlace, Some((row, more))) => {
                nodes.table.allocate(row, &more);
                TaskChange::InPlace
            }
            _ => {
                match reserve_for_successor(now, copy, Target::HereFirst, nodes) {
                    Ok(place) => self.goes_to(nodes.table.rows[place.row].id, &place.victims, now.cell.view),
                    Err(obstacles) => (self.to, self.text) = (None, first_obstacle_text(&obstacles)),
                }
                if self.to == self.node { TaskChange::Restart } else { TaskChange::Move }
            }
        }
    }
}
