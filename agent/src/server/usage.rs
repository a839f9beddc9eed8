//! `covey usage` and `covey top`: the limits, reservations and usage of tasks. Each node is queried for its
//! own data, because the placer's data may be slightly outdated.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::usage_summary::{
    Allocatable, UsageGroup, UsageSum, band_pressure, sum_exit_counts, usage_by, usage_of_bands,
};
use host::clock;
use placement::{
    ids::NodeId,
    job::Band,
    ledger::Refusal,
    resources::{CPU, MEMORY, Resources},
    task::Cause,
};
use wire::{
    documents::{
        Coverage, OpenEnum,
        usage::{
            self as document, BandUsage, BandsUsage, CellUsage, EvictionCount, Evictions, JobUsage,
            NodeUsage, Notice, NoticeCount, OwnerUsage, TaskUsage, Top, Usage, UsageItems,
        },
    },
    peer_request::NodeSnapshot,
    usage::{EndedRuns, UsageBy},
};

use super::{Services, gather};
use crate::api::allocatable;

/// The snapshots of the nodes that answered.
pub(super) struct Seen {
    parts: Vec<NodeSnapshot>,
    /// The names of all members.
    names: BTreeMap<NodeId, String>,
    coverage: Coverage,
    /// The nodes that are being drained.
    draining: BTreeSet<NodeId>,
}

impl Seen {
    pub(super) async fn look(services: &Services) -> Result<Seen, Refusal> {
        let parts = gather::parts(services, gather::SNAPSHOT_TIMEOUT).await?;
        let (ledger, placer) = (services.cell.state(), services.cell.placer());
        let heard: BTreeSet<NodeId> = parts.iter().map(|part| part.node.id).collect();
        let members = || ledger.roster.iter();
        let mut names: BTreeMap<NodeId, String> =
            members().map(|(id, member)| (*id, member.name.clone())).collect();
        names.extend(parts.iter().map(|part| (part.node.id, part.node.name.clone())));
        let mut missing: Vec<String> =
            members().filter(|(id, _)| !heard.contains(id)).map(|(_, m)| m.name.clone()).collect();
        missing.sort();
        // A node that is cut off keeps its last known placer for some time. The data is current only if the
        // placer has answered.
        let stale = !placer.is_some_and(|placer| heard.contains(&placer));
        let draining = members().filter(|(_, m)| m.draining).map(|(id, _)| *id).collect();
        Ok(Seen { parts, names, coverage: Coverage { stale, missing, ..Coverage::default() }, draining })
    }

    pub(super) fn usage(&self, by: UsageBy) -> Usage {
        Usage {
            as_of: clock::rfc3339(clock::now().wall_ms),
            coverage: self.coverage.clone(),
            items: match by {
                UsageBy::Band => UsageItems::Band(self.bands()),
                UsageBy::Owner => UsageItems::Owner(self.owners()),
                UsageBy::Job => UsageItems::Job(self.jobs()),
                UsageBy::Node => UsageItems::Node(self.nodes()),
                UsageBy::Task => UsageItems::Task(self.tasks()),
            },
            cell: self.cell(),
            nodes: self.parts.len(),
        }
    }

    pub(super) fn top(&self) -> Top {
        Top {
            as_of: clock::rfc3339(clock::now().wall_ms),
            coverage: self.coverage.clone(),
            cell: self.cell(),
            nodes: self.nodes(),
            bands: self.bands(),
            tasks: self.tasks(),
        }
    }

    fn cell(&self) -> CellUsage {
        let (mut capacity, mut available) = (Resources::default(), Allocatable::default());
        for part in &self.parts {
            capacity.add(&part.node.capacity);
            available.add(&self.available(part));
        }
        let ended = sum_exit_counts(&self.parts);
        let sum = |counts: &dyn Fn(Band) -> bool| BandsUsage {
            share: share(&usage_of_bands(&self.parts, counts)),
            evicted: evicted(&ended, counts),
            notice: notice(&ended, counts),
        };
        CellUsage {
            prod: sum(&|band| band.is_prod()),
            non_prod: sum(&|band| !band.is_prod()),
            total: sum(&|_| true),
            capacity,
            available: allocatable(&available),
            prod_reserve: available.prod_reserve,
        }
    }

    fn available(&self, part: &NodeSnapshot) -> Allocatable {
        if self.draining.contains(&part.node.id) {
            return Allocatable::default();
        }
        Allocatable::new(&part.allocations, &part.node.capacity)
    }

    /// The usage by band, the highest band first.
    fn bands(&self) -> Vec<BandUsage> {
        let ended = sum_exit_counts(&self.parts);
        let item = |(group, one): (UsageGroup, UsageSum)| match group {
            UsageGroup::Band(band) => Some(BandUsage {
                band: band.into(),
                prod: band.is_prod(),
                share: share(&one),
                evicted: evicted(&ended, |of| of == band),
                notice: notice(&ended, |of| of == band),
                pressure: band_pressure(&self.parts, band),
            }),
            _ => None,
        };
        usage_by(&self.parts, UsageBy::Band).into_iter().rev().filter_map(item).collect()
    }

    fn owners(&self) -> Vec<OwnerUsage> {
        let item = |(group, one): (UsageGroup, UsageSum)| match group {
            UsageGroup::Owner(owner) => Some(OwnerUsage { owner, share: share(&one) }),
            _ => None,
        };
        usage_by(&self.parts, UsageBy::Owner).into_iter().filter_map(item).collect()
    }

    fn jobs(&self) -> Vec<JobUsage> {
        let item = |(group, one): (UsageGroup, UsageSum)| match group {
            UsageGroup::Job(job) => Some(JobUsage {
                job: job.name,
                owner: job.owner,
                band: one.band.map(OpenEnum::Known),
                share: share(&one),
            }),
            _ => None,
        };
        usage_by(&self.parts, UsageBy::Job).into_iter().filter_map(item).collect()
    }

    fn tasks(&self) -> Vec<TaskUsage> {
        let item = |(group, one): (UsageGroup, UsageSum)| match group {
            UsageGroup::Task(job, index, node) => Some(TaskUsage {
                job: job.name,
                owner: job.owner,
                index,
                band: one.band.map(OpenEnum::Known),
                state: one.state.map(OpenEnum::Known),
                node: self.names.get(&node).cloned(),
                share: share(&one),
            }),
            _ => None,
        };
        usage_by(&self.parts, UsageBy::Task).into_iter().filter_map(item).collect()
    }

    /// The usage by node, ordered by name.
    fn nodes(&self) -> Vec<NodeUsage> {
        let shares = usage_by(&self.parts, UsageBy::Node);
        let item = |part: &NodeSnapshot| {
            let available = self.available(part);
            let predicted = part.allocations.predicted.as_ref();
            // Version 0.1.0 does not say why.
            let basis = predicted.filter(|predicted| !predicted.measured.is_empty());
            NodeUsage {
                node: self.names.get(&part.node.id).cloned(),
                share: shares.get(&UsageGroup::Node(part.node.id)).map(share).unwrap_or_default(),
                capacity: part.node.capacity.clone(),
                available: allocatable(&available),
                prod_reserve: available.prod_reserve,
                pressure: part
                    .pressure
                    .iter()
                    .map(|(band, pressure)| (band.to_string(), *pressure))
                    .collect(),
                predicted: predicted.map(|predicted| predicted.peak.clone()),
                measured: basis.map(|basis| basis.measured.clone()),
                untested: basis.map(|basis| basis.untested.clone()),
                observed_s: basis.map(|basis| basis.observed_s),
                idle_cpu_milli: basis.map(|basis| basis.idle_cpu).filter(|idle| *idle > 0),
            }
        };
        let mut parts: Vec<&NodeSnapshot> = self.parts.iter().collect();
        parts.sort_by_key(|part| (self.names.get(&part.node.id), part.node.id));
        parts.into_iter().map(item).collect()
    }
}

fn share(share: &UsageSum) -> document::Share {
    // CPU and memory are always present.
    let whole = |of: &Resources| {
        let mut whole = Resources::new(0, 0);
        whole.add(of);
        whole
    };
    document::Share {
        tasks: share.tasks,
        limit: whole(&share.limit),
        reservation: whole(&share.reservation),
        usage: used(share),
        reclaimed: whole(&share.reclaimed()),
    }
}

/// A resource that was not measured yet is null.
fn used(share: &UsageSum) -> BTreeMap<String, Option<u64>> {
    let mut used: BTreeMap<String, Option<u64>> =
        share.usage.0.iter().map(|(name, amount)| (name.clone(), Some(*amount))).collect();
    for name in [CPU, MEMORY] {
        used.entry(name.to_owned()).or_insert((share.tasks == 0).then_some(0));
    }
    used
}

/// Counts the runs of these bands that the cell ended without a user's request.
fn evicted(ended: &[EndedRuns], counts: impl Fn(Band) -> bool) -> Evictions {
    let mut evicted = Evictions::default();
    for one in ended.iter().filter(|one| counts(one.band) && one.cause != Cause::Stopped) {
        let own = matches!(one.cause, Cause::OomLimit | Cause::Unhealthy | Cause::Disk | Cause::ShimLost);
        if !own {
            evicted.hour += one.hour;
            evicted.day += one.day;
        }
        let sum: &mut EvictionCount = evicted.causes.entry(word(one.cause)).or_default();
        sum.hour += one.hour;
        sum.day += one.day;
    }
    evicted
}

/// Counts the runs of these bands that received SIGTERM in the last day, and those of them that exited after it
/// or had their whole grace period.
fn notice(ended: &[EndedRuns], counts: impl Fn(Band) -> bool) -> Notice {
    let mut notice = Notice::default();
    for one in ended.iter().filter(|one| counts(one.band) && one.told > 0) {
        let of_cause: &mut NoticeCount = notice.causes.entry(word(one.cause)).or_default();
        for sum in [&mut notice.all, of_cause] {
            sum.terminated += one.told;
            sum.with_full_grace += one.notified;
        }
    }
    notice
}

fn word(cause: Cause) -> String {
    OpenEnum::Known(cause).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_nobody_has_measured_is_not_nothing() {
        let of = |tasks, usage: Resources| json!(used(&UsageSum { tasks, usage, ..UsageSum::default() }));
        assert_eq!(of(0, Resources::default()), json!({CPU: 0, MEMORY: 0}));
        assert_eq!(of(2, Resources::default()), json!({CPU: null, MEMORY: null}));
        assert_eq!(of(2, [(CPU, 0), ("x", 1)].into_iter().collect()), json!({CPU: 0, MEMORY: null, "x": 1}));
    }

    #[test]
    fn who_was_not_told_is_not_counted_and_a_stop_is_no_eviction() {
        let one =
            |band, cause, day, told, notified| EndedRuns { band, cause, hour: day, day, told, notified };
        let ended = [
            one(Band::Free, Cause::Reclaimed, 5, 3, 2),
            one(Band::Free, Cause::Stopped, 4, 4, 4),
            one(Band::Free, Cause::OomLimit, 7, 0, 0),
            one(Band::Batch, Cause::Stopped, 1, 1, 1),
        ];
        let free = |band| band == Band::Free;
        let causes = json!({"reclaimed": {"terminated": 3, "with_full_grace": 2}, "stopped": {"terminated": 4, "with_full_grace": 4}});
        assert_eq!(
            json!(notice(&ended, free)),
            json!({"terminated": 7, "with_full_grace": 6, "causes": causes})
        );
        let causes = json!({"reclaimed": {"hour": 5, "day": 5}, "oom.limit": {"hour": 7, "day": 7}});
        assert_eq!(json!(evicted(&ended, free)), json!({"hour": 5, "day": 5, "causes": causes}));
        assert_eq!(
            json!(notice(&ended, Band::is_prod)),
            json!({"terminated": 0, "with_full_grace": 0, "causes": {}})
        );
    }
}
