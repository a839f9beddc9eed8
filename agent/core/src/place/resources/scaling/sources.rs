//! Finds the tasks and proxies that carry a service's load, and adds up what their nodes have measured.

use std::collections::{BTreeMap, BTreeSet};

use estimate::count::{Load, is_saturated};
use model::{
    ids::{Generation, JobKey, NodeId, TaskKey},
    job::scaling::{Hold, Target},
    resources::CPU,
    task::Report,
};
use placement::{
    intent::{DesiredJob, Verdict},
    view::{NodeStatus, NodeView},
};
use wire::load::{MetricLoad, NodeLoad, TaskLoad};

use crate::{network::domains::proxy, place::Active};

const CORE_MILLI: u64 = 1_000;
/// A task that uses no more CPU than this may have a single busy thread, and thus be unable to use more than a core.
const MAX_SINGLE_THREAD_MILLI: u64 = 1_100;

/// The responses of one round. Entries are looked up by the node on which the placer expects them, so a node cannot
/// speak for another node's tasks, or count a task twice.
#[derive(Default)]
pub(super) struct Responses<'a> {
    tasks: BTreeMap<(NodeId, TaskKey), &'a TaskLoad>,
    proxied: BTreeMap<&'a JobKey, BTreeMap<NodeId, u64>>,
}

impl<'a> Responses<'a> {
    pub(super) fn new(loads: &'a BTreeMap<NodeId, NodeLoad>) -> Self {
        let mut responses = Self::default();
        for (node, load) in loads {
            for task in &load.tasks {
                responses.tasks.insert((*node, task.key), task);
            }
            for proxied in &load.proxied {
                responses.proxied.entry(&proxied.job).or_default().insert(*node, proxied.per_second_milli);
            }
        }
        responses
    }
}

/// A ready copy on a node that is in contact with the placer.
pub(super) struct ReadyTask {
    pub(super) node: NodeId,
    pub(super) key: TaskKey,
    pub(super) generation: Generation,
    /// A task that has not settled is queried, which gives its counters a baseline, but its load does not count.
    is_settled: bool,
    /// The task's CPU limit, or else its node's capacity.
    max_cpu_milli: u64,
}

/// Where the load of one service is measured.
#[derive(Default)]
pub(super) struct Sources {
    pub(super) tasks: Vec<ReadyTask>,
    pub(super) proxies: BTreeSet<NodeId>,
    /// Whether a part of the load may be on a node that the placer cannot query.
    has_unreachable: bool,
}

pub(super) struct Measurement {
    pub(super) load: Load,
    /// Why the load is incomplete.
    pub(super) gap: Option<Hold>,
}

impl Active {
    /// Tasks that are pending or not ready are left out. They get no requests, and must not keep the count high for ever.
    pub(super) fn load_sources(&self, wanted: &DesiredJob, target: &Target) -> Sources {
        let mut sources = Sources::default();
        let mut unreachable = BTreeSet::new();
        for (id, node, copy) in self.serving_copies(wanted) {
            if node.status != NodeStatus::Live {
                unreachable.insert(copy.key);
                continue;
            }
            let max_cpu_milli = match copy.limit().get(CPU) {
                0 => node.info.as_ref().map_or(CORE_MILLI, |info| info.capacity.get(CPU)),
                limit => limit,
            };
            let is_settled = copy.settling_ms.is_none();
            sources.tasks.push(ReadyTask {
                node: id,
                key: copy.key,
                generation: copy.generation,
                is_settled,
                max_cpu_milli,
            });
        }
        // A lost copy no longer matters once it has been replaced.
        for task in &sources.tasks {
            unreachable.remove(&task.key);
        }
        sources.has_unreachable = !unreachable.is_empty();
        if matches!(target, Target::Requests { .. }) {
            let proxy = self.intent.jobs.get(&proxy::key());
            for (id, node, _) in proxy.into_iter().flat_map(|proxy| self.serving_copies(proxy)) {
                if node.status == NodeStatus::Live {
                    sources.proxies.insert(id);
                } else {
                    sources.has_unreachable = true;
                }
            }
            sources.has_unreachable |= sources.proxies.is_empty();
        }
        sources
    }

    /// Returns the wanted copies that were ready and awake when their nodes last reported.
    fn serving_copies(&self, wanted: &DesiredJob) -> Vec<(NodeId, &NodeView, &Report)> {
        let copies = self.planner.locations(&wanted.key).filter_map(|(key, id)| {
            let node = self.view.nodes.get(&id)?;
            let copy = node.tasks.get(&key).filter(|copy| copy.ready && copy.sleep.is_none())?;
            (self.intent.verdict(key) == Verdict::Wanted).then_some((id, node, copy))
        });
        copies.collect()
    }
}

impl Sources {
    pub(super) fn measure(&self, job: &JobKey, target: &Target, responses: &Responses<'_>) -> Measurement {
        let mut load = Load::default();
        let mut gaps = Vec::new();
        let mut used_milli = 0_u64;
        let mut available_milli = 0_u64;
        for task in &self.tasks {
            match task.share(target, responses) {
                Ok(share) => {
                    load.total = load.total.saturating_add(share.load);
                    load.tasks += 1;
                    used_milli = used_milli.saturating_add(share.limiting_cpu_milli);
                    available_milli =
                        available_milli.saturating_add(task.available_milli(share.limiting_cpu_milli));
                }
                Err(gap) => gaps.push(gap),
            }
        }
        for node in &self.proxies {
            match responses.proxied.get(job).and_then(|rates| rates.get(node)) {
                Some(rate) => load.total = load.total.saturating_add(*rate),
                None => gaps.push(Hold::MissingLoad),
            }
        }
        gaps.extend(self.has_unreachable.then_some(Hold::MissingLoad));
        gaps.extend(self.tasks.is_empty().then_some(Hold::Starting));
        let gap =
            [Hold::BadMetric, Hold::MissingLoad, Hold::Starting].into_iter().find(|gap| gaps.contains(gap));
        load.is_saturated = is_saturated(used_milli, available_milli);
        load.may_lower = gap.is_none();
        Measurement { load, gap }
    }
}

/// One task's part of the load.
struct Share {
    load: u64,
    /// The task's CPU use, or 0 if a lack of CPU cannot hide any load.
    limiting_cpu_milli: u64,
}

impl ReadyTask {
    fn share(&self, target: &Target, responses: &Responses<'_>) -> Result<Share, Hold> {
        if !self.is_settled {
            return Err(Hold::Starting);
        }
        let measured = responses.tasks.get(&(self.node, self.key)).ok_or(Hold::MissingLoad)?;
        let cpu_milli = measured.cpu_milli.map(|milli| milli.min(self.max_cpu_milli));
        let load = match target {
            Target::Cpu { .. } => cpu_milli.ok_or(Hold::MissingLoad)?,
            // The proxies count the requests.
            Target::Requests { .. } => 0,
            Target::Metric { .. } => match measured.metric.as_ref().ok_or(Hold::MissingLoad)? {
                // A gauge, such as the length of a queue, shows the demand however busy the task is.
                MetricLoad::Gauge(value) => return Ok(Share { load: *value, limiting_cpu_milli: 0 }),
                MetricLoad::Rate(value) => *value,
                MetricLoad::Unusable => return Err(Hold::BadMetric),
            },
        };
        Ok(Share { load, limiting_cpu_milli: cpu_milli.unwrap_or(0) })
    }

    /// Returns how much CPU the task can be expected to use at most, given what it uses now.
    fn available_milli(&self, used_milli: u64) -> u64 {
        if used_milli > MAX_SINGLE_THREAD_MILLI {
            self.max_cpu_milli
        } else {
            self.max_cpu_milli.min(CORE_MILLI)
        }
    }
}

#[cfg(test)]
mod tests {
    use model::ids::Uid;
    use wire::load::ProxiedLoad;

    use super::*;

    const BY_CPU: Target = Target::Cpu { milli: 700 };

    fn key(index: u32) -> TaskKey {
        TaskKey { uid: Uid::default(), index }
    }

    /// Task N runs on node N, and may use two cores.
    fn sources(count: u32) -> Sources {
        let task = |index: u32| ReadyTask {
            node: NodeId(index.into()),
            key: key(index),
            generation: Generation::default(),
            is_settled: true,
            max_cpu_milli: 2_000,
        };
        Sources { tasks: (0..count).map(task).collect(), ..Sources::default() }
    }

    fn using(index: u32, cpu_milli: u64) -> TaskLoad {
        TaskLoad { key: key(index), cpu_milli: Some(cpu_milli), metric: None }
    }

    /// Only node 0 responds. It also reports five requests per second.
    fn measure(sources: &Sources, target: &Target, tasks: Vec<TaskLoad>) -> Measurement {
        let proxied = vec![ProxiedLoad { job: JobKey::default(), per_second_milli: 5_000 }];
        let loads = BTreeMap::from([(NodeId(0), NodeLoad { tasks, proxied })]);
        sources.measure(&JobKey::default(), target, &Responses::new(&loads))
    }

    #[test]
    fn a_node_speaks_only_for_its_own_tasks_and_within_their_limits() {
        let measured =
            measure(&sources(2), &BY_CPU, vec![using(0, u64::MAX), using(0, u64::MAX), using(1, 0)]);
        assert_eq!(measured.load.total, 2_000);
        assert_eq!(measured.gap, Some(Hold::MissingLoad));
    }

    #[test]
    fn requests_count_only_from_a_node_with_a_proxy() {
        let through = |node| {
            let sources = Sources { proxies: BTreeSet::from([NodeId(node)]), ..sources(1) };
            measure(&sources, &Target::Requests { per_second_milli: 1_000 }, vec![using(0, 10)]).load
        };
        assert_eq!(through(0), Load { total: 5_000, tasks: 1, is_saturated: false, may_lower: true });
        assert_eq!(through(1), Load { total: 0, tasks: 1, is_saturated: false, may_lower: false });
    }

    #[test]
    fn a_task_that_is_warming_up_is_not_measured() {
        let mut starting = sources(1);
        starting.tasks[0].is_settled = false;
        assert_eq!(measure(&starting, &BY_CPU, vec![using(0, 2_000)]).load, Load::default());
    }

    #[test]
    fn a_task_is_saturated_at_one_core_and_at_its_limit() {
        let at = |milli| measure(&sources(1), &BY_CPU, vec![using(0, milli)]).load.is_saturated;
        assert_eq!([800, 990, 1_400, 1_950].map(at), [false, true, false, true]);
    }

    #[test]
    fn a_busy_task_hides_demand_from_a_counter_but_not_from_a_gauge() {
        let target = Target::Metric { name: "work".into(), per_task_milli: 1 };
        let with = |metric| {
            measure(&sources(1), &target, vec![TaskLoad { metric: Some(metric), ..using(0, 2_000) }])
        };
        assert!(with(MetricLoad::Rate(9)).load.is_saturated);
        assert!(!with(MetricLoad::Gauge(9)).load.is_saturated);
        assert_eq!(with(MetricLoad::Unusable).gap, Some(Hold::BadMetric));
    }
}
