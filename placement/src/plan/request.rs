//! A placement request: a search that is narrowed by one index's volumes, the nodes that refused it, and the
//! stage of its update.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    error::Refusal,
    image::ARCH,
    job::Job,
    obstacle::{FrozenStep, Infeasible, Obstacle},
    sizing::{INITIAL_REQUEST, MAX_UNMEASURED_TASKS, Size},
    task::TaskSpec,
};

use super::{
    constraints::{mirrors::MirrorRules, volumes},
    disruption,
    moves::{
        common_failure::{CommonFailure, is_crash},
        node_avoidance,
    },
    settle::JobProgress,
};
use crate::{
    search::{Nodes, Place, Search},
    table::{Labels, RowSet, Table},
    view::Predecessor,
    volume_affinity::Affinity,
};

/// How many tasks of each peer are avoided. This bounds the cost of a request, and a larger job is on many nodes anyway.
const MAX_PEER_TASKS: usize = 64;

/// The request for one index, or for a range of equivalent indexes (see `missing::add`).
pub(crate) struct Request<'a> {
    job: &'a Job,
    /// The index that gets the next place.
    index: u32,
    /// For each entry of `max_per`, the rows on which that limit is reached.
    full: Vec<RowSet>,
    /// The number of the job's tasks on each row, while that number is limited because the job is not measured yet.
    unmeasured: Option<BTreeMap<usize, usize>>,
    /// Whether each node on which the job has not failed yet is preferred for only one task.
    tries_nodes: bool,
    mirrors: MirrorRules<'a>,
    /// Whether the task is free to go to any node. Only then does it leave alone the room that mirrors need.
    has_choice: bool,
    /// Whether the search knows where the peers are. Most requests of an update never search.
    knows_peers: bool,
    pub(super) spec: Arc<TaskSpec>,
    pub(super) search: Search,
    /// A remark for the owner if the task starts without its data.
    pub(super) data_loss: Option<String>,
    /// The nodes for which obstacles are reported, or `None` for all nodes.
    scope: Option<RowSet>,
    /// The obstacles that are specific to this request, in addition to those of its class.
    obstacles: Vec<Obstacle>,
}

/// Builds the specification of the next copy of an index. `must_leave` means that it cannot run where its present copy is.
fn sized_spec(now: &JobProgress<'_>, index: u32, must_leave: bool) -> Result<TaskSpec, Refusal> {
    let key = now.wanted.task(index);
    let mut spec = now.wanted.spec(index)?;
    if spec.sizing.automatic.is_empty() {
        return Ok(spec);
    }
    let inherit = if must_leave { Predecessor::leaving } else { Predecessor::staying };
    let present = now.cell.newest(now.locations, key).map(|copy| inherit(copy.report));
    let has_data = || matches!(volumes::affinity(now.cell, now.wanted, index), Affinity::Node(..));
    match present.or_else(|| now.cell.view.predecessors.get(&key).copied()) {
        Some(predecessor) => predecessor.pass_on(&mut spec),
        // The task has no choice of node. It had better start small than wait for room that may never come.
        None if has_data() => {
            let size = Size::from_fn(|name| spec.request.get(name).min(INITIAL_REQUEST.get(name)));
            spec.sizing.automatic.resize(&mut spec.request, size);
        }
        None => {}
    }
    Ok(spec)
}

impl<'a> Request<'a> {
    /// Builds the request for an index. `failed_on` is the row of a failing copy. If it is set, that node is
    /// excluded, as is every node that is unlikely to do better.
    ///
    /// # Errors
    /// Fails if no task specification can be built for the index.
    pub(super) fn new(
        now: &mut JobProgress<'a>,
        index: u32,
        failed_on: Option<usize>,
        nodes: &mut Nodes,
    ) -> Result<Request<'a>, Arc<Vec<Obstacle>>> {
        now.occupancy.read(now.wanted, now.locations, nodes);
        let cell = now.cell;
        let wanted = now.wanted;
        let table = &nodes.table;
        let unusable = |why| Arc::new(Vec::from([Obstacle::everywhere(Infeasible::Job(why))]));
        let spec =
            Arc::new(sized_spec(now, index, failed_on.is_some()).map_err(|why| unusable(why.message))?);
        let job = wanted.job_of(index).map_err(|why| unusable(why.to_string()))?;
        let key = wanted.task(index);
        let task = job.template(index);
        let search = nodes.search(job, task, &spec);
        let (full, data_loss, scope, obstacles) = Default::default();
        let mut request = Request {
            job,
            index,
            full,
            unmeasured: None,
            tries_nodes: false,
            mirrors: MirrorRules::new(cell, wanted, index),
            has_choice: true,
            knows_peers: false,
            spec,
            search,
            data_loss,
            scope,
            obstacles,
        };
        let located = |id| table.row_of(id).zip(cell.view.nodes.get(&id));

        request.limit_scope(now, table);
        request.has_choice = request.scope.is_none();
        if let Some(row) = failed_on {
            request.scope.get_or_insert_with(|| RowSet::all(table)).remove(table.place(row));
        }
        if let Some(scope) = &request.scope {
            request.search.only(table).clone_from(scope);
        }
        if !wanted.may_start_on(index, |_| None) {
            let outside = |row: usize| !wanted.may_start_on(index, |label| table.rows[row].label(label));
            request.exclude(table, RowSet::matching(table, outside), Infeasible::OtherStage);
        }
        for row in volumes::renaming_nodes(cell, wanted, index).into_iter().filter_map(|id| table.row_of(id))
        {
            request.exclude(table, RowSet::of(table, [row]), Infeasible::RenamingVolumes);
        }
        request.exclude_other_architectures(table, &mut nodes.labels);
        for (row, node) in cell.directory.refusals.get(key).filter_map(located) {
            if let Some(refusal) =
                node.refusal(key, wanted.version(index), wanted.restart_at(index), cell.view.now_ms)
            {
                request.exclude(table, RowSet::of(table, [row]), Infeasible::Refused(refusal.reason.clone()));
            }
        }
        request.avoid_failures(now, failed_on, table);
        if job.is_latency_sensitive(index) {
            let slow = cell.directory.slow.iter().filter_map(|id| table.row_of(*id));
            slow.for_each(|row| request.search.avoid(table, row));
        }
        request.exclude_full(now, table);
        Ok(request)
    }

    /// Keeps the task away from the nodes on which its job has failed, unless the failure follows the job.
    fn avoid_failures(&mut self, now: &JobProgress<'_>, failed_on: Option<usize>, table: &Table) {
        let cell = now.cell;
        let key = now.wanted.task(self.index);
        // A copy that leaves for another reason, such as an eviction, must be able to join its siblings.
        let has_crashed = || {
            let copy = cell.newest(now.locations, key);
            copy.and_then(|copy| node_avoidance::failure_of(&copy)).is_some_and(is_crash)
        };
        let common = now.common_failure.get_or_init(|| CommonFailure::find(now));
        let common = common.as_ref().filter(|_| failed_on.is_none() || has_crashed());

        let located = |id| table.row_of(id).zip(cell.view.nodes.get(&id));
        for (row, node) in cell.directory.failures.get(key.uid).filter_map(located) {
            match node_avoidance::current_failure(node, now.wanted) {
                Some(failure) if common.is_some() && is_crash(failure) => {}
                Some(failure) if failed_on.is_some() => {
                    self.exclude(table, RowSet::of(table, [row]), node_avoidance::obstacle(failure));
                }
                Some(_) => self.search.avoid(table, row),
                None => {}
            }
        }

        let Some(common) = common else { return };
        if let Some(from) = failed_on {
            let is_useless = |row: usize| {
                !common.allows_move(key.index, table.rows[from].id, table.rows[row].id)
                    || now.placed.contains(&row)
            };
            self.exclude(table, RowSet::matching(table, is_useless), common.obstacle());
        } else if !common.is_conclusive() {
            // Once every node is avoided, the spread decides between them.
            self.tries_nodes = true;
            let tried = common.failed.union(&common.occupied).filter_map(|id| table.row_of(*id));
            for row in tried.chain(now.placed.iter().copied()) {
                self.search.avoid(table, row);
            }
        }
    }

    /// Restricts the request to a single node if the task belongs to a system job or already has volumes.
    fn limit_scope(&mut self, now: &JobProgress<'_>, table: &Table) {
        if let Some(id) = now.wanted.node_of(self.index) {
            self.scope = Some(RowSet::of(table, table.row_of(id)));
            return;
        }
        match volumes::affinity(now.cell, now.wanted, self.index) {
            Affinity::Anywhere => {}
            Affinity::StartEmpty(remark) => self.data_loss = Some(remark),
            Affinity::Node(id, obstacle) => {
                self.scope = Some(RowSet::of(table, table.row_of(id)));
                self.obstacles.push(obstacle);
            }
            Affinity::Wait(obstacle) => {
                self.scope = Some(RowSet::of(table, None));
                self.obstacles.push(obstacle);
            }
        }
    }

    /// Keeps a job whose memory use is unknown from filling nodes with tasks that may turn out to be huge.
    pub(super) fn limit_unmeasured(&mut self, now: &JobProgress<'_>, table: &Table) {
        let is_measured = now.wanted.record.measured.is_some_and(|measured| measured.recommended.is_measured);
        let is_small = self.job.count as usize <= MAX_UNMEASURED_TASKS;
        if is_measured || is_small || !now.cell.view.ramps_up || self.spec.sizing.automatic.memory.is_none() {
            return;
        }
        self.unmeasured = Some(BTreeMap::new());
        let is_automatic =
            |index: u32| now.wanted.template(index).is_some_and(|task| task.automatic.memory.is_some());
        let present = now.locations.iter().filter(|((index, ..), is_live)| **is_live && is_automatic(*index));
        for row in present.filter_map(|((.., id), _)| table.row_of(*id)).chain(now.placed.iter().copied()) {
            self.count_unmeasured(row, table);
        }
    }

    fn count_unmeasured(&mut self, row: usize, table: &Table) {
        let Some(tasks) = self.unmeasured.as_mut().map(|rows| rows.entry(row).or_default()) else { return };
        *tasks += 1;
        if *tasks == MAX_UNMEASURED_TASKS {
            self.exclude(table, RowSet::of(table, [row]), Infeasible::Unmeasured);
        }
    }

    fn exclude_other_architectures(&mut self, table: &Table, labels: &mut Labels) {
        let domains = labels.domains(table, ARCH);
        for (domain, value) in (0..).zip(&domains.values) {
            if let Some(architecture) = self.spec.pinned().lacks(value.as_deref()) {
                let rows = RowSet::matching(table, |row| domains.of[row] == domain);
                self.exclude(table, rows, Infeasible::NoVariant(architecture));
            }
        }
    }

    fn exclude_full(&mut self, now: &JobProgress<'_>, table: &Table) {
        self.full.clear();
        for (label, most) in &self.job.max_per {
            let full = now.occupancy.full(table, label, *most, self.index);
            let only = self.search.only(table);
            *only = std::mem::take(only).and(|block| !full.0[block]);
            self.full.push(full);
        }
    }

    pub(super) fn exclude(&mut self, table: &Table, rows: RowSet, reason: Infeasible) {
        let only = self.search.only(table);
        let rows = rows.and(|block| only.0[block]);
        *only = std::mem::take(only).and(|block| !rows.0[block]);
        self.obstacles.extend(table.obstacle(reason, &rows));
    }

    /// Makes the task prefer nodes without its peers, including those that this plan has placed.
    fn avoid_peers(&mut self, now: &JobProgress<'_>, nodes: &Nodes) {
        for peer in now.cell.intent.peers(now.wanted) {
            let present = now.cell.directory.locations(&peer.key).iter().filter(|(_, is_live)| **is_live);
            let present = present.filter_map(|((.., id), _)| nodes.table.row_of(*id));
            let placed = nodes.placed_in_stacks.get(&peer.uid()).into_iter().flatten().copied();
            present.chain(placed).take(MAX_PEER_TASKS).for_each(|row| self.search.add_peer(row));
        }
    }

    /// The best place for one task. Sharing a GPU is worse than a free one, but better than a preemption.
    pub(super) fn best(&mut self, now: &mut JobProgress<'a>, nodes: &mut Nodes) -> Option<Place> {
        let unshared = self.best_unshared(now, nodes);
        if unshared.as_ref().is_some_and(|place| place.victims.is_empty()) {
            return unshared;
        }
        for row in nodes.table.rows_with_pool(self.search.demand()) {
            if self.mirror_obstacle(&nodes.table, row).is_none()
                && let Some(place) = self.on_row(row, None, nodes)
            {
                return Some(place);
            }
        }
        unshared
    }

    fn best_unshared(&mut self, now: &mut JobProgress<'a>, nodes: &mut Nodes) -> Option<Place> {
        now.spread.take_if(|(job, _)| job.spread != self.job.spread);
        // This check is cheaper than computing the spread of a large job.
        if now.spread.is_none() && !nodes.may_have_place(&mut self.search) {
            return None;
        }
        if self.has_choice && !self.knows_peers {
            self.knows_peers = true;
            self.avoid_peers(now, nodes);
        }
        let (_, spread) = now.spread.get_or_insert_with(|| {
            let present = now.locations.iter().filter(|(_, is_live)| **is_live);
            let rows: Vec<usize> = present.filter_map(|((.., id), _)| nodes.table.row_of(*id)).collect();
            (self.job, nodes.spread(self.job, rows.iter().chain(&now.placed).copied()))
        });
        loop {
            let place = nodes.best(&mut self.search, spread)?;
            if let Some(reason) = self.mirror_obstacle(&nodes.table, place.row) {
                self.exclude(&nodes.table, RowSet::of(&nodes.table, [place.row]), reason);
                continue;
            }
            if now.cell.intent.freeze.is_some() && !place.victims.is_empty() {
                self.obstacles.push(Obstacle::everywhere(Infeasible::Frozen(FrozenStep::Preemption)));
                return None;
            }
            // A job must not preempt its own older copies, which may have a lower priority. Only its update
            // may stop them.
            if place.victims.iter().all(|victim| victim.key.uid != now.wanted.uid()) {
                let cell = now.cell;
                let own = now.wanted.uid();
                let read_budget = |job| disruption::budget_left(cell, job);
                let other = nodes.place_within_budgets(&place, &mut self.search, spread, read_budget);
                // Preempting one task of a gang would stop all the others too.
                let is_spared = |job| job == own || disruption::is_gang(cell, job);
                let other =
                    other.filter(|other| !other.victims.iter().any(|victim| is_spared(victim.key.uid)));
                let other = other.filter(|other| self.mirror_obstacle(&nodes.table, other.row).is_none());
                return Some(other.unwrap_or(place));
            }
            self.search.only(&nodes.table).remove(nodes.table.place(place.row));
        }
    }

    /// Few rows are affected by mirrors, so only the row that a search has found is checked.
    fn mirror_obstacle(&self, table: &Table, row: usize) -> Option<Infeasible> {
        let demand = self.search.demand();
        let to_task = || self.mirrors.obstacle_to_task(table, row, demand).filter(|_| self.has_choice);
        self.mirrors.obstacle_to_image(table, row, demand).or_else(to_task)
    }

    /// Returns a place on this row if the task is allowed and fits there. The node must be available or, if
    /// `but` is set, unavailable for exactly that reason.
    pub(super) fn on_row(&mut self, row: usize, but: Option<Infeasible>, nodes: &mut Nodes) -> Option<Place> {
        let demand = self.search.demand();
        let fits = nodes.table.rows[row].unavailable[demand.side] == but
            && nodes.table.shortage(row, demand).is_none()
            && self.mirrors.obstacle_to_image(&nodes.table, row, demand).is_none();
        (fits && nodes.allows(&mut self.search, row)).then(|| Place { row, victims: Vec::new() })
    }

    /// Reserves the place for the rest of this plan.
    pub(super) fn take(&mut self, place: &Place, now: &mut JobProgress<'_>, nodes: &mut Nodes) {
        nodes.charge_victims(place);
        nodes.table.claim(place.row, &place.victims);
        nodes.table.allocate(place.row, self.search.demand());
        self.mirrors.take(&mut nodes.table, place.row);
        now.placed.push(place.row);
        if self.job.task.container.stack.is_some() {
            nodes.placed_in_stacks.entry(now.wanted.uid()).or_default().push(place.row);
        }
        if self.tries_nodes {
            self.search.avoid(&nodes.table, place.row);
        }
        self.count_unmeasured(place.row, &nodes.table);
        self.occupy(place.row, now, &nodes.table);
        if let Some((_, spread)) = &mut now.spread {
            spread.add(place.row, 1);
        }
    }

    /// Counts the current index on this row for `max_per`, and moves on to the next index.
    pub(super) fn occupy(&mut self, row: usize, now: &mut JobProgress<'_>, table: &Table) {
        now.occupancy.add(self.index, row);
        self.index += 1;
        self.exclude_full(now, table);
    }

    /// Returns the reasons why no place was found.
    pub(super) fn into_obstacles(mut self, nodes: &mut Nodes) -> Arc<Vec<Obstacle>> {
        for ((label, most), rows) in self.job.max_per.iter().zip(self.full) {
            let rows = rows.and(|block| self.scope.as_ref().map_or(u64::MAX, |scope| scope.0[block]));
            let reason = Infeasible::MaxPer { label: label.clone(), most: *most };
            self.obstacles.extend(nodes.table.obstacle(reason, &rows));
        }
        if self.scope.is_none() && self.obstacles.is_empty() {
            return nodes.obstacles(&mut self.search);
        }
        let scope = self.scope.unwrap_or_else(|| RowSet::all(&nodes.table));
        let mut all = nodes.obstacles_on(&mut self.search, &scope);
        self.obstacles.into_iter().for_each(|obstacle| all.merge(obstacle));
        let mut all = all.into_list();
        // Summaries show only the first obstacle, and the place of the data does not explain the wait.
        if all.iter().any(|it| matches!(it.reason, Infeasible::Volume { .. })) {
            all.sort_by_key(|it| {
                !matches!(it.reason, Infeasible::NoRoomForDiskImage { .. } | Infeasible::CannotMirror(_))
            });
        }
        Arc::new(all)
    }
}
