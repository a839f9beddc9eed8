//! Equivalence classes: tasks that rank all nodes in the same way, whichever job they belong to.

use std::sync::Arc;

use model::job::Constraint;

use super::{future_room::Nearest, obstacles::KnownObstacles};
use crate::table::{Demand, EvictionCost, Labels, RowSet, Scored, Scorer, Table, least, victims::Preemptor};

/// What the tasks of a class have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shape {
    pub(super) priority: u32,
    pub(super) demand: Demand,
    /// The table positions of the image's variants. Empty if no node has the image, or if the tasks ignore that.
    pub(super) image: Vec<usize>,
    pub(super) require: Vec<Constraint>,
    pub(super) prefer: Vec<(Constraint, u32)>,
    pub(super) tolerate: Vec<String>,
}

#[derive(Debug, Clone)]
pub(super) struct Class {
    pub(super) shape: Arc<Shape>,
    /// The rows that satisfy `require` and `tolerate`. `preferred` holds the rows and weight for each
    /// constraint of `prefer`.
    pub(super) allowed: RowSet,
    preferred: Vec<(Arc<RowSet>, u32)>,
    pub(super) scorer: Scorer,
    /// The cached best rows, by mode and block.
    tops: [Vec<Cached<Option<Top>>>; 3],
    eviction_bounds: Vec<Cached<Option<Tier>>>,
    /// The cached rows that are closest to having room, by block.
    pub(super) nearest: Vec<Cached<Option<Nearest>>>,
    /// The last table version in which the class had no place.
    no_place_in: u64,
    pub(super) obstacles: KnownObstacles,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// Rows on which a task fits now.
    Room,
    /// The same rows, but scored by their room instead of by what the task would strand.
    MostRoom,
    /// Rows on which a task fits if other tasks are preempted.
    Preempt,
}

/// The criteria that outrank spread and score, packed into one number where lower is better. In order of
/// importance:
///
/// 1. Whether a task of the job has failed repeatedly on the node.
/// 2. The highest priority among the victims, then their number.
/// 3. The total weight of the `prefer` constraints that the node does not satisfy.
/// 4. Whether the task does not fit beside the predicted peak, so that prod may have to reclaim resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tier(u32);

/// The best rows of a block.
#[derive(Debug, Clone, Copy)]
pub(super) struct Top {
    pub(super) tier: Tier,
    /// A bit mask of all rows in `tier`. `scored` is the cheapest of them.
    pub(super) rows: u64,
    pub(super) scored: Scored,
}

/// A result for one version of a block.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cached<T> {
    version: u64,
    value: T,
}

impl<T: Copy + Default> Cached<T> {
    #[inline]
    pub(super) fn get(all: &mut Vec<Self>, table: &Table, block: usize, compute: impl FnOnce() -> T) -> T {
        Cached::valid(all, table, block).unwrap_or_else(|| Cached::set(all, table, block, compute()))
    }

    #[inline]
    fn valid(all: &[Self], table: &Table, block: usize) -> Option<T> {
        all.get(block).filter(|known| known.version == table.blocks[block].version).map(|known| known.value)
    }

    fn set(all: &mut Vec<Self>, table: &Table, block: usize, value: T) -> T {
        if all.is_empty() {
            all.resize(table.blocks.len(), Cached::default());
        }
        all[block] = Cached { version: table.blocks[block].version, value };
        value
    }
}

impl Tier {
    pub(super) const BEST: Tier = Tier(0);
    pub(super) const NONE: Tier = Tier(u32::MAX);

    /// Packs a tier. The number of victims and the sum of the weights must each be below 1,024.
    fn new(cost: EvictionCost, unmet_preferences: u32, reclaims: bool) -> Tier {
        Tier(
            u32::from(cost.rank) << 21
                | u32::from(cost.victims) << 11
                | unmet_preferences << 1
                | u32::from(reclaims),
        )
    }

    fn reclaims(self) -> bool {
        self.0 & 1 == 1
    }

    pub(super) fn avoided(self) -> Tier {
        Tier(self.0 | 1 << 30)
    }
}

impl Shape {
    pub(super) fn preemptor(&self) -> Preemptor<'_> {
        Preemptor { demand: &self.demand, priority: self.priority }
    }
}

impl Class {
    pub(super) fn new(table: &Table, labels: &mut Labels, shape: Arc<Shape>) -> Class {
        let all = if shape.demand.unknown.is_empty() {
            RowSet::clone(&labels.tolerated(table, &shape.tolerate))
        } else {
            RowSet::empty(table)
        };
        let required = shape.require.iter().map(|constraint| labels.satisfying(table, constraint));
        Class {
            allowed: required.fold(all, |allowed, rows| allowed.and(|block| rows.0[block])),
            preferred: shape
                .prefer
                .iter()
                .map(|(wish, weight)| (labels.satisfying(table, wish), *weight))
                .collect(),
            scorer: Scorer::new(table, &shape.demand, shape.image.clone()),
            tops: Default::default(),
            eviction_bounds: Vec::new(),
            nearest: Vec::new(),
            no_place_in: 0,
            obstacles: KnownObstacles::default(),
            shape,
        }
    }

    /// The rows of a block that satisfy the constraints, accept tasks, and have the network that they need.
    pub(super) fn usable(&self, table: &Table, block: usize) -> u64 {
        let demand = &self.shape.demand;
        self.allowed.0[block] & table.blocks[block].open[demand.side] & !table.network_misfits(block, demand)
    }

    /// The total weight of the `prefer` constraints that a row does not satisfy.
    pub(super) fn unmet_preferences(&self, table: &Table, row: usize) -> u32 {
        let unmet = self.preferred.iter().filter(|(rows, _)| !rows.contains(table.place(row)));
        unmet.map(|(_, weight)| *weight).sum()
    }

    pub(super) fn has_place(&mut self, table: &Table) -> bool {
        let found = self.no_place_in != table.version
            && [Mode::Room, Mode::Preempt].into_iter().any(|mode| {
                (0..table.blocks.len()).any(|block| {
                    self.bound(table, block, mode).is_some() && self.top(table, block, mode).is_some()
                })
            });
        if !found {
            self.no_place_in = table.version;
        }
        found
    }

    /// Returns a lower bound for the tiers in a block, or `None` if the block has no place. This is cheaper
    /// than `top`.
    #[inline]
    pub(super) fn bound(&mut self, table: &Table, block: usize, mode: Mode) -> Option<Tier> {
        match (self.usable(table, block), mode) {
            (0, _) => None,
            (_, Mode::Room | Mode::MostRoom) => Some(Tier::BEST),
            (rows, Mode::Preempt) => Cached::get(&mut self.eviction_bounds, table, block, || {
                let (cost, _) = table.eviction_bound(block, rows, self.shape.preemptor())?;
                Some(Tier::new(cost, 0, false))
            }),
        }
    }

    #[inline]
    pub(super) fn top(&mut self, table: &Table, block: usize, mode: Mode) -> Option<Top> {
        Cached::valid(&self.tops[mode as usize], table, block).unwrap_or_else(|| {
            let best = self.best_tier(table, block, u64::MAX, mode);
            let top = best.map(|(tier, rows)| Top {
                tier,
                rows,
                scored: self.cheapest(table, block, tier, rows, mode),
            });
            Cached::set(&mut self.tops[mode as usize], table, block, top)
        })
    }

    /// The best tier among some rows of a block, and the rows that have it.
    pub(super) fn best_tier(
        &self,
        table: &Table,
        block: usize,
        rows: u64,
        mode: Mode,
    ) -> Option<(Tier, u64)> {
        let demand = &self.shape.demand;
        let rows = rows & self.usable(table, block);
        let (cost, rows) = match mode {
            Mode::Room | Mode::MostRoom => (EvictionCost::default(), table.fitting(block, rows, demand)),
            Mode::Preempt => table.least_eviction(block, rows, self.shape.preemptor())?,
        };
        let preferred = || self.preferred.iter().map(|(rows, weight)| (rows.0[block], *weight));
        let (unmet, rows) = match preferred().fold(rows, |rows, (preferred, _)| rows & preferred) {
            0 => least(rows, |offset| {
                Some(
                    preferred()
                        .filter(|(rows, _)| rows >> offset & 1 == 0)
                        .map(|(_, weight)| weight)
                        .sum::<u32>(),
                )
            })?,
            with_all => (0, with_all),
        };
        Some(match if mode == Mode::Preempt { rows } else { table.fitting_at_peak(block, rows, demand) } {
            0 => (Tier::new(cost, unmet, true), rows),
            rows => (Tier::new(cost, unmet, false), rows),
        })
    }

    /// Returns the row with the best score. Rows that need preemption have no score, so the first of them
    /// wins.
    pub(super) fn cheapest(&self, table: &Table, block: usize, tier: Tier, rows: u64, mode: Mode) -> Scored {
        match mode {
            Mode::Room => self.scorer.cheapest(table, block, rows, tier.reclaims()),
            Mode::MostRoom => self.scorer.roomiest(table, block, rows),
            Mode::Preempt => {
                Scored::new(0.0, table.blocks[block].rows.start + rows.trailing_zeros() as usize)
            }
        }
    }
}
