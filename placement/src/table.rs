//! Represents the nodes as rows of numbers, so that a search never compares strings.
//!
//! Rows are sorted by zone, rack and id, and split into blocks of at most 64 within one rack. A set of rows
//! in a block is therefore a single `u64`. Any change to a row gives its block a new version. Cached results
//! are tagged with that version, so they never need manual invalidation.

mod gpu_pools;
mod labels;
mod reserved;
mod room;
mod row_set;
mod score;
pub(crate) mod victims;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use model::{
    capacity::is_reclaimable,
    ids::NodeId,
    job::{Band, Template, container::Network, eligibility::TAINT},
    obstacle::{Infeasible, MAX_SHOWN_BYTES},
    resources::{CPU, DISK, MEMORY, Resources},
    task::Report,
    util::text::truncate,
};

use self::{
    row_set::Slot,
    victims::{Holder, LEVELS},
};
use crate::{
    feasible::MAX_PORTS_PER_NODE,
    view::{NodeStatus, NodeView, View, host_ports},
};

pub(crate) use self::{
    labels::{Domains, Labels},
    room::{Load, expected_growth},
    row_set::{RowSet, bits, least, mask_of},
    score::{Scored, Scorer},
    victims::EvictionCost,
};

pub(crate) const MAX_BLOCK_ROWS: usize = u64::BITS as usize;
/// The column of host ports. The resources follow it.
pub(crate) const PORTS: usize = 0;
/// Amounts are clamped to this value (4 PiB), so that sums cannot overflow.
const MAX_AMOUNT: u64 = 1 << 52;
/// The table is rebuilt after this many new images, which drops the images that no node has any more.
const MAX_NEW_IMAGES: usize = 4096;
/// The table is rebuilt after this many new owners, which drops the owners that have no tasks any more.
const MAX_NEW_OWNERS: usize = 16_384;

/// Selects one of the two views of free capacity: that of batch and free tasks, or that of prod (see
/// `capacity`).
pub(crate) type Side = usize;
pub(crate) const NON_PROD: Side = 0;
pub(crate) const PROD: Side = 1;
const BAND_OF: [Band; 2] = [Band::Batch, Band::Production];

/// A task's resource request, laid out by the columns of one table.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Demand {
    pub(crate) side: Side,
    pub(crate) amounts: Vec<i64>,
    /// See `expected_growth`.
    pub(crate) growth: u32,
    /// Resources that no node has.
    pub(crate) unknown: Resources,
    /// The owner whose GPUs the task may share. Searches ignore this, because they look for free GPUs.
    pub(crate) gpu_pool: Option<String>,
    /// Whether the task has a private network.
    pub(crate) needs_address: bool,
    /// The ports of the node that a task on the host network must have.
    pub(crate) fixed_ports: Vec<u16>,
}

/// What `Table::release` has freed.
pub(crate) struct Released {
    /// The amounts by column and side.
    amounts: Vec<[i64; 2]>,
    ports: Vec<u16>,
    /// The row's pools before the release.
    gpu_pools: BTreeMap<String, u64>,
}

/// All nodes of a view.
#[derive(Debug, Clone, Default)]
pub(crate) struct Table {
    pub(crate) rows: Vec<Row>,
    pub(crate) blocks: Vec<Block>,
    pub(crate) columns: Vec<Column>,
    /// The position of memory in `columns`.
    memory: Option<usize>,
    /// For each row the number of resources that its node has.
    pub(crate) dimensions: Vec<f32>,
    /// The smallest non-zero value in `dimensions`.
    pub(crate) fewest_dimensions: f32,
    /// For each row the lowest priority of its prod tasks.
    pub(crate) lowest_prod: Vec<u32>,
    /// For each level and row the lowest rank of its possible victims.
    lowest_rank: [Vec<u8>; LEVELS],
    /// For each image, the rows that have it. `digests` maps a digest to its position here.
    pub(crate) images: Vec<RowSet>,
    pub(crate) digests: BTreeMap<String, usize>,
    max_images: usize,
    shares: Shares,
    max_owners: usize,
    /// See `View::skips_fairness`.
    skips_fairness: bool,
    positions: BTreeMap<NodeId, usize>,
    /// The newest version of any block. Never 0.
    pub(crate) version: u64,
    /// Rows that differ from the view, since a plan has changed them.
    planned: RowSet,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Row {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) block: usize,
    /// Why the node accepts no tasks, by side.
    pub(crate) unavailable: [Option<Infeasible>; 2],
    /// The labels set by operators, then the labels that the node reported.
    labels: [BTreeMap<String, String>; 2],
    /// The value of the label `taint`.
    pub(crate) taints: Option<String>,
    capacity: Resources,
    images: BTreeSet<String>,
    is_predicted: bool,
    /// The sum of the `expected_growth` of its tasks.
    growth: u32,
    holders: Vec<Holder>,
    /// The number of GPUs that each owner's stacks share.
    gpu_pools: BTreeMap<String, u64>,
    /// What the row contributes to `Table::shares`.
    charges: Vec<Charge>,
    /// The room that is reserved for waiting tasks, by column. Empty if there is none.
    reserved: Vec<i64>,
    /// The ports of tasks on the host network. A port is listed once for each copy, offer or reservation.
    host_ports: Vec<u16>,
    /// Why the node cannot give tasks an address.
    network_problem: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Block {
    pub(crate) rows: Range<usize>,
    pub(crate) version: u64,
    /// The rows that accept tasks, by side.
    pub(crate) open: [u64; 2],
    /// The rows whose capacity is known, and that are not gone.
    pub(crate) known: u64,
    /// The rows whose nodes have not reported their labels yet.
    pub(crate) expected: u64,
    /// The rows that have a `network_problem`.
    without_network: u64,
}

/// One resource of all rows.
#[derive(Debug, Clone)]
pub(crate) struct Column {
    pub(crate) name: String,
    is_reclaimable: bool,
    /// One unit as a share of the cell's capacity.
    pub(crate) weight: f64,
    pub(crate) capacity: Vec<i64>,
    /// The free amount by side and row. It is negative on an overcommitted node.
    pub(crate) free: [Vec<i64>; 2],
    /// What will be free once all batch tasks have ended, by row and side. A plan does not change it.
    free_after_batch: Vec<[i64; 2]>,
    /// The idle CPU of each row (see `peak`). Empty until some row has any.
    idle: Vec<i64>,
    /// The largest value of `free` and its row, by side and block.
    pub(crate) most_free: [Vec<(i64, usize)>; 2],
    /// The stranded share on each row, for each definition of free capacity (see `score`).
    pub(crate) stranded: [Vec<f32>; 3],
    /// The number of rows on which this is the scarcest resource, so that none of it is stranded.
    pub(crate) scarcest_on: [usize; 3],
    /// The amount held by potential victims up to each priority level, by row.
    evictable: [Vec<i64>; LEVELS],
}

fn amount(amount: u64) -> i64 {
    amount.min(MAX_AMOUNT) as i64
}

impl Demand {
    /// Returns the columns with a non-zero request, and their amounts.
    pub(crate) fn asked(&self) -> impl Iterator<Item = (usize, i64)> + Clone {
        self.amounts.iter().copied().enumerate().filter(|(_, amount)| *amount > 0)
    }
}

impl Row {
    fn new(id: NodeId, node: &NodeView) -> Row {
        let reported = node.info.as_ref().map(|info| (info.labels.clone(), info.capacity.clone()));
        let (reported, capacity) = reported.unwrap_or_default();
        let labels = [node.labels.clone(), reported];
        let taints = node.label(TAINT).map(String::from);
        Row { id, name: node.name.clone(), taints, labels, capacity, ..Row::default() }
    }

    /// Whether the node still has the name, labels and capacity from which the table was made.
    fn describes(&self, node: &NodeView) -> bool {
        (&self.name, &self.labels[0]) == (&node.name, &node.labels)
            && match &node.info {
                Some(info) => (&self.labels[1], &self.capacity) == (&info.labels, &info.capacity),
                None => self.labels[1].is_empty() && self.capacity.is_empty(),
            }
    }

    /// Returns a label's value, by the same rules as `NodeView::label`.
    pub(crate) fn label(&self, label: &str) -> Option<&str> {
        let value = self.labels.iter().find_map(|labels| labels.get(label));
        value.or((label == "node").then_some(&self.name)).map(String::as_str)
    }
}

impl Block {
    pub(crate) fn all(&self) -> u64 {
        u64::MAX >> (MAX_BLOCK_ROWS - self.rows.len())
    }
}

impl Column {
    fn new(name: &str, blocks: &[Block], capacity: Vec<i64>) -> Column {
        let rows = capacity.len();
        Column {
            name: name.into(),
            is_reclaimable: is_reclaimable(name),
            weight: 1.0 / capacity.iter().map(|amount| *amount as f64).sum::<f64>(),
            capacity,
            free: std::array::from_fn(|_| vec![0; rows]),
            free_after_batch: vec![[0; 2]; rows],
            idle: Vec::new(),
            most_free: std::array::from_fn(|_| blocks.iter().map(|block| (0, block.rows.start)).collect()),
            stranded: std::array::from_fn(|_| vec![0.0; rows]),
            scarcest_on: [rows; 3],
            evictable: std::array::from_fn(|_| vec![0; rows]),
        }
    }

    /// Returns how much stopping a copy would free, by side. This mirrors `FreeCapacity::release`.
    fn held_by(&self, at: usize, copy: &Report, is_predicted: bool) -> [i64; 2] {
        if at != PORTS && copy.alloc.is_some() {
            return [0; 2];
        }
        let limit = if at == PORTS { host_ports(copy).count() as u64 } else { copy.request.get(&self.name) };
        let needed =
            if is_predicted && self.is_reclaimable { copy.reservation.get(&self.name) } else { limit };
        [amount(needed), if copy.band.is_prod() || !self.is_reclaimable { amount(limit) } else { 0 }]
    }
}

impl Table {
    pub(crate) fn new(view: &View) -> Table {
        let domain = |node| (NodeView::label(node, "zone"), NodeView::label(node, "rack"));
        let mut nodes: Vec<_> = view.nodes.iter().map(|(id, node)| (domain(node), *id, node)).collect();
        nodes.sort_by_key(|(domain, ..)| *domain);
        let mut table = Table { version: 1, skips_fairness: view.skips_fairness, ..Table::default() };
        for block in nodes.chunk_by(|a, b| a.0 == b.0).flat_map(|rack| rack.chunks(MAX_BLOCK_ROWS)) {
            let start = table.rows.len();
            let at = table.blocks.len();
            table.rows.extend(block.iter().map(|(_, id, node)| Row { block: at, ..Row::new(*id, node) }));
            table.blocks.push(Block { rows: start..table.rows.len(), ..Block::default() });
        }
        let rows = &table.rows;
        let resources = || rows.iter().map(|row| row.capacity.0.iter().filter(|(_, amount)| **amount > 0));
        let mut names = BTreeSet::new();
        names.extend(resources().flatten().map(|(name, _)| name));
        table.columns.push(Column::new("", &table.blocks, vec![i64::from(MAX_PORTS_PER_NODE); rows.len()]));
        for name in names {
            table.columns.push(Column::new(
                name,
                &table.blocks,
                rows.iter().map(|row| amount(row.capacity.get(name))).collect(),
            ));
        }
        table.memory = table.columns.iter().position(|column| column.name == MEMORY);
        table.dimensions = resources().map(|resources| resources.count() as f32).collect();
        table.fewest_dimensions =
            table.dimensions.iter().copied().filter(|n| *n > 0.0).reduce(f32::min).unwrap_or(0.0);
        table.lowest_prod = vec![0; rows.len()];
        table.lowest_rank = std::array::from_fn(|_| vec![0; rows.len()]);
        table.positions = rows.iter().enumerate().map(|(at, row)| (row.id, at)).collect();
        table.planned = RowSet::empty(&table);
        nodes.iter().enumerate().for_each(|(row, (.., node))| table.read(row, node));
        table.max_images = table.images.len() + MAX_NEW_IMAGES;
        table.max_owners = table.shares.owners() + MAX_NEW_OWNERS;
        table
    }

    /// Re-reads the changed nodes and those that the last plan touched. Returns false if the table must be
    /// rebuilt.
    pub(crate) fn update(&mut self, view: &View, changed: &BTreeSet<NodeId>) -> bool {
        for id in changed {
            match (self.row_of(*id), view.nodes.get(id)) {
                (Some(row), Some(node)) if self.rows[row].describes(node) => {
                    self.planned.insert(self.place(row))
                }
                (None, None) => {}
                _ => return false,
            }
        }
        for row in self.planned.rows(self).collect::<Vec<_>>() {
            let Some(node) = view.nodes.get(&self.rows[row].id) else { return false };
            self.read(row, node);
        }
        self.planned.0.fill(0);
        self.images.len() <= self.max_images && self.shares.owners() <= self.max_owners
    }

    fn read(&mut self, row: usize, node: &NodeView) {
        let free = node.free_capacity();
        let used_ports = node.used_ports();
        let Slot { block, bit } = self.place(row);
        let set = |rows: &mut u64, is_in: bool| *rows = *rows & !bit | if is_in { bit } else { 0 };
        for (side, band) in BAND_OF.into_iter().enumerate() {
            let unavailable = node.unavailable(band, &free);
            set(&mut self.blocks[block].open[side], unavailable.is_none());
            self.rows[row].unavailable[side] = unavailable;
            for (at, column) in self.columns.iter_mut().enumerate() {
                let held = match at {
                    PORTS => u64::from(used_ports),
                    _ => free.unavailable(band, &column.name),
                };
                column.free[side][row] = column.capacity[row] - amount(held);
            }
        }
        self.read_idle(row, node);
        let is_here = node.status != NodeStatus::Gone;
        set(&mut self.blocks[block].known, is_here && node.info.is_some());
        set(&mut self.blocks[block].expected, is_here && node.info.is_none());
        self.rows[row].is_predicted = node.allocations.predicted.is_some();
        self.read_images(row, node.info.as_ref().map_or(&BTreeSet::new(), |info| &info.images));
        self.rows[row].gpu_pools = node.gpu_pools().held;
        self.read_holders(row, node);
        self.read_growth(row, node);
        self.read_network(row, node);
        if !self.skips_fairness {
            self.read_shares(row, node);
            self.read_free_after_batch(row, node);
        }
        self.changed(row);
    }

    fn read_images(&mut self, row: usize, images: &BTreeSet<String>) {
        if self.rows[row].images == *images {
            return;
        }
        let Slot { block, bit } = self.place(row);
        let before = std::mem::replace(&mut self.rows[row].images, images.clone());
        for digest in before.symmetric_difference(images) {
            let at = *self.digests.entry(digest.clone()).or_insert(self.images.len());
            if at == self.images.len() {
                self.images.push(RowSet::empty(self));
            }
            self.images[at].0[block] ^= bit;
        }
    }

    fn changed(&mut self, row: usize) {
        score::measure_stranded(&mut self.columns, row);
        let block = self.rows[row].block;
        self.version += 1;
        self.blocks[block].version = self.version;
        for (free, most) in
            self.columns.iter_mut().flat_map(|column| column.free.iter().zip(&mut column.most_free))
        {
            most[block] = match most[block] {
                (amount, at) if at == row && free[row] < amount => self.blocks[block]
                    .rows
                    .clone()
                    .map(|row| (free[row], row))
                    .fold((i64::MIN, row), Ord::max),
                other => other.max((free[row], row)),
            };
        }
    }

    pub(crate) fn row_of(&self, id: NodeId) -> Option<usize> {
        self.positions.get(&id).copied()
    }

    /// The block of a row, and its bit there.
    pub(crate) fn place(&self, row: usize) -> Slot {
        let block = self.rows[row].block;
        Slot { block, bit: 1 << (row - self.blocks[block].rows.start) }
    }

    pub(crate) fn demand(&self, band: Band, limit: &Resources) -> Demand {
        let side = if band.is_prod() { PROD } else { NON_PROD };
        let mut demand = Demand { side, amounts: vec![0; self.columns.len()], ..Demand::default() };
        for (name, wanted) in limit.0.iter().filter(|(_, wanted)| **wanted > 0) {
            match self.columns.iter().position(|column| column.name == *name) {
                Some(at) => demand.amounts[at] = amount(*wanted),
                None => demand.unknown.set(name, *wanted),
            }
        }
        demand
    }

    /// Returns the subset of a block's `rows` on which the demand fits.
    pub(crate) fn fitting(&self, block: usize, mut rows: u64, demand: &Demand) -> u64 {
        let side = demand.side;
        if demand.asked().any(|(at, wanted)| self.columns[at].most_free[side][block].0 < wanted) {
            return 0;
        }
        let range = &self.blocks[block].rows;
        for (at, wanted) in demand.asked() {
            if rows != 0 {
                rows &=
                    mask_of(self.columns[at].free[side][range.clone()].iter().map(|free| *free >= wanted));
            }
        }
        rows
    }

    /// Returns the first thing that the row lacks for the demand, as an obstacle.
    pub(crate) fn shortage(&self, row: usize, demand: &Demand) -> Option<Infeasible> {
        let usable = |at: usize| {
            self.columns[at].free[demand.side][row] + self.pooled(row, at, demand.gpu_pool.as_deref())
        };
        let short = demand.asked().find(|(at, wanted)| usable(*at) < *wanted);
        short
            .map(|(at, _)| self.insufficient(at, row, demand))
            .or_else(|| Table::absent(demand).next())
            .or_else(|| self.network_obstacle(row, demand))
    }

    /// The obstacle of a row that has too little in this column.
    pub(crate) fn insufficient(&self, at: usize, row: usize, demand: &Demand) -> Infeasible {
        let column = &self.columns[at];
        let wanted = demand.amounts[at] as u64;
        let free = column.free[demand.side][row].max(0) as u64;
        let resource = column.name.clone();
        let capacity = column.capacity[row] as u64;
        match at {
            PORTS => Infeasible::InsufficientPorts { wanted, free },
            _ => Infeasible::InsufficientResource { resource, wanted, free, capacity },
        }
    }

    /// The obstacles of resources that no node has.
    pub(crate) fn absent(demand: &Demand) -> impl Iterator<Item = Infeasible> {
        demand.unknown.0.iter().map(|(name, wanted)| Infeasible::InsufficientResource {
            resource: name.clone(),
            wanted: *wanted,
            free: 0,
            capacity: 0,
        })
    }

    /// Allocates until the end of this plan, as `FreeCapacity::allocate` does.
    pub(crate) fn allocate(&mut self, row: usize, demand: &Demand) {
        self.rows[row].host_ports.extend(&demand.fixed_ports);
        self.rows[row].growth += demand.growth;
        let shared = self.join_pool(row, demand);
        self.change_free(row, |at, column| {
            let for_prod = demand.side == PROD || !column.is_reclaimable;
            let taken =
                demand.amounts[at] - shared.filter(|(gpus, _)| *gpus == at).map_or(0, |(_, count)| count);
            [-taken, if for_prod { -taken } else { 0 }]
        });
    }

    /// Releases a copy's resources until the end of this plan. Returns the amounts, so that the caller can
    /// undo the release.
    pub(crate) fn release(&mut self, row: usize, copy: &Report) -> Released {
        let released = self.columns.iter().enumerate().map(|(at, column)| {
            let held = column.held_by(at, copy, self.rows[row].is_predicted);
            [NON_PROD, PROD].map(|side| held[side].min(column.capacity[row] - column.free[side][row]))
        });
        let amounts: Vec<[i64; 2]> = released.collect();
        let ports = self.release_ports(row, host_ports(copy));
        self.change_free(row, |at, _| amounts[at]);
        let gpu_pools = self.rows[row].gpu_pools.clone();
        self.leave_pool(row, copy);
        Released { amounts, ports, gpu_pools }
    }

    /// Undoes `release`.
    pub(crate) fn undo_release(&mut self, row: usize, released: &Released) {
        self.rows[row].host_ports.extend(&released.ports);
        self.rows[row].gpu_pools.clone_from(&released.gpu_pools);
        self.change_free(row, |at, _| released.amounts[at].map(|amount| -amount));
    }

    fn change_free(&mut self, row: usize, by: impl Fn(usize, &Column) -> [i64; 2]) {
        for (at, column) in self.columns.iter_mut().enumerate() {
            for (side, amount) in by(at, column).into_iter().enumerate() {
                column.free[side][row] += amount;
            }
        }
        self.planned.insert(self.place(row));
        self.changed(row);
    }
}

// Free capacity at a node's predicted peak: what batch and free tasks can get, minus the CPU that is only
// idle for now (`PredictedUsage::idle_cpu`). A task that fits at the peak causes no reclaiming, so such
// nodes are preferred.

impl Table {
    fn read_idle(&mut self, row: usize, node: &NodeView) {
        let idle = node.allocations.predicted.as_ref().map_or(0, |usage| amount(usage.idle_cpu));
        let cpu = self.columns.iter_mut().find(|column| column.name == CPU);
        if let Some(cpu) = cpu.filter(|cpu| idle > 0 || !cpu.idle.is_empty()) {
            cpu.idle.resize(self.rows.len(), 0);
            cpu.idle[row] = idle;
        }
    }

    /// Returns the subset of a block's `rows` on which the demand also fits at the predicted peak. It must
    /// already fit on all of `rows` now.
    pub(crate) fn fitting_at_peak(&self, block: usize, mut rows: u64, demand: &Demand) -> u64 {
        let range = &self.blocks[block].rows;
        for (at, wanted) in demand.asked() {
            let column = &self.columns[at];
            if rows == 0 || column.most_free[NON_PROD][block].0 < wanted {
                return 0;
            }
            let free = column.free[NON_PROD][range.clone()].iter();
            match column.idle.get(range.clone()) {
                Some(idle) => rows &= mask_of(free.zip(idle).map(|(free, idle)| free - idle >= wanted)),
                None if demand.side == PROD => rows &= mask_of(free.map(|free| *free >= wanted)),
                None => {}
            }
        }
        rows
    }
}

// Rolls back what a plan has tried on the table, for example for a gang of which only a part fits.

/// The earlier state of some rows.
#[derive(Default)]
pub(crate) struct Undo(BTreeMap<usize, SavedRow>);

/// Everything that `claim`, `allocate` and `reserve` change.
struct SavedRow {
    /// The free amounts by column and side.
    free: Vec<[i64; 2]>,
    growth: u32,
    holders: Vec<Holder>,
    host_ports: Vec<u16>,
    reserved: Vec<i64>,
}

impl Undo {
    /// Saves a row that is about to change, unless it has been saved already.
    pub(crate) fn save(&mut self, table: &Table, row: usize) {
        let free = table.columns.iter().map(|column| [column.free[NON_PROD][row], column.free[PROD][row]]);
        self.0.entry(row).or_insert_with(|| SavedRow {
            free: free.collect(),
            growth: table.rows[row].growth,
            holders: table.rows[row].holders.clone(),
            host_ports: table.rows[row].host_ports.clone(),
            reserved: table.rows[row].reserved.clone(),
        });
    }

    pub(crate) fn roll_back(self, table: &mut Table) {
        for (row, saved) in self.0 {
            for (column, free) in table.columns.iter_mut().zip(saved.free) {
                column.free[NON_PROD][row] = free[NON_PROD];
                column.free[PROD][row] = free[PROD];
            }
            table.rows[row].growth = saved.growth;
            table.rows[row].holders = saved.holders;
            table.rows[row].host_ports = saved.host_ports;
            table.rows[row].reserved = saved.reserved;
            table.sum_holders(row);
            table.changed(row);
        }
    }
}

// What tasks need from a node's network: an address, or particular ports of the node.

impl Table {
    /// Returns the demand of a whole task: its request and its network.
    pub(crate) fn task_demand(&self, band: Band, task: &Template, request: &Resources) -> Demand {
        with_network(self.demand(band, request), task)
    }

    /// Returns what a task in an alloc needs from the node. Its limits count against the alloc.
    pub(crate) fn network_demand(&self, band: Band, task: &Template) -> Demand {
        with_network(self.demand(band, &Resources::default()), task)
    }

    fn read_network(&mut self, row: usize, node: &NodeView) {
        let copies = node.tasks.values().filter(|copy| copy.state.holds_resources());
        let offered = node.offers.values().flat_map(|offer| offer.fixed_ports.iter().copied());
        self.rows[row].host_ports = copies.flat_map(host_ports).chain(offered).collect();
        let problem = node.info.as_ref().and_then(|info| info.network.problem.as_ref());
        self.rows[row].network_problem =
            problem.map(|problem| truncate(format!("{}; {}", problem.text, problem.hint), MAX_SHOWN_BYTES));
        let Slot { block, bit } = self.place(row);
        match problem {
            Some(_) => self.blocks[block].without_network |= bit,
            None => self.blocks[block].without_network &= !bit,
        }
    }

    /// Returns the rows of a block that have a `network_obstacle`.
    #[inline]
    pub(crate) fn network_misfits(&self, block: usize, demand: &Demand) -> u64 {
        let block = &self.blocks[block];
        if demand.needs_address {
            return block.without_network;
        }
        if demand.fixed_ports.is_empty() {
            return 0;
        }
        mask_of(block.rows.clone().map(|row| self.network_obstacle(row, demand).is_some()))
    }

    /// Returns why the row's network cannot take the task. No task is preempted for a port.
    pub(crate) fn network_obstacle(&self, row: usize, demand: &Demand) -> Option<Infeasible> {
        let row = &self.rows[row];
        if demand.needs_address {
            return row.network_problem.clone().map(Infeasible::NoTaskNetwork);
        }
        let taken = demand.fixed_ports.iter().copied().find(|port| row.host_ports.contains(port));
        taken.map(Infeasible::HostPortTaken)
    }

    /// Removes one claim to each of these ports, and returns the ports that had one.
    fn release_ports(&mut self, row: usize, ports: impl Iterator<Item = u16>) -> Vec<u16> {
        let held = &mut self.rows[row].host_ports;
        let release = |port: u16| {
            let position = held.iter().position(|other| *other == port)?;
            Some(held.swap_remove(position))
        };
        ports.filter_map(release).collect()
    }
}

fn with_network(mut demand: Demand, task: &Template) -> Demand {
    match task.container.network {
        Network::Private => demand.needs_address = true,
        Network::Host => {
            demand.amounts[PORTS] = task.ports.len() as i64;
            demand.fixed_ports = task.fixed_ports().into_values().collect();
        }
        Network::None => {}
    }
    demand
}

// What each owner's tasks request in each band, for dominant resource fairness (Ghodsi et al., NSDI 2011).
//
// The sums follow the rows as they change. They are integers, so they do not depend on the order of the changes.

/// The requests of all owners.
#[derive(Debug, Clone, Default)]
struct Shares {
    /// The position of each owner's first sum.
    owners: BTreeMap<String, usize>,
    /// The requested amounts by owner, band and column.
    sums: Vec<i128>,
}

/// One owner in one band, as the position of their sum for the first column.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Account(usize);

/// An amount that a row contributes to one of the sums.
#[derive(Debug, Clone, Copy)]
struct Charge {
    sum: usize,
    amount: i64,
}

impl Shares {
    fn owners(&self) -> usize {
        self.owners.len()
    }
}

impl Table {
    fn read_shares(&mut self, row: usize, node: &NodeView) {
        for charge in self.rows[row].charges.drain(..) {
            self.shares.sums[charge.sum] -= i128::from(charge.amount);
        }
        if node.status == NodeStatus::Gone {
            return;
        }
        let copies = node.tasks.values().filter(|copy| copy.state.holds_resources() && copy.alloc.is_none());
        let copies = copies.map(|copy| (&copy.job, copy.band, &copy.request));
        let offers = node.offers.values().filter(|offer| offer.alloc.is_none());
        let offers = offers.map(|offer| (&offer.job, offer.band, &offer.request));
        for (job, band, request) in copies.chain(offers) {
            let Account(first) = self.account(&job.owner, band);
            for at in PORTS + 1..self.columns.len() {
                let column = &self.columns[at];
                // A false report must not count for more than a task on that node could have.
                let requested = amount(request.get(&column.name)).min(column.capacity[row]);
                self.add_charge(row, Charge { sum: first + at, amount: requested });
            }
        }
    }

    /// Returns an owner's account in a band, and opens it if necessary.
    pub(crate) fn account(&mut self, owner: &str, band: Band) -> Account {
        let columns = self.columns.len();
        let first = match self.shares.owners.get(owner).copied() {
            Some(first) => first,
            None => {
                let first = self.shares.sums.len();
                self.shares.sums.resize(first + Band::ALL.len() * columns, 0);
                self.shares.owners.insert(owner.into(), first);
                first
            }
        };
        Account(first + band as usize * columns)
    }

    /// Counts a task that this plan has allocated on the row, until the end of the plan.
    pub(crate) fn charge(&mut self, row: usize, account: Account, demand: &Demand) {
        for (at, wanted) in demand.asked() {
            self.add_charge(row, Charge { sum: account.0 + at, amount: wanted });
        }
    }

    fn add_charge(&mut self, row: usize, charge: Charge) {
        if charge.amount > 0 {
            self.shares.sums[charge.sum] += i128::from(charge.amount);
            self.rows[row].charges.push(charge);
        }
    }

    /// The account's largest share of the cell's CPU, memory or devices.
    pub(crate) fn dominant_share(&self, account: Account) -> f64 {
        let sums = self.columns.iter().zip(&self.shares.sums[account.0..]).skip(PORTS + 1);
        let counted = sums.filter(|(column, _)| column.name != DISK);
        counted.map(|(column, sum)| *sum as f64 * column.weight).fold(0.0, f64::max)
    }
}
