//! The automatic request with which a task is placed.

use model::{resources::Resources, task::TaskSpec};

use super::DesiredJob;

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
