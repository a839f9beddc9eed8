//! Compaction of large databases. A redb file keeps its size after most of its content was deleted, so this returns the unused
//! space to the file system.

use std::{fs, path::Path};

use redb::{CompactionMode, Database};

/// Only larger files are checked. Normal ones are much smaller.
const MIN_COMPACT_BYTES: u64 = 64 << 20;

/// Whether the file is large enough for a check.
fn is_large(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.len() > MIN_COMPACT_BYTES)
}

/// Compacts a large file if less than half of it is in use. Nothing else may use it at the same time. Blocks on
/// the disk.
pub fn compact(path: &Path, db: &mut Database) -> Result<(), redb::Error> {
    if !is_large(path) {
        return Ok(());
    }
    let write = db.begin_write()?;
    let stats = write.stats()?;
    write.abort()?;
    let used = stats.stored_bytes() + stats.metadata_bytes();
    let all = fs::metadata(path)?.len();
    if used < all / 2 {
        db.compact(CompactionMode::Balanced)?;
        tracing::info!("compacted {}: {} of {} MiB were in use", path.display(), used >> 20, all >> 20);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use redb::TableDefinition;

    use super::*;

    #[test]
    fn a_large_file_shrinks_after_its_content_was_deleted() {
        const ROWS: TableDefinition<u64, &[u8]> = TableDefinition::new("rows");
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path().join("large.redb");
        let mut db = Database::create(&path).unwrap();
        let value = vec![1; 4_000_000];
        for row in 0..20 {
            let write = db.begin_write().unwrap();
            write.open_table(ROWS).unwrap().insert(row, value.as_slice()).unwrap();
            write.commit().unwrap();
        }
        let write = db.begin_write().unwrap();
        write.delete_table(ROWS).unwrap();
        write.commit().unwrap();
        assert!(is_large(&path));
        compact(&path, &mut db).unwrap();
        assert!(fs::metadata(&path).unwrap().len() < 8_000_000);
    }
}
