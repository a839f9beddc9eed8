//! `covey report usage` and `covey report top`: the requests, reservations and usage of tasks. Each node is queried for its
//! own data, because the placer's data may be slightly outdated.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    documents::{
        Coverage, OpenEnum,
        usage::{
            BandUsage, BandsUsage, CellUsage, EvictionCount, Evictions, JobUsage, NodeUsage, Notice,
            NoticeCount, OwnerUsage, Share, TaskUsage, Top, Usage, UsageItems,
        },
    },
    observe::usage::UsageBy,
};
use ledger::Ledger;
use model::{
    ids::NodeId,
    job::Band,
    obstacle::resource_name,
    resources::{CPU, MEMORY, Resources},
    sizing::Automatic,
    task::{Cause, Report, ResourcePressure},
};
use wire::{observe::usage::EndedRuns, peer_request::NodeSnapshot};

use crate::{place::resources::allocatable::Allocatable, text::rfc3339};

/// The snapshots of the nodes that responded.
pub struct Seen {
    parts: Vec<NodeSnapshot>,
    as_of: String,
    coverage: Coverage,
    /// The nodes that are being drained.
    draining: BTreeSet<NodeId>,
}

impl Seen {
    /// Combines the nodes' snapshots. Members without one are listed as missing. `now_ms` is Unix time.
    pub fn new(parts: Vec<NodeSnapshot>, ledger: &Ledger, placer: Option<NodeId>, now_ms: u64) -> Seen {
        let heard: BTreeSet<NodeId> = parts.iter().map(|part| part.node.id).collect();
        let members = || ledger.roster.iter();
        let mut missing: Vec<String> =
            members().filter(|(id, _)| !heard.contains(id)).map(|(_, m)| m.name.clone()).collect();
        missing.sort();
        // A node that is cut off keeps its last known placer for some time. The data is current only if the
        // placer has answered.
        let stale = !placer.is_some_and(|placer| heard.contains(&placer));
        let draining = members().filter(|(_, m)| m.draining).map(|(id, _)| *id).collect();
        Seen {
            parts,
            as_of: rfc3339(now_ms),
            coverage: Coverage { stale, ..Coverage::without(missing) },
            draining,
        }
    }

    /// Builds the output of `covey report usage` with the given grouping.
    pub fn usage(&self, by: UsageBy) -> Usage {
        Usage {
            as_of: self.as_of.clone(),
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

    /// Builds the output of `covey report top`.
    pub fn top(&self) -> Top {
        Top {
            as_of: self.as_of.clone(),
            coverage: self.coverage.clone(),
            cell: self.cell(),
            nodes: self.nodes(),
            bands: self.bands(),
            tasks: self.tasks(),
        }
    }

    fn cell(&self) -> CellUsage {
        let mut capacity = Resources::default();
        let mut available = Allocatable::default();
        for part in &self.parts {
            capacity.add(&part.node.capacity);
            available.add(&self.available(part));
        }
        CellUsage {
            prod: self.of_bands(Band::is_prod),
            non_prod: self.of_bands(|band| !band.is_prod()),
            total: self.of_bands(|_| true),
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

    /// One sum over the tasks of some bands.
    fn of_bands(&self, counts: impl Fn(Band) -> bool) -> BandsUsage {
        let ended = sum_exit_counts(&self.parts);
        BandsUsage {
            share: share(self.parts.iter().flat_map(outside_allocs).filter(|task| counts(task.band))),
            evicted: evicted(&ended, &counts),
            notice: notice(&ended, &counts),
        }
    }

    /// The usage by band, the highest band first.
    fn bands(&self) -> Vec<BandUsage> {
        let item = |band: Band| {
            let BandsUsage { share, evicted, notice } = self.of_bands(|of| of == band);
            let pressure = band_pressure(&self.parts, band);
            BandUsage { band: band.into(), prod: band.is_prod(), share, evicted, notice, pressure }
        };
        Band::ALL.into_iter().rev().map(item).collect()
    }

    fn owners(&self) -> Vec<OwnerUsage> {
        let tasks = self.parts.iter().flat_map(outside_allocs).map(|task| (&task.job.owner, task));
        grouped(tasks).map(|(owner, all)| OwnerUsage { owner: owner.clone(), share: share(all) }).collect()
    }

    fn jobs(&self) -> Vec<JobUsage> {
        let tasks = self.parts.iter().flat_map(holding).map(|task| (&task.job, task));
        let items = grouped(tasks).map(|(job, all)| JobUsage {
            job: job.name.clone(),
            owner: job.owner.clone(),
            band: all.last().map(|task| task.band.into()),
            automatic: automatic_names(all.iter().map(|task| task.sizing.automatic)),
            share: share(all),
        });
        items.collect()
    }

    fn tasks(&self) -> Vec<TaskUsage> {
        let tasks = self.parts.iter().flat_map(|part| {
            holding(part).map(|task| ((&task.job, task.key.index, part.node.id, &part.node.name), task))
        });
        let items = grouped(tasks).map(|((job, index, _, node), all)| TaskUsage {
            job: job.name.clone(),
            owner: job.owner.clone(),
            index,
            band: all.last().map(|task| task.band.into()),
            state: all.last().map(|task| task.state.with_sleep(task.sleep).into()),
            slowed_for: all.last().and_then(|task| task.slowed_for.clone()),
            node: Some(node.clone()),
            automatic: automatic_names(all.iter().map(|task| task.sizing.automatic)),
            share: Share { limit: all.last().map(|task| task.limit()).unwrap_or_default(), ..share(all) },
        });
        items.collect()
    }

    /// The usage by node, ordered by name.
    fn nodes(&self) -> Vec<NodeUsage> {
        let item = |part: &NodeSnapshot| {
            let available = self.available(part);
            let predicted = part.allocations.predicted.as_ref();
            NodeUsage {
                node: Some(part.node.name.clone()),
                share: share(outside_allocs(part)),
                capacity: part.node.capacity.clone(),
                available: allocatable(&available),
                prod_reserve: available.prod_reserve,
                pressure: part
                    .pressure
                    .iter()
                    .map(|(band, pressure)| (band.to_string(), *pressure))
                    .collect(),
                predicted: predicted.map(|predicted| predicted.peak.clone()),
                measured: predicted.map(|predicted| predicted.measured.clone()),
                untested: predicted.map(|predicted| predicted.untested.clone()),
                observed_s: predicted.map(|predicted| predicted.observed_s),
                idle_cpu_milli: predicted.map(|predicted| predicted.idle_cpu).filter(|idle| *idle > 0),
            }
        };
        let mut parts: Vec<&NodeSnapshot> = self.parts.iter().collect();
        parts.sort_by_key(|part| (&part.node.name, part.node.id));
        parts.into_iter().map(item).collect()
    }
}

/// The tasks of a node that hold resources.
fn holding(part: &NodeSnapshot) -> impl Iterator<Item = &Report> {
    part.tasks.iter().filter(|task| task.state.holds_resources())
}

/// Returns the tasks that are not in an alloc. An alloc already includes its tasks, which would otherwise be
/// counted twice.
fn outside_allocs(part: &NodeSnapshot) -> impl Iterator<Item = &Report> {
    holding(part).filter(|task| task.alloc.is_none())
}

/// The items of each key, in the order of the keys.
fn grouped<K: Ord, T>(items: impl Iterator<Item = (K, T)>) -> impl Iterator<Item = (K, Vec<T>)> {
    let mut groups = BTreeMap::<K, Vec<T>>::new();
    items.for_each(|(key, item)| groups.entry(key).or_default().push(item));
    groups.into_iter()
}

fn share<'a>(reports: impl IntoIterator<Item = &'a Report>) -> Share {
    // CPU and memory are always present.
    let mut request = Resources::new(0, 0);
    let mut reservation = Resources::new(0, 0);
    let mut tasks = 0;
    let mut usage = Resources::default();
    for report in reports {
        tasks += 1;
        request.add(&report.request);
        reservation.add(&report.reservation);
        usage.add(&report.usage);
    }
    let mut reclaimed = request.clone();
    reclaimed.sub(&reservation);
    Share { tasks, limit: request.clone(), request, reservation, usage: used(tasks, &usage), reclaimed }
}

/// Names the resources that are automatic in any of the tasks, as a job file does.
pub(crate) fn automatic_names(tasks: impl IntoIterator<Item = Automatic>) -> Vec<String> {
    let resources = tasks.into_iter().flat_map(Automatic::iter);
    let names: BTreeSet<&str> = resources.map(|(resource, _)| resource_name(resource)).collect();
    names.into_iter().map(str::to_owned).collect()
}

/// A resource that was not measured yet is null.
fn used(tasks: u32, usage: &Resources) -> BTreeMap<String, Option<u64>> {
    let mut used: BTreeMap<String, Option<u64>> =
        usage.0.iter().map(|(name, amount)| (name.clone(), Some(*amount))).collect();
    for name in [CPU, MEMORY] {
        used.entry(name.to_owned()).or_insert((tasks == 0).then_some(0));
    }
    used
}

/// Counts the runs of these bands that the cell ended without a user's request.
fn evicted(ended: &[EndedRuns], counts: impl Fn(Band) -> bool) -> Evictions {
    let mut evicted = Evictions::default();
    for one in
        ended.iter().filter(|one| counts(one.band) && !matches!(one.cause, Cause::Stopped | Cause::Shutdown))
    {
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

/// What ended tasks on all nodes, by band and cause.
fn sum_exit_counts(parts: &[NodeSnapshot]) -> Vec<EndedRuns> {
    crate::node::resources::history::sum_ended(parts.iter().flat_map(|part| part.ended.clone()))
}

/// The resource pressure of a band: amounts are sums over all nodes; shares of time are those of the node with the highest.
/// `None`: no node has reported it.
fn band_pressure(parts: &[NodeSnapshot], band: Band) -> Option<ResourcePressure> {
    let sum = |a: Option<u64>, b: Option<u64>| a.map_or(b, |a| Some(a.saturating_add(b.unwrap_or(0))));
    parts.iter().filter_map(|part| part.pressure.get(&band)).copied().reduce(|a, b| ResourcePressure {
        memory_peak_bytes: sum(a.memory_peak_bytes, b.memory_peak_bytes),
        io_bytes_per_second: sum(a.io_bytes_per_second, b.io_bytes_per_second),
        throttled_permille: a.throttled_permille.max(b.throttled_permille),
        waits_for_cpu_permille: a.waits_for_cpu_permille.max(b.waits_for_cpu_permille),
        waits_for_memory_permille: a.waits_for_memory_permille.max(b.waits_for_memory_permille),
        waits_for_io_permille: a.waits_for_io_permille.max(b.waits_for_io_permille),
    })
}

#[cfg(test)]
pub mod tests;

/// Converts the resources that are still available to new tasks.
pub fn allocatable(from: &Allocatable) -> api::documents::node::Allocatable {
    api::documents::node::Allocatable { prod: from.prod.clone(), non_prod: from.non_prod.clone() }
}
