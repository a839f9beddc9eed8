//! Standby reports (PROTOCOL standby-reports). In a large cell each node leaves its report with the voters.
//! When one of them becomes the placer, the node makes its full report as always, and sends only the
//! difference. The placer restores the full report exactly, so no decision depends on how old a standby
//! report is.

mod packed_tasks;

use ledger::Ledger;
use model::{node::NodeInfo, resources::Resources, task::Report, util::fnv::fnv1a};
use wire::{
    AgentReport, FromAgent,
    standby::{Difference, Figures, FirstReport, StandbyReport},
};

use self::packed_tasks::PackedTasks;

/// The number of members at which a cell counts as large. In a smaller cell, processing all full reports
/// takes a fraction of a second.
pub const MIN_LARGE_CELL_MEMBERS: usize = 256;
/// The maximum size of a standby report as JSON, which is enough for 500 tasks.
const MAX_REPORT_BYTES: usize = 512 << 10;

/// Returns whether the cell uses the rules for large cells. `min_members` is `MIN_LARGE_CELL_MEMBERS`, except
/// in tests.
pub fn is_large(ledger: &Ledger, min_members: usize) -> bool {
    ledger.roster.len() >= min_members
}

/// A standby report with its digest. The node and each voter compute the digest from what they have.
#[derive(Debug, Clone, PartialEq)]
pub struct Base {
    report: StandbyReport,
    digest: u64,
}

/// The standby report of a node with these tasks.
pub fn standby_report(node: NodeInfo, mut tasks: Vec<Report>) -> StandbyReport {
    tasks.iter_mut().for_each(|task| drop(take_measurements(task)));
    StandbyReport { node, tasks }
}

impl Base {
    /// Computes the digest of a report. Returns `None` if the report is too large.
    pub fn new(report: StandbyReport) -> Option<Base> {
        let text = serde_json::to_vec(&report).ok().filter(|text| text.len() <= MAX_REPORT_BYTES)?;
        // A weak hash is enough: a deliberate collision only falsifies the node's own report, which it
        // controls anyway.
        Some(Base { digest: fnv1a(text), report })
    }

    pub fn report(&self) -> &StandbyReport {
        &self.report
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Reconstructs, on the placer, the message that the node passed to `shorten`. Returns `None` if the
    /// difference does not match this report.
    pub fn restore(self, first: FirstReport) -> Option<Box<FromAgent>> {
        let Difference { session, node, allocations, usage, kept, tasks: changed, services, profiles } =
            match first {
                FirstReport::Whole(message) => return Some(message),
                FirstReport::Difference(difference) => *difference,
            };
        let StandbyReport { node: old_node, mut tasks } = self.report;
        let mut fits = kept.len() == tasks.len();
        let mut kept = kept.into_iter();
        tasks.retain_mut(|task| {
            let Some(figures) = kept.next().flatten() else { return false };
            fits &= put_measurements(task, figures);
            true
        });
        if !changed.is_empty() {
            tasks.extend(changed);
            tasks.sort_by_key(|task| task.key);
        }
        let report =
            AgentReport::Full { node: node.unwrap_or(old_node), allocations, usage, tasks, services };
        fits.then(|| Box::new(FromAgent { session, number: 0, report, profiles }))
    }
}

/// A [`Base`] as a voter stores it. The maps of resources take half of a report's memory, and most of them equal
/// those of the node's first task, so these copies are left out.
#[derive(Debug)]
pub struct PackedBase {
    /// The report without its tasks.
    base: Base,
    tasks: PackedTasks,
    /// For each map of each task after the first, whether it was left out.
    omitted: Vec<bool>,
}

impl PackedBase {
    /// Removes the repeated maps and fields.
    pub fn new(mut base: Base) -> PackedBase {
        let mut omitted = Vec::new();
        for_each_later_map(&mut base.report.tasks, |map, first| {
            let is_repeated = *map == *first;
            if is_repeated {
                *map = Resources::default();
            }
            omitted.push(is_repeated);
        });
        let tasks = PackedTasks::new(std::mem::take(&mut base.report.tasks));
        PackedBase { base, tasks, omitted }
    }

    /// Returns the original report.
    pub fn unpack(self) -> Base {
        let PackedBase { mut base, tasks, omitted } = self;
        base.report.tasks = tasks.unpack();
        let mut omitted = omitted.into_iter();
        for_each_later_map(&mut base.report.tasks, |map, first| {
            if omitted.next() == Some(true) {
                map.clone_from(first);
            }
        });
        base
    }
}

/// Visits the maps of all tasks but the first, each with the corresponding map of the first task.
fn for_each_later_map(tasks: &mut [Report], mut visit: impl FnMut(&mut Resources, &Resources)) {
    let Some((first, later)) = tasks.split_first_mut() else { return };
    for task in later {
        visit(&mut task.request, &first.request);
        visit(&mut task.reservation, &first.reservation);
        visit(&mut task.usage, &first.usage);
    }
}

/// Reduces a node's first report of a session to a difference, if the placer's standby report (`digest`)
/// matches the node's latest one (`own`).
pub fn shorten(own: Option<&Base>, digest: u64, message: Box<FromAgent>) -> FirstReport {
    let Some(Base { report: base, .. }) = own.filter(|own| own.digest == digest) else {
        return FirstReport::Whole(message);
    };
    let FromAgent {
        session,
        number: 0,
        report: AgentReport::Full { node, allocations, usage, mut tasks, services },
        profiles,
    } = *message
    else {
        return FirstReport::Whole(message);
    };
    let mut kept = vec![None; base.tasks.len()];
    tasks.retain_mut(|task| {
        let Ok(at) = base.tasks.binary_search_by_key(&task.key, |old| old.key) else { return true };
        let figures = take_measurements(task);
        let has_changed = base.tasks[at] != *task;
        match has_changed {
            true => _ = put_measurements(task, figures),
            false => kept[at] = Some(figures),
        }
        has_changed
    });
    let node = Some(node).filter(|node| *node != base.node);
    let difference = Difference { session, node, allocations, usage, kept, tasks, services, profiles };
    FirstReport::Difference(Box::new(difference))
}

fn amounts(task: &mut Report) -> impl Iterator<Item = &mut u64> {
    task.usage.0.values_mut().chain(task.reservation.0.values_mut())
}

/// Takes the measurements out of a report, leaving the resource names with zero amounts.
fn take_measurements(task: &mut Report) -> Figures {
    Figures(amounts(task).map(std::mem::take).collect(), task.pressure.take())
}

/// Puts measurements back into a report. Returns false unless there is exactly one amount per resource.
fn put_measurements(task: &mut Report, Figures(new, pressure): Figures) -> bool {
    let fits = new.len() == task.usage.0.len() + task.reservation.0.len();
    amounts(task).zip(new).for_each(|(amount, new)| *amount = new);
    task.pressure = pressure;
    fits
}
