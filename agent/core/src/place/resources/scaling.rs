//! Lets the count of a service follow its load (PROTOCOL load-queries, scale-up, scale-down).
//!
//! The agent sends [`PlacerCore::load_queries`] to the nodes in each interval, and returns their responses as one
//! event. `sources` adds them up, and [`estimate::count`] decides.

mod sources;

use std::collections::BTreeMap;

use estimate::count::{Goal, Scaler};
use ledger::{Autoscale, Command};
use model::{
    ids::{JobKey, NodeId, Uid},
    job::scaling::{Hold, LoadStatus, ScaleReason, Scaling, Target},
};
use placement::intent::DesiredJob;
use wire::load::{LoadQuery, NodeLoad, TaskQuery};

use self::sources::{Measurement, Responses};
use crate::place::{Active, Effect, PlacerAction, PlacerCore};

/// The largest number of changes in one ledger entry.
const MAX_CHANGES_PER_ENTRY: usize = 500;

/// What the placer remembers about an autoscaled service. A new placer starts afresh.
#[derive(Debug)]
pub(in crate::place) struct Autoscaled {
    uid: Uid,
    scaler: Scaler,
    status: LoadStatus,
}

/// Returns the job's range, if it leaves the placer a choice.
fn scaling_of(wanted: &DesiredJob) -> Option<&Scaling> {
    let scaling = wanted.job.as_ref().ok()?.scaling.as_ref()?;
    (!wanted.record.stopped && scaling.max > scaling.min.max(1)).then_some(scaling)
}

impl PlacerCore {
    /// Returns what each node should measure, or `None` if no service is autoscaled or this node is not the placer.
    pub fn load_queries(&self) -> Option<BTreeMap<NodeId, LoadQuery>> {
        let active = self.active.as_ref().filter(|active| !active.autoscaled.is_empty())?;
        let mut queries: BTreeMap<NodeId, LoadQuery> = BTreeMap::new();
        for wanted in active.autoscaled.keys().filter_map(|job| active.intent.jobs.get(job)) {
            let Some(scaling) = scaling_of(wanted) else { continue };
            let metric = match &scaling.target {
                Target::Metric { name, .. } => Some(name),
                Target::Cpu { .. } | Target::Requests { .. } => None,
            };
            let sources = active.load_sources(wanted, &scaling.target);
            for task in sources.tasks {
                let query = TaskQuery { key: task.key, generation: task.generation, metric: metric.cloned() };
                queries.entry(task.node).or_default().tasks.push(query);
            }
            for node in sources.proxies {
                queries.entry(node).or_default().proxied.push(wanted.key.clone());
            }
        }
        Some(queries)
    }
}

impl Active {
    /// Returns the result of the last round for a service, or `None` if its load is not measured.
    pub(in crate::place) fn load_status(&self, uid: Uid) -> Option<LoadStatus> {
        self.autoscaled.get(&self.intent.by_uid(uid)?.key).map(|service| service.status)
    }

    /// Updates the set of autoscaled services after these jobs have changed.
    pub(in crate::place) fn note_autoscaled(&mut self, changed: &[JobKey]) {
        for job in changed {
            let Some(wanted) = self.intent.jobs.get(job).filter(|wanted| scaling_of(wanted).is_some()) else {
                self.autoscaled.remove(job);
                continue;
            };
            if self.autoscaled.get(job).is_none_or(|known| known.uid != wanted.uid()) {
                let scaler = Scaler::new(wanted.record.count());
                let status = LoadStatus { hold: Some(Hold::MissingLoad), ..LoadStatus::default() };
                self.autoscaled.insert(job.clone(), Autoscaled { uid: wanted.uid(), scaler, status });
            }
        }
    }

    /// Judges all autoscaled services. A lost proposal needs no retry, because the next round decides again.
    pub(in crate::place) fn on_loads(&mut self, loads: &BTreeMap<NodeId, NodeLoad>) -> Effect {
        let responses = Responses::new(loads);
        let mut autoscaled = std::mem::take(&mut self.autoscaled);
        let mut changes = Vec::new();
        let mut effect = Effect::Nothing;
        for (job, service) in &mut autoscaled {
            let before = service.status;
            changes.extend(self.judge_load(job, service, &responses));
            if service.status.needed != before.needed || service.status.hold != before.hold {
                effect = Effect::Shown;
            }
        }
        self.autoscaled = autoscaled;
        for jobs in changes.chunks(MAX_CHANGES_PER_ENTRY) {
            self.out.push(PlacerAction::Propose(Command::Autoscale { jobs: jobs.to_vec() }));
        }
        effect
    }

    fn judge_load(
        &self,
        job: &JobKey,
        service: &mut Autoscaled,
        responses: &Responses<'_>,
    ) -> Option<Autoscale> {
        let wanted = self.intent.jobs.get(job)?;
        let scaling = scaling_of(wanted)?;
        let goal = Goal {
            min: scaling.min,
            max: scaling.max,
            per_task: scaling.target.per_task_milli(),
            window_ms: self.config.scale_window_ms,
        };
        let sources = self.load_sources(wanted, &scaling.target);
        let Measurement { mut load, gap } = sources.measure(job, &scaling.target, responses);
        let is_updating = wanted.record.open_update().is_some();
        load.may_lower &= !is_updating;

        let from = wanted.record.count();
        let decided = service.scaler.decide(&goal, from, load);
        let count = if decided == from { from } else { self.ledger.allowed_count(job, decided) };
        let needed = goal.need(load.total);
        // `status::scaling_status` adds the holds that follow from the ledger.
        let hold = match gap {
            // The only task is starting or asleep, and the count could not fall anyway.
            Some(Hold::Starting) if count == 1 => None,
            Some(_) => gap,
            None if needed.max(1) >= count => None,
            None if is_updating => Some(Hold::Update),
            None => Some(Hold::RecentPeak),
        };
        let load_milli = load.total;
        let is_known = gap.is_none() || load_milli > 0;
        service.status = LoadStatus {
            load_milli: is_known.then_some(load_milli),
            needed: is_known.then_some(needed),
            hold,
        };

        let reason = if count > from {
            ScaleReason::HighLoad { load_milli }
        } else {
            ScaleReason::LowLoad { load_milli }
        };
        (count != from).then_some(Autoscale { uid: service.uid, from, count, reason })
    }
}
