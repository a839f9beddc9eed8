//! Decides when the limits of a job's earlier versions stop counting against its quota
//! (`JobRecord::earlier_limits`).

use model::{change::Change, ids::TaskKey};

use crate::{intent::DesiredJob, plan::directory::Locations, view::View};

pub(crate) fn has_earlier_limits(wanted: &DesiredJob) -> bool {
    !wanted.record.earlier_limits.is_empty() && !wanted.record.is_ended()
}

/// Whether every copy and offer matches the job's current version.
pub(crate) fn is_replaced(view: &View, wanted: &DesiredJob, locations: &Locations) -> bool {
    locations.keys().filter(|(_, uid, _)| *uid == wanted.uid()).all(|&(index, uid, id)| {
        let (Some(node), key) = (view.nodes.get(&id), TaskKey { uid, index }) else { return true };
        let copy = node.tasks.get(&key).filter(|copy| copy.state.holds_resources());
        let mut versions =
            copy.map(|copy| copy.version).into_iter().chain(node.offers.get(&key).map(|offer| offer.version));
        versions.all(|version| wanted.change(version, index) == Change::None)
    })
}
