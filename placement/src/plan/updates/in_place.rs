//! Updates copies in place if they need no restart. All are updated at once, because this interrupts nothing.
//! If a node lacks the capacity for the update, its copy is replaced like any other outdated one.

use std::cmp::Reverse;

use model::obstacle::{Infeasible, Obstacle};

use crate::{
    plan::{Plan, PlannedUpdate, allocs, settle::JobProgress},
    table::Table,
    view::Predecessor,
};

pub(crate) fn update_in_place(jobs: &mut [JobProgress<'_>], table: &mut Table, plan: &mut Plan) {
    // A node's remaining capacity is handed out by priority, then by job and index.
    let mut queue = Vec::new();
    for (at, now) in jobs.iter_mut().enumerate() {
        // PROTOCOL wait-for-reports: the reported copy may have been replaced by one on a node that has not
        // reported yet.
        let may = now.cell.knows_copies(now.wanted);
        let priority = now.wanted.job.as_ref().map_or(0, |job| job.priority);
        let copies = std::mem::take(&mut now.update).into_iter().filter(|copy| may && copy.is_connected());
        queue.extend(copies.map(|copy| (Reverse(priority), at, copy.report.key.index, copy)));
    }
    queue.sort_unstable_by_key(|(priority, at, index, _)| (*priority, *at, *index));

    for (_, at, index, copy) in queue {
        let wanted = jobs[at].wanted;
        let view = jobs[at].cell.view;
        let Some(row) = table.row_of(copy.id) else { continue };
        let key = copy.report.key;
        let version = wanted.version(index);
        let mut spec = match wanted.spec(index) {
            Ok(spec) => spec,
            Err(why) => {
                plan.block(key, Obstacle::everywhere(Infeasible::Job(why.message)));
                continue;
            }
        };
        Predecessor::staying(copy.report).pass_on(&mut spec);
        let more = match allocs::growth_on_node(&copy, &spec.request) {
            Ok(more) => more,
            Err(obstacle) => {
                plan.block(key, obstacle);
                continue;
            }
        };
        let demand = table.demand(copy.report.band, &more);
        // A worker must not get the files of a version that is not for workers.
        let is_barred = copy.node.is_worker() && wanted.job_of(index).is_ok_and(|job| !job.allows_workers());
        if is_barred || table.shortage(row, &demand).is_some() {
            jobs[at].outdated.push(copy);
            continue;
        }
        if let Some(refusal) = copy.node.refusal(key, version, copy.report.restart_at, view.now_ms) {
            let obstacle = Obstacle::on(Infeasible::Refused(refusal.reason.clone()), &copy.node.name);
            plan.block(key, obstacle);
            continue;
        }
        table.allocate(row, &demand);
        let generation = copy.report.generation;
        plan.updates.push(PlannedUpdate { node: copy.id, key, generation, version, spec, added: more });
    }
}
