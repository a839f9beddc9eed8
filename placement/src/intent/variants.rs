//! The architectures on which the tasks of a job can run.

use std::collections::BTreeMap;

use model::{
    image::{ARCH, Pinned},
    job::{Job, Template},
    obstacle::Infeasible,
};

use super::DesiredJob;
use crate::view::NodeView;

/// The images of a version, by name.
pub(crate) type Images = BTreeMap<String, String>;

/// Returns an obstacle if the task's image has no variant for the node's architecture
/// (PROTOCOL image-variants).
pub(crate) fn missing_variant(task: &Template, images: &Images, node: &NodeView) -> Option<Infeasible> {
    Pinned(images.get(&task.image)?).lacks(node.label(ARCH)).map(Infeasible::NoVariant)
}

impl DesiredJob {
    /// The images of the version that an index has.
    pub(super) fn images_of(&self, index: u32) -> &Images {
        self.settled(index).map_or(&self.record.images, |settled| &settled.images)
    }

    /// Returns an obstacle if the index cannot run on the node's architecture.
    pub(crate) fn unsupported_on(&self, index: u32, node: &NodeView) -> Option<Infeasible> {
        missing_variant(self.template(index)?, self.images_of(index), node)
    }

    /// Returns the version that the update in progress can roll back to.
    pub(crate) fn settled_version(&self) -> Option<(&Job, &Images)> {
        let settled = self.settled.as_ref()?;
        Some((settled.job.as_deref().ok()?, &settled.images))
    }
}
