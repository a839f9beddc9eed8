//! `audit.redb` holds this node's audit entries and its copies of other nodes' entries. Each node's entries
//! form an append-only sequence, so a single number, the position, says how much of it is stored here.

use std::{cmp::Reverse, ops::Bound, path::Path};

use api::observe::audit::{AuditEntry, AuditFilter, MAX_ENTRIES};
use host::{clock::rfc3339, private_files};
use model::ids::NodeId;
use redb::{Database, Error, ReadableDatabase, ReadableTable, TableDefinition};
use wire::observe::audit::Positions;

use super::RETENTION_MINUTES;

/// Maps a node and a `seq` to the value of `AGE` when the entry was stored, and the entry's JSON.
const ENTRIES: TableDefinition<(u64, u64), (u64, &[u8])> = TableDefinition::new("entries");
/// Maps each node to its last `seq`. The position outlives deleted entries, so they are not replicated here
/// again.
const POSITIONS: TableDefinition<u64, u64> = TableDefinition::new("positions");
/// The number of minutes that the agent has seen pass. Expiry does not use the wall clock, because that may
/// jump.
const AGE: TableDefinition<(), u64> = TableDefinition::new("age");
const CACHE_BYTES: usize = 256 << 10;

pub(super) struct AuditFile(Database);

/// The keys of a node's entries after a position.
fn keys(node: NodeId, after: &Positions) -> impl redb::KeyRange<(u64, u64)> + use<> {
    (Bound::Excluded((node.0, after.get(&node).copied().unwrap_or(0))), Bound::Included((node.0, u64::MAX)))
}

fn parse(json: &[u8]) -> Result<AuditEntry, Error> {
    serde_json::from_slice(json).map_err(|error| Error::Io(error.into()))
}

/// Truncates `entries` to the newest `limit`, sorted oldest first. Among duplicates, the one with the highest
/// count is kept.
pub fn newest(entries: &mut Vec<AuditEntry>, limit: u32) {
    entries.sort_by_key(|entry| (entry.node_id, entry.id, Reverse(entry.count)));
    entries.dedup_by_key(|entry| (entry.node_id, entry.id));
    entries.sort_by(|a, b| a.time.cmp(&b.time));
    entries.drain(..entries.len().saturating_sub(limit.min(MAX_ENTRIES) as usize));
}

impl AuditFile {
    pub(super) fn open(path: &Path) -> Result<AuditFile, Error> {
        let file =
            AuditFile(private_files::open_database(Database::builder().set_cache_size(CACHE_BYTES), path)?);
        if file.positions().is_err() {
            // Creates the tables.
            file.age(0)?;
        }
        Ok(file)
    }

    pub(super) fn positions(&self) -> Result<Positions, Error> {
        let table = self.0.begin_read()?.open_table(POSITIONS)?;
        let rows = table.iter()?.map(|row| row.map(|(node, seq)| (NodeId(node.value()), seq.value())));
        Ok(rows.collect::<Result<_, _>>()?)
    }

    /// Gives new entries their `seq`, and stores them.
    pub(super) fn append(&self, entries: &mut [AuditEntry]) -> Result<(), Error> {
        let mut positions = self.positions()?;
        for entry in entries.iter_mut() {
            let last = positions.entry(entry.node_id).or_default();
            *last = last.saturating_add(1).max(entry.id);
            entry.seq = *last;
        }
        self.insert(entries)
    }

    /// Stores the entries that extend their node's sequence. Existing entries are never replaced.
    pub(super) fn insert(&self, entries: &[AuditEntry]) -> Result<(), Error> {
        if entries.is_empty() {
            return Ok(());
        }
        let write = self.0.begin_write()?;
        {
            let age = write.open_table(AGE)?.get(())?.map_or(0, |age| age.value());
            let mut table = write.open_table(ENTRIES)?;
            let mut positions = write.open_table(POSITIONS)?;
            for entry in entries {
                if positions.get(entry.node_id.0)?.is_none_or(|last| last.value() < entry.seq) {
                    let json = serde_json::to_vec(entry).map_err(|error| Error::Io(error.into()))?;
                    table.insert((entry.node_id.0, entry.seq), (age, json.as_slice()))?;
                    positions.insert(entry.node_id.0, entry.seq)?;
                }
            }
        }
        Ok(write.commit()?)
    }

    /// Returns up to `most` entries that a node with the positions `after` lacks, skipping those older than
    /// `since_ms`.
    pub(super) fn following(
        &self,
        after: &Positions,
        since_ms: u64,
        most: usize,
    ) -> Result<Vec<AuditEntry>, Error> {
        let table = self.0.begin_read()?.open_table(ENTRIES)?;
        let since = rfc3339(since_ms);
        let mut found = Vec::new();
        for node in self.positions()?.into_keys() {
            for row in table.range(keys(node, after))? {
                found.extend(Some(parse(row?.1.value().1)?).filter(|entry| entry.time >= since));
                if found.len() >= most {
                    return Ok(found);
                }
            }
        }
        Ok(found)
    }

    /// The newest entries after these positions that pass the filter.
    pub(super) fn search(&self, filter: &AuditFilter, after: &Positions) -> Result<Vec<AuditEntry>, Error> {
        let table = self.0.begin_read()?.open_table(ENTRIES)?;
        let times = rfc3339(filter.since_ms.unwrap_or(0))..=rfc3339(filter.until_ms.unwrap_or(u64::MAX));
        let mut found = Vec::new();
        for node in self.positions()?.into_keys() {
            // Count updates for earlier entries are written out of order, so they do not count towards the
            // limit.
            let mut left = filter.limit.min(MAX_ENTRIES);
            for row in table.range(keys(node, after))?.rev() {
                let entry = parse(row?.1.value().1)?;
                if left == 0 {
                    break;
                }
                // A user's entries include those of their tasks.
                let is_of = |user: &String| {
                    entry.user.strip_prefix(user).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
                };
                if times.contains(&entry.time) && filter.user.as_ref().is_none_or(is_of) {
                    left -= u32::from(entry.count == 1);
                    found.push(entry);
                }
            }
            newest(&mut found, filter.limit);
        }
        Ok(found)
    }

    /// Advances the log's age by `minutes`, and deletes the expired entries.
    pub(super) fn age(&self, minutes: u64) -> Result<(), Error> {
        let write = self.0.begin_write()?;
        {
            let mut ages = write.open_table(AGE)?;
            let mut table = write.open_table(ENTRIES)?;
            // An entry may have been stored at the end of these minutes, so they count only from the next call.
            let age = ages.get(())?.map_or(0, |age| age.value());
            ages.insert((), age + minutes)?;
            let positions = write.open_table(POSITIONS)?;
            for row in positions.iter()? {
                let mut old = Vec::new();
                for row in table.range(keys(NodeId(row?.0.value()), &Positions::new()))? {
                    let (key, value) = row?;
                    if value.value().0 + RETENTION_MINUTES > age {
                        break;
                    }
                    old.push(key.value());
                }
                old.into_iter().try_for_each(|key| table.remove(key).map(drop))?;
            }
        }
        Ok(write.commit()?)
    }
}
