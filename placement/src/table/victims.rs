//! Chooses which tasks on a node are preempted for another task.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use model::{
    gpu_pool::GPU,
    ids::Uid,
    job::{Band, Kind},
    preemption::{MAX_VICTIMS, Victim, may_preempt},
    task::{Report, State},
};

use super::{Column, Demand, NON_PROD, Table, bits, gpu_pools::companions, least, mask_of};
use crate::view::NodeView;

/// The number of priority levels (below 50, 100, 150 and 200) for which the table sums the resources of
/// potential victims. These sums rule out most nodes without examining their tasks.
pub(super) const LEVELS: usize = 4;
const PRIORITIES_PER_LEVEL: u32 = 50;

/// A task that may become a victim.
#[derive(Debug, Clone)]
pub(super) struct Holder {
    victim: Victim,
    kind: Kind,
    band: Band,
    priority: u32,
    /// Whether the task is stopping anyway, which makes it a free victim.
    is_leaving: bool,
    /// Whether the task is running and not unhealthy.
    is_up: bool,
    /// The resources that the task holds, by column.
    amounts: Vec<i64>,
    /// The tasks that share the GPUs in `amounts`.
    companions: Vec<Victim>,
}

/// The cost of a preemption, where lower is better. Victims that are stopping anyway do not count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EvictionCost {
    /// The highest priority of a victim plus 1, or 0 if there is no victim.
    pub(crate) rank: u8,
    pub(crate) victims: u16,
}

impl Holder {
    /// Whether preempting the task would take one more task of its job down.
    fn uses_budget(&self) -> bool {
        self.is_up && !self.is_leaving
    }

    fn rank(&self) -> u8 {
        if self.is_leaving { 0 } else { self.priority.min(u32::from(u8::MAX) - 2) as u8 + 1 }
    }
}

/// The highest level with priorities below this one.
fn level_below(priority: u32) -> usize {
    ((priority.saturating_sub(1) / PRIORITIES_PER_LEVEL) as usize).min(LEVELS - 1)
}

impl Column {
    /// Whether preemption frees this resource for the demand. Prod never preempts for CPU or memory, which
    /// the node reclaims on demand (PROTOCOL victim-priority).
    fn is_freed_for(&self, demand: &Demand) -> bool {
        demand.side == NON_PROD || !self.is_reclaimable
    }
}

/// A task for which tasks of a lower priority may be stopped.
#[derive(Clone, Copy)]
pub(crate) struct Preemptor<'a> {
    pub(crate) demand: &'a Demand,
    pub(crate) priority: u32,
}

impl Table {
    pub(super) fn read_holders(&mut self, row: usize, node: &NodeView) {
        let copies =
            || node.tasks.values().filter(|copy| copy.state.holds_resources() && copy.alloc.is_none());
        let prod = copies().filter(|copy| copy.band.is_prod());
        self.lowest_prod[row] = prod.map(|copy| copy.priority).min().unwrap_or(u32::MAX);
        let awaited = copies().filter(|copy| !node.is_leaving(copy)).flat_map(|copy| &copy.waits_for);
        let awaited = awaited.chain(node.offers.values().flat_map(|offer| &offer.victims));
        let awaited: BTreeSet<_> = awaited.map(|victim| (victim.key, victim.generation)).collect();
        let held = |copy: &Report, (at, column): (usize, &Column)| {
            if copy.shared_gpus.is_some() && column.name == GPU {
                return companions(node, copy)
                    .map_or(0, |_| self.pooled(row, at, Some(copy.job.owner.as_str())));
            }
            column.held_by(at, copy, self.rows[row].is_predicted)[NON_PROD]
        };
        let holder = |copy: &Report| Holder {
            victim: Victim { key: copy.key, generation: copy.generation, deferred: false },
            kind: copy.kind,
            band: copy.band,
            priority: copy.priority,
            is_leaving: node.is_leaving(copy) || awaited.contains(&(copy.key, copy.generation)),
            is_up: copy.state == State::Running && copy.healthy != Some(false),
            amounts: self.columns.iter().enumerate().map(|column| held(copy, column)).collect(),
            companions: companions(node, copy).unwrap_or_default(),
        };
        let holders = copies().filter(|copy| may_preempt(u32::MAX, copy.band, copy.priority));
        self.rows[row].holders = holders.map(holder).collect();
        self.sum_holders(row);
    }

    /// Sorts the holders in the order in which they become victims, and sums them by level.
    pub(super) fn sum_holders(&mut self, row: usize) {
        let holders = &mut self.rows[row].holders;
        let columns = &mut self.columns;
        let size = |holder: &Holder| -> f64 {
            holder.amounts.iter().zip(&*columns).map(|(amount, column)| *amount as f64 * column.weight).sum()
        };
        // Among equals, the newest task goes first, because it loses the least work.
        holders.sort_by_key(|h| {
            (h.rank(), Reverse(size(h).to_bits()), Reverse(h.victim.generation), h.victim.key)
        });
        let mut start = 0;
        for level in 0..LEVELS {
            let end = holders.partition_point(|holder| level_below(holder.rank().into()) <= level);
            self.lowest_rank[level][row] = holders[start..end].first().map_or(u8::MAX, Holder::rank);
            for (at, column) in columns.iter_mut().enumerate() {
                let amounts = holders[..end].iter().map(|holder| holder.amounts[at]);
                column.evictable[level][row] = amounts.fold(0, i64::saturating_add);
            }
            start = end;
        }
    }

    /// How much of a column a task could free on the row by preempting tasks of the kinds that `counts` accepts.
    pub(super) fn preemptible(
        &self,
        row: usize,
        at: usize,
        task: Preemptor<'_>,
        counts: impl Fn(Kind) -> bool,
    ) -> i64 {
        if !self.columns[at].is_freed_for(task.demand) {
            return 0;
        }
        let holders = self.rows[row].holders.iter().filter(|holder| counts(holder.kind));
        let victims = holders.filter(|holder| may_preempt(task.priority, holder.band, holder.priority));
        victims.map(|holder| holder.amounts[at]).fold(0, i64::saturating_add)
    }

    /// Marks these tasks as leaving until the end of this plan. The caller must then call `allocate` for
    /// their preemptor.
    pub(crate) fn claim(&mut self, row: usize, victims: &[Victim]) {
        if !victims.is_empty() {
            self.rows[row].holders.iter_mut().for_each(|h| h.is_leaving |= victims.contains(&h.victim));
            self.sum_holders(row);
        }
    }

    /// Returns the subset of a block's `rows` on which the demand would fit if all potential victims up to
    /// this level were gone.
    fn fitting_without(&self, block: usize, mut rows: u64, demand: &Demand, level: usize) -> u64 {
        let range = &self.blocks[block].rows;
        for (at, wanted) in demand.asked() {
            let column = &self.columns[at];
            let free = column.free[demand.side][range.clone()].iter();
            let freed = &column.evictable[level][range.clone()];
            rows &= match column.is_freed_for(demand) {
                _ if rows == 0 => break,
                true => mask_of(free.zip(freed).map(|(free, freed)| *freed >= wanted - free)),
                false => mask_of(free.map(|free| *free >= wanted)),
            };
        }
        rows
    }

    /// Returns a lower bound for the cost of preempting on a block's `rows`, and two sets of candidate rows:
    /// those that need only the lowest level of victims, and all on which victims might make room. Rows that
    /// already have room are left out.
    pub(crate) fn eviction_bound(
        &self,
        block: usize,
        rows: u64,
        Preemptor { demand, priority }: Preemptor<'_>,
    ) -> Option<(EvictionCost, [u64; 2])> {
        let mut level = (priority > 0).then(|| level_below(priority))?;
        let possible = self.fitting_without(block, rows, demand, level);
        let possible = possible & !self.fitting(block, possible, demand);
        let mut cheapest = possible;
        while level > 0 {
            match self.fitting_without(block, cheapest, demand, level - 1) {
                0 => break,
                lower => (cheapest, level) = (lower, level - 1),
            }
        }
        let start = self.blocks[block].rows.start;
        let rank = bits(cheapest).map(|offset| self.lowest_rank[level][start + offset]).min()?;
        (u32::from(rank) <= priority)
            .then_some((EvictionCost { rank, victims: rank.min(1).into() }, [cheapest, possible]))
    }

    /// The least cost of a preemption on some rows of a block, and the rows that have it.
    pub(crate) fn least_eviction(
        &self,
        block: usize,
        rows: u64,
        preemptor: Preemptor<'_>,
    ) -> Option<(EvictionCost, u64)> {
        let (bound, [cheapest, possible]) = self.eviction_bound(block, rows, preemptor)?;
        let start = self.blocks[block].rows.start;
        let among = |rows| least(rows, |offset| Some(self.victims(start + offset, preemptor)?.0));
        // The other rows need victims of a higher level.
        let is_best = |cost: EvictionCost| level_below(cost.rank.into()) == level_below(bound.rank.into());
        match among(cheapest) {
            best if cheapest == possible || best.is_some_and(|(cost, _)| is_best(cost)) => best,
            _ => among(possible),
        }
    }

    /// Returns the victims on a row in the order in which they should stop, or `None` if preemption cannot
    /// free enough.
    ///
    /// It takes the lowest priorities first, and the largest tasks among them, until the demand fits. It then
    /// spares any victims that turn out to be unnecessary, highest priority first.
    pub(crate) fn victims(
        &self,
        row: usize,
        preemptor: Preemptor<'_>,
    ) -> Option<(EvictionCost, impl Iterator<Item = Victim>)> {
        let (cost, taken) = self.choose_victims(row, preemptor, self.rows[row].holders.iter())?;
        Some((cost, taken.into_iter().map(|holder| holder.victim)))
    }

    /// Like `victims`, but takes down no more tasks of a job than `budget_of` allows.
    pub(crate) fn victims_within(
        &self,
        row: usize,
        preemptor: Preemptor<'_>,
        mut budget_of: impl FnMut(Uid) -> u32,
    ) -> Option<Vec<Victim>> {
        let mut budgets: BTreeMap<Uid, u32> = BTreeMap::new();
        let mut allowed: Vec<&Holder> = Vec::new();
        for holder in self.rows[row].holders.iter().filter(|holder| holder.priority < preemptor.priority) {
            if holder.uses_budget() {
                let job = holder.victim.key.uid;
                let left = budgets.entry(job).or_insert_with(|| budget_of(job));
                if *left == 0 {
                    continue;
                }
                *left -= 1;
            }
            allowed.push(holder);
        }
        let (_, taken) = self.choose_victims(row, preemptor, allowed.iter().copied())?;
        Some(taken.into_iter().map(|holder| holder.victim).collect())
    }

    /// Counts the tasks of each job that are up, and would go down with these victims.
    pub(crate) fn disruptions(&self, row: usize, victims: &[Victim]) -> BTreeMap<Uid, u32> {
        let mut counts = BTreeMap::new();
        for holder in &self.rows[row].holders {
            if holder.uses_budget() && victims.contains(&holder.victim) {
                *counts.entry(holder.victim.key.uid).or_insert(0) += 1;
            }
        }
        counts
    }

    fn choose_victims<'h>(
        &self,
        row: usize,
        Preemptor { demand, priority }: Preemptor<'_>,
        holders: impl Iterator<Item = &'h Holder> + Clone,
    ) -> Option<(EvictionCost, Vec<&'h Holder>)> {
        let mut short = Vec::new();
        for (at, wanted) in demand.asked() {
            let column = &self.columns[at];
            match wanted - column.free[demand.side][row] {
                ..=0 => {}
                _ if wanted > column.capacity[row] || !column.is_freed_for(demand) => return None,
                missing => short.push((at, missing)),
            }
        }
        let mut left = holders.clone().filter(|h| may_preempt(priority, h.band, h.priority));
        let mut taken: Vec<&Holder> = Vec::new();
        while short.iter().any(|(_, missing)| *missing > 0) {
            let next = left.find(|h| short.iter().any(|(at, missing)| *missing > 0 && h.amounts[*at] > 0))?;
            // Prefer the smallest task of this priority that is enough on its own.
            let is_enough = |h: &&Holder| short.iter().all(|(at, missing)| h.amounts[*at] >= *missing);
            let equals = [next].into_iter().chain(left.clone().take_while(|h| h.rank() == next.rank()));
            let smallest = equals.filter(is_enough).reduce(|a, b| if a.amounts == b.amounts { a } else { b });
            let next = smallest.unwrap_or(next);
            short.iter_mut().for_each(|(at, missing)| *missing -= next.amounts[*at]);
            taken.push(next);
            if taken.len() > MAX_VICTIMS {
                return None;
            }
        }
        for position in (0..taken.len()).rev() {
            if short.iter().all(|(at, missing)| missing + taken[position].amounts[*at] <= 0) {
                let spared = taken.remove(position);
                short.iter_mut().for_each(|(at, missing)| *missing += spared.amounts[*at]);
            }
        }
        if short.iter().any(|(at, _)| self.columns[*at].name == GPU) {
            let sharing: Vec<Victim> = taken.iter().flat_map(|holder| &holder.companions).copied().collect();
            taken.retain(|holder| !sharing.contains(&holder.victim));
            for victim in sharing {
                taken.insert(0, holders.clone().find(|holder| holder.victim == victim)?);
            }
        }
        let victims = taken.iter().filter(|holder| !holder.is_leaving).count() as u16;
        let cost = EvictionCost { rank: taken.last()?.rank(), victims };
        Some((cost, taken))
    }
}
