//! Compares the versions of a job.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ledger::{JobRecord, VersionRecord};
use model::{
    change::{Change, required_change},
    ids::{JobKey, Version},
    job::{DocumentError, Job},
};

use super::{Changed, Changes};

/// Computes the change that copies of every other version need in order to reach version `to`.
pub(super) fn changes(
    key: &JobKey,
    record: &JobRecord,
    to: Version,
    job: &Result<Arc<Job>, DocumentError>,
    images: &BTreeMap<String, String>,
) -> Changes {
    let Ok(new) = job else { return Changes::new() };
    let changed_since = |before: &VersionRecord| {
        let old = before.job()?;
        let differs = |index: u32| {
            let old = old.task_spec(index, key, &before.images, 0);
            let new = new.task_spec(index, key, images, 0);
            match (old, new) {
                (Ok(old), Ok(new)) => required_change(&old, &new),
                _ => Change::Restart,
            }
        };
        let named: BTreeSet<u32> = new.overrides.keys().chain(old.overrides.keys()).copied().collect();
        // All indexes without an override are equal, so one of them stands for all.
        let plain = (0..=u32::MAX).find(|i| !named.contains(i))?;
        Some(Changed {
            default: differs(plain),
            indexes: named.into_iter().map(|i| (i, differs(i))).collect(),
        })
    };
    let others = record.versions.iter().filter(|known| known.version != to);
    others.filter_map(|before| Some((before.version, changed_since(before)?))).collect()
}
