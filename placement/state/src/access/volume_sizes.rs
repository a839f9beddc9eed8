//! The `size` of named volumes counts against the quota of `disk`, and can only grow.

use alloc::{collections::BTreeMap, string::String};

use model::{
    ids::JobKey,
    job::{Template, container::Source},
};
use serde_json::Value;

use super::bounds::BoundsReason;
use crate::{JobRecord, Ledger, Rejection};

/// Returns the size of each named volume that has one. A task may mount a volume more than once.
pub(super) fn volume_sizes(task: &Template) -> BTreeMap<&String, u64> {
    let sized = task.container.volumes.iter().filter_map(|volume| match &volume.source {
        Source::Name(name) => Some((name, volume.size?)),
        _ => None,
    });
    sized.collect()
}

impl Ledger {
    /// Rejects a submission that lowers the size of a volume, because its data might no longer fit.
    pub(crate) fn check_volume_sizes(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Rejection> {
        for &(job, document) in jobs {
            let Some(Ok(old)) = self.jobs.get(job).map(|record| record.job()) else { continue };
            if old.templates().all(|task| volume_sizes(task).is_empty()) {
                continue;
            }
            let submitted = JobRecord { document: document.clone().into(), ..JobRecord::default() };
            // The submission itself rejects an invalid document.
            let Ok(new) = submitted.job() else { continue };
            let special = old.overrides.keys().chain(new.overrides.keys());
            let special = special.filter(|index| **index < old.count.min(new.count));
            let special = special.map(|index| (old.template(*index), new.template(*index)));
            for (before, after) in special.chain([(&old.task, &new.task)]) {
                let sizes = volume_sizes(after);
                for (name, was) in volume_sizes(before) {
                    if sizes.get(&name).is_some_and(|size| *size < was) {
                        return Err(BoundsReason::SmallerVolume {
                            job: job.clone(),
                            name: name.clone(),
                            was,
                        }
                        .into());
                    }
                }
            }
        }
        Ok(())
    }
}
