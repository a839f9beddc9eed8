//! Each owner has a range of user ids on this node. Files on disk do not depend on it, since they are mounted with an ID map.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use host::sync::locked;
use redb::{ReadableTable, ReadableTableMetadata, WriteTransaction};
use serde_json::Value;

use super::{OWNERS, TASKS};

/// The number of ranges.
pub const MAX_OWNERS: u32 = 0x0fff;

/// A cache of the ranges that are stored on disk, so that most task starts need not wait for the disk.
#[derive(Debug, Clone, Default)]
pub(super) struct KnownOwners(Arc<Mutex<BTreeMap<String, u32>>>);

impl KnownOwners {
    pub(super) fn get(&self, owner: &str) -> Option<u32> {
        locked(&self.0).get(owner).copied()
    }

    /// Assigns `number` to `owner`, replacing its previous holder.
    pub(super) fn set(&self, owner: &str, number: u32) {
        let mut known = locked(&self.0);
        known.retain(|_, other| *other != number);
        known.insert(owner.to_owned(), number);
    }
}

/// Returns the number of the owner's range, which is less than `ranges`.
///
/// A new owner gets the next unused range. Once all are allocated, the range of an owner without tasks on
/// this node is reused. Returns `None` if every range is in use.
pub(super) fn assign(write: &WriteTransaction, owner: &str, ranges: u32) -> Result<Option<u32>, redb::Error> {
    let mut owners = write.open_table(OWNERS)?;
    if let Some(number) = owners.get(owner)?.map(|number| number.value()).filter(|number| *number < ranges) {
        return Ok(Some(number));
    }
    let mut free = u32::try_from(owners.len()?).ok().filter(|next| *next < ranges);
    if free.is_none() {
        let mut busy = BTreeSet::new();
        for task in write.open_table(TASKS)?.iter()? {
            let record: Value = serde_json::from_slice(task?.1.value()).unwrap_or_default();
            let Some(owner) = record["spec"]["job"]["owner"].as_str() else { continue };
            busy.insert(owner.to_string());
            // A stack needs a number for the address of its DNS server.
            busy.extend(
                record["spec"]["container"]["stack"].as_str().map(|stack| format!("{owner}/{stack}")),
            );
        }
        let mut idle = owners.extract_if(.., |other, number| number < ranges && !busy.contains(other))?;
        free = idle.next().transpose()?.map(|(_, number)| number.value());
    }
    if let Some(number) = free {
        owners.insert(owner, number)?;
    }
    Ok(free)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_range_of_an_owner_without_tasks_is_used_again() {
        let db =
            redb::Database::builder().create_with_backend(redb::backends::InMemoryBackend::new()).unwrap();
        let write = db.begin_write().unwrap();
        let runs = |owner: &str| {
            let mut record: agent_core::record::TaskRecord =
                serde_json::from_str(include_str!("../../../../core/tests/node/record.json")).unwrap();
            record.spec.job.owner = owner.into();
            write
                .open_table(TASKS)
                .unwrap()
                .insert(owner, serde_json::to_vec(&record).unwrap().as_slice())
                .unwrap();
            assign(&write, owner, 3).unwrap()
        };
        assert_eq!(["ann", "bob", "cy", "dee"].map(runs), [Some(0), Some(1), Some(2), None]);
        ["bob", "cy"].iter().for_each(|owner| _ = write.open_table(TASKS).unwrap().remove(owner));
        assert_eq!(["dee", "ann", "cy", "bob"].map(runs), [Some(1), Some(0), Some(2), None]);
    }
}
