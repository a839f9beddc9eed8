//! The request for a place: a search, narrowed by what is known of one index. That is its volumes, the nodes that refused it, and the
//! stage of its update.

use alloc::{string::String, sync::Arc, vec::Vec};

use super::{node_avoidance, settle::JobProgress, volumes};
use crate::{
    image::ARCH,
    job::Job,
    obstacle::{FrozenStep, Infeasible, Obstacle},
    search::{Nodes, Place, Search},
    table::{Labels, RowSet, Table},
    task::TaskSpec,
    volume_affinity::Affinity,
};

/// For one index, and all that are alike (`missing::add`).
pub(super) struct Request<'a> {
    job: &'a Job,
    /// The index that gets the next place.
    index: u32,
    /// For each entry of `max_per`: the rows on which it is reached.
    full: Vec<RowSet>,
    pub(super) spec: Arc<TaskSpec>,
    pub(super) search: Search,
    /// A remark for the owner if the task starts without its data.
    pub(super) data_loss: Option<String>,
    /// The nodes of which obstacles speak. None: all.
    scope: Option<RowSet>,
    /// What its class does not know.
    obstacles: Vec<Obstacle>,
}

impl<'a> Request<'a> {
    /// `failed_on`: the row of a copy that fails there. Then neither that node is used, nor one where a task of the job has failed.
    ///
    /// # Errors
    /// The index has no specification.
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
        let spec = Arc::new(wanted.spec(index).map_err(unusable)?);
        let job = wanted.job_of(index).map_err(|why| unusable(why.clone()))?;
        let key = wanted.task(index);
        let task = job.template(index);
        let search = nodes.search(job, task, spec.pinned());
        let (full, data_loss, scope, obstacles) = Default::default();
        let mut request = Request { job, index, full, spec, search, data_loss, scope, obstacles };
        let located = |id| table.row_of(id).zip(cell.view.nodes.get(&id));

        request.limit_scope(now, table);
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
        for (row, node) in cell.directory.failures.get(key.uid).filter_map(located) {
            match node_avoidance::current_failure(node, wanted) {
                Some(failure) if failed_on.is_some() => {
                    request.exclude(table, RowSet::of(table, [row]), node_avoidance::obstacle(failure));
                }
                Some(_) => request.search.avoid(table, row),
                None => {}
            }
        }
        if job.is_latency_sensitive(index) {
            let slow = cell.directory.slow.iter().filter_map(|id| table.row_of(*id));
            slow.for_each(|row| request.search.avoid(table, row));
        }
        request.exclude_full(now, table);
        Ok(request)
    }

    /// A task of a system job has one node, and so has a task whose volumes exist.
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
            *only = core::mem::take(only).and(|block| !full.0[block]);
            self.full.push(full);
        }
    }

    fn exclude(&mut self, table: &Table, rows: RowSet, reason: Infeasible) {
        let only = self.search.only(table);
        let rows = rows.and(|block| only.0[block]);
        *only = core::mem::take(only).and(|block| !rows.0[block]);
        self.obstacles.extend(table.obstacle(reason, &rows));
    }

    /// The best place for one task.
    pub(super) fn best(&mut self, now: &mut JobProgress<'a>, nodes: &mut Nodes) -> Option<Place> {
        now.spread.take_if(|(job, _)| job.spread != self.job.spread);
        // Counting the tasks of a large job costs more than this.
        if now.spread.is_none() && !nodes.may_have_place(&mut self.search) {
            return None;
        }
        let (_, spread) = now.spread.get_or_insert_with(|| {
            let present = now.locations.iter().filter(|(_, is_live)| **is_live);
            let rows: Vec<usize> = present.filter_map(|((.., id), _)| nodes.table.row_of(*id)).collect();
            (self.job, nodes.spread(self.job, rows.iter().chain(&now.placed).copied()))
        });
        loop {
            let place = nodes.best(&mut self.search, spread)?;
            if now.cell.intent.freeze.is_some() && !place.victims.is_empty() {
                self.obstacles.push(Obstacle::everywhere(Infeasible::Frozen(FrozenStep::Preemption)));
                return None;
            }
            // Its older copies may still have a lower priority. They end only by the rules of its update.
            if place.victims.iter().all(|victim| victim.key.uid != now.wanted.uid()) {
                return Some(place);
            }
            self.search.only(&nodes.table).remove(nodes.table.place(place.row));
        }
    }

    /// This row, if the task may run and fits there, and the node is available or is not for this very reason.
    pub(super) fn on_row(&mut self, row: usize, but: Option<Infeasible>, nodes: &mut Nodes) -> Option<Place> {
        let demand = self.search.demand();
        let fits = nodes.table.rows[row].unavailable[demand.side] == but
            && nodes.table.shortage(row, demand).is_none();
        (fits && nodes.allows(&mut self.search, row)).then(|| Place { row, victims: Vec::new() })
    }

    /// Takes the place for the rest of this plan.
    pub(super) fn take(&mut self, place: &Place, now: &mut JobProgress<'_>, nodes: &mut Nodes) {
        nodes.table.claim(place.row, &place.victims);
        nodes.table.allocate(place.row, self.search.demand());
        now.placed.push(place.row);
        now.occupancy.add(self.index, place.row);
        self.index += 1;
        self.exclude_full(now, &nodes.table);
        if let Some((_, spread)) = &mut now.spread {
            spread.add(place.row, 1);
        }
    }

    /// Why there is no place.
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
        Arc::new(all.into_list())
    }
}
