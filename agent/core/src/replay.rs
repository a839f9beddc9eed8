//! Plans recorded decisions again, and compares the orders (docs/replay.md).

mod show;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    sync::Arc,
};

use placement::{
    ids::JobKey,
    intent::{DesiredJob, Intent},
    plan::Planner,
    timed,
    view::View,
};
use wire::documents::replay::{Difference, Replayed, ShownOrder};

use crate::{
    decision::{Inputs, NodeChange, Order, Outcome},
    text::rfc3339,
};

/// Of a difference, on each side.
const MAX_DIFFERING_ORDERS: usize = 20;
const MAX_LISTED_ORDERS: usize = 1_000;
const MAX_PLACERS: usize = 100;

/// Which decisions are replayed, and whose orders are listed.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    /// Milliseconds since 1970.
    pub since_ms: Option<u64>,
    pub until_ms: Option<u64>,
    /// A job's name, which includes the runs of its schedule. None: no orders are listed.
    pub job: Option<String>,
    /// None: of any owner.
    pub owner: Option<String>,
    pub index: Option<u32>,
}

/// A decision is not the next one of its segment, so its inputs are not known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingDecision {
    pub number: u64,
}

/// A replay in progress. Segments may come in any order.
#[derive(Debug, Default)]
pub struct Replay {
    selection: Selection,
    state: State,
    /// The node that made the present segment, and its version of covey.
    placer: (String, String),
    placers: BTreeSet<String>,
    /// By wall time and position in the input.
    listed: BTreeMap<(u64, u64), ShownOrder>,
    listed_count: u64,
    result: Replayed,
}

/// The inputs of the last decision.
#[derive(Debug, Default)]
struct State {
    next: u64,
    intent: Intent,
    view: View,
    planner: Planner,
}

impl Replay {
    pub fn new(selection: Selection) -> Replay {
        Replay { selection, ..Replay::default() }
    }

    /// The next decisions are a segment of this node, which had this version of covey.
    pub fn begin_segment(&mut self, placer: String, version: String) {
        (self.placer, self.state) = ((placer, version), State::default());
    }

    /// Plans the next decision of the segment again, if it is selected.
    ///
    /// # Errors
    /// A decision before it is missing.
    pub fn decision(&mut self, inputs: Inputs, recorded: &[Order]) -> Result<(), MissingDecision> {
        if inputs.number != self.state.next {
            return Err(MissingDecision { number: self.state.next });
        }
        let (is_timed, unrecorded, wall_ms) = (inputs.timed, inputs.unrecorded, inputs.view.wall_ms);
        self.state.apply(inputs);
        let Selection { since_ms, until_ms, .. } = self.selection;
        if since_ms.is_some_and(|ms| wall_ms < ms) || until_ms.is_some_and(|ms| wall_ms > ms) {
            return Ok(());
        }
        let State { intent, view, planner, .. } = &mut self.state;
        let replayed = match is_timed {
            true => Outcome::Timed(timed::due(intent, view).steps).orders(),
            false => Outcome::Plan(Box::new(planner.plan(intent, view))).orders(),
        };
        // Times of this form are ordered like their texts.
        let time = rfc3339(wall_ms);
        if replayed != recorded {
            self.result.differences += 1;
            if self.result.first_difference.as_ref().is_none_or(|first| time < first.time) {
                self.result.first_difference = Some(self.difference(&time, recorded, &replayed));
            }
        }
        self.list(recorded);
        let result = &mut self.result;
        result.decisions += 1;
        result.unrecorded = result.unrecorded.saturating_add(unrecorded);
        result.from = result.from.take().into_iter().chain([time.clone()]).min();
        result.to = result.to.take().max(Some(time));
        if self.placers.len() < MAX_PLACERS {
            self.placers.insert(format!("{} (covey {})", self.placer.0, self.placer.1));
        }
        Ok(())
    }

    pub fn finish(self) -> Replayed {
        let (placers, orders) = (self.placers.into_iter().collect(), self.listed.into_values().collect());
        Replayed { placers, orders, ..self.result }
    }

    fn show(&self, order: &Order) -> ShownOrder {
        show::order(order, &self.placer.0, &self.state.intent, &self.state.view)
    }

    fn difference(&self, time: &str, recorded: &[Order], replayed: &[Order]) -> Difference {
        let text = |order: &Order| serde_json::to_string(order).unwrap_or_default();
        let only = |these: &[Order], others: &[Order]| -> Vec<ShownOrder> {
            let others: BTreeSet<String> = others.iter().map(text).collect();
            let own = these.iter().filter(|order| !others.contains(&text(order)));
            own.take(MAX_DIFFERING_ORDERS).map(|order| self.show(order)).collect()
        };
        let (mut then, mut now) = (only(recorded, replayed), only(replayed, recorded));
        if then.is_empty()
            && now.is_empty()
            && let Some((one, other)) = recorded.iter().zip(replayed).find(|(one, other)| one != other)
        {
            (then, now) = (vec![self.show(one)], vec![self.show(other)]);
        }
        Difference { time: time.into(), placer: self.placer.0.clone(), recorded: then, replayed: now }
    }

    fn list(&mut self, orders: &[Order]) {
        let Selection { job: Some(name), owner, index, .. } = &self.selection else { return };
        let State { intent, view, .. } = &self.state;
        let is_job = |job: JobKey| {
            (job.name == *name || job.base().name == *name)
                && owner.as_ref().is_none_or(|it| *it == job.owner)
        };
        let is_index = |of: Option<u32>| index.zip(of).is_none_or(|(wanted, of)| wanted == of);
        for order in orders {
            let own = is_index(order.index) && show::job_of(order, intent, view).is_some_and(is_job);
            let as_victim = || {
                let mut victims = show::victims(order, view).into_iter();
                victims.any(|(job, index)| is_index(Some(index)) && is_job(job))
            };
            if own || as_victim() {
                self.listed_count += 1;
                let shown = self.show(order);
                self.listed.insert((view.wall_ms, self.listed_count), shown);
            }
            if self.listed.len() > MAX_LISTED_ORDERS {
                self.listed.pop_first();
            }
        }
    }
}

impl State {
    fn apply(&mut self, inputs: Inputs) {
        let Inputs { number, cell, recoveries, view, jobs, nodes, .. } = inputs;
        let intent = &mut self.intent;
        (intent.cell, intent.applied, intent.level) = (cell.generation, cell.applied, cell.level);
        (intent.unheard, intent.freeze, intent.thawed_ms) = (cell.unheard, cell.freeze, cell.thawed_ms);
        if let Some(recoveries) = recoveries {
            intent.recoveries = recoveries;
        }
        for (key, record) in jobs {
            self.planner.job_changed(&key);
            match record {
                Some(record) => intent.insert(Arc::new(DesiredJob::read(&key, &record))),
                None => drop(intent.remove(&key)),
            }
        }
        let before = std::mem::replace(&mut self.view, view);
        self.view.nodes = before.nodes;
        if number > 0 {
            self.view.older_jobs = before.older_jobs;
        }
        for (id, change) in nodes {
            self.planner.node_changed(id);
            let mut old = self.view.nodes.remove(&id).unwrap_or_default();
            let Some(NodeChange { mut node, kept }) = change else { continue };
            node.info = node.info.or(take(&mut old.info));
            node.tasks.extend(kept.iter().filter_map(|key| old.tasks.remove_entry(key)));
            self.view.nodes.insert(id, node);
        }
        self.next += 1;
    }
}
