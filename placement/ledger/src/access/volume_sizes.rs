//! The `size` of named volumes counts against the quota of `disk`, must fit the owner's ceiling, and can only grow.

use std::collections::BTreeMap;

use model::{
    error::Refusal,
    ids::JobKey,
    job::{Job, Template, container::Source, quantity::format_bytes},
};
use serde_json::Value;

use super::bounds::over_bounds;
use crate::Ledger;

/// Returns the size of each named volume that has one, as all mirrored volumes do. A task may mount a volume
/// more than once.
pub(super) fn volume_sizes(task: &Template) -> BTreeMap<&str, u64> {
    let sized = task.container.volumes.iter().filter_map(|volume| match &volume.source {
        Source::Name(name) => Some((name.as_str(), volume.size?)),
        _ => None,
    });
    sized.chain(task.container.mirror_sizes()).collect()
}

impl Ledger {
    /// Rejects a size above the disk ceiling that an admin has set. Only the nodes know the default ceiling.
    /// A size that the job already has is accepted, so that lowering the ceiling does not block updates.
    fn check_disk_ceiling(&self, job: &JobKey, document: &Value) -> Result<(), Refusal> {
        let Some(most) = self.node_ceilings(&job.owner).and_then(|ceilings| ceilings.disk_bytes) else {
            return Ok(());
        };
        // The submission itself rejects an invalid document.
        let Ok(new) = Job::from_document(document) else { return Ok(()) };
        let old = self.jobs.get(job).and_then(|record| record.job().ok());
        for task in new.templates() {
            // A disk image is allocated in full, so its volumes must fit together.
            if let Some(bytes) = task.container.mirror_bytes().filter(|bytes| *bytes > most) {
                let mut before = old.iter().flat_map(|old| old.templates());
                if before.all(|task| task.container.mirror_bytes() < Some(bytes)) {
                    let size = format_bytes(bytes);
                    let most = format_bytes(most);
                    let owner = &job.owner;
                    return Err(Refusal::invalid(format_args!(
                    "the mirrored volumes of {job} need {size}, but `{owner}` may use only {most} on each node"
                ))
                .with_hint("give each named volume a smaller `size`, or ask an admin to raise the limit"));
                }
            }
            for (name, size) in volume_sizes(task).into_iter().filter(|(_, size)| *size > most) {
                let is_unchanged = old.as_ref().is_some_and(|old| {
                    old.templates().any(|before| volume_sizes(before).get(&name) == Some(&size))
                });
                if !is_unchanged {
                    let owner = &job.owner;
                    let size = format_bytes(size);
                    let most = format_bytes(most);
                    let message = format!(
                        "the volume `{name}` of {job} needs {size}, but `{owner}` may use only {most} on each node"
                    );
                    return Err(over_bounds(owner, &message, "choose a smaller `size`", "node-disk=SIZE"));
                }
            }
        }
        Ok(())
    }

    /// Rejects a submission that raises the size of a volume above the owner's ceiling. Also rejects a lower size,
    /// because the volume's data might no longer fit.
    pub(crate) fn check_volume_sizes(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
        for &(job, document) in jobs {
            self.check_disk_ceiling(job, document).map_err(|why| why.of_job(&job.name))?;
            let Some(Ok(old)) = self.jobs.get(job).map(|record| record.job()) else { continue };
            if old.templates().all(|task| volume_sizes(task).is_empty()) {
                continue;
            }
            // The submission itself rejects an invalid document.
            let Ok(new) = Job::from_document(document) else { continue };
            let special = old.overrides.keys().chain(new.overrides.keys());
            let special = special.filter(|index| **index < old.max_count().min(new.max_count()));
            let special = special.map(|index| (old.template(*index), new.template(*index)));
            for (before, after) in special.chain([(&old.task, &new.task)]) {
                // The old size may never have been allocated, so `check_image_sizes` looks at the disk image.
                if before.container.mirror_bytes().is_some() && after.container.mirror_bytes().is_some() {
                    continue;
                }
                let sizes = volume_sizes(after);
                for (name, was) in volume_sizes(before) {
                    if sizes.get(&name).is_some_and(|size| *size < was) {
                        let was = format_bytes(was);
                        return Err(Refusal::invalid(format_args!(
                            "the volume `{name}` of {job} cannot shrink below {was}"
                        ))
                        .with_hint(
                            "keep its `size`, or copy the data into a smaller volume with another name; \
                         if the volume was never created, stop and remove the job, and then submit it again",
                        )
                        .of_job(&job.name));
                    }
                }
            }
        }
        Ok(())
    }
}
