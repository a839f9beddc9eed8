//! The automatic request with which a task is placed.

use model::{
    resources::Resources,
    sizing::{Recommendation, Size},
    task::{Report, TaskSpec},
};

use super::DesiredJob;

/// What a new copy of a task inherits from the copy that it replaces. It keeps that copy's own request, because the
/// largest request of its job might not fit into the room that the copy leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Predecessor {
    request: Size,
    recommended: Option<Recommendation>,
}

impl Predecessor {
    /// For a copy that may be replaced on its own node.
    pub fn staying(copy: &Report) -> Predecessor {
        Predecessor { request: Size::of(&copy.request), recommended: copy.sizing.recommended }
    }

    /// For a copy that looks for another node, which should have room for all that it wants.
    pub fn leaving(copy: &Report) -> Predecessor {
        Predecessor { request: copy.sizing.wanted(&copy.request), recommended: copy.sizing.recommended }
    }

    /// Sets the automatic requests of the new copy.
    pub(crate) fn pass_on(self, spec: &mut TaskSpec) {
        if spec.alloc.is_none() && !spec.sizing.automatic.is_empty() {
            spec.sizing.automatic.resize(&mut spec.request, self.request);
            spec.sizing.recommended = self.recommended.or(spec.sizing.recommended);
        }
    }
}

impl DesiredJob {
    /// Returns what a new task with this index requests. The result is empty if the document cannot be read.
    pub fn request(&self, index: u32) -> Resources {
        let Ok(job) = self.job_of(index) else { return Resources::default() };
        let task = job.template(index);
        let mut request = task.request.clone();
        // The task of a system job has no choice of node, so it starts small and takes the room that it finds.
        if let Some(measured) = self.record.measured.filter(|_| job.alloc.is_none() && !self.is_system()) {
            // Production is promised its request, so it gets no more than its quota. Lower bands are packed by their use.
            let size = if job.band.is_prod() { measured.request } else { measured.recommended.size };
            task.automatic.resize(&mut request, size);
        }
        request
    }

    /// Gives the specification of a new task what is known about its job.
    pub(super) fn size(&self, index: u32, spec: &mut TaskSpec) {
        if spec.alloc.is_none() && !spec.sizing.automatic.is_empty() {
            spec.request = self.request(index);
            spec.sizing.recommended = self.record.measured.map(|measured| measured.recommended);
        }
    }
}
