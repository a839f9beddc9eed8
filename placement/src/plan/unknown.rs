//! The tasks that may be running on nodes that have not reported yet (PROTOCOL wait-for-reports).
//!
//! After a failover, that is nearly every task. They all wait for the same reason, so their jobs need not stay open.
//! Otherwise the plan after each first report would examine the whole cell.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use model::{
    ids::{JobKey, Uid},
    util::shared_map::SharedMap,
};

use super::{Plan, copies::Cell, missing};
use crate::intent::DesiredJob;

/// The missing indexes that wait for nothing but reports.
#[derive(Debug, Clone, Default)]
pub(super) struct UnknownTasks {
    uids: BTreeMap<Arc<JobKey>, Uid>,
    ranges: SharedMap<Uid, Vec<Range<u32>>>,
}

impl UnknownTasks {
    /// Must be called whenever a job's missing indexes were recomputed. Takes them over if they only wait for reports.
    pub(super) fn update(
        &mut self,
        cell: Cell<'_>,
        name: &Arc<JobKey>,
        wanted: Option<&DesiredJob>,
        missing: &mut Vec<Range<u32>>,
    ) {
        if let Some(uid) = self.uids.remove(name) {
            self.ranges.remove(&uid);
        }
        if let Some(wanted) = wanted.filter(|wanted| !missing.is_empty() && only_waits(cell, wanted)) {
            self.uids.insert(name.clone(), wanted.uid());
            self.ranges.insert(wanted.uid(), std::mem::take(missing));
        }
    }

    /// Lists these tasks as pending, in constant time.
    pub(super) fn add_to(&self, plan: &mut Plan, cell: Cell<'_>) {
        if !self.ranges.is_empty() {
            plan.pending.set_unknown(self.ranges.clone(), missing::may_run_elsewhere(cell));
        }
    }
}

/// The other jobs have a more specific reason to wait, or count their missing indexes as down.
fn only_waits(cell: Cell<'_>, wanted: &DesiredJob) -> bool {
    !cell.knows_copies(wanted)
        && !wanted.record.queued
        && wanted.record.open_update().is_none()
        && wanted.versions().all(|job| job.lease_ms.is_none() && !job.gang)
}
