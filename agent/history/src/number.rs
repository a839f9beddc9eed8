//! Converts between `u64` and SQLite's integers, which are always signed.

/// Converts a number for storage, capping it to leave room for sums.
pub(crate) fn int(number: u64) -> i64 {
    number.min(1 << 56).cast_signed()
}

/// Reads a column that `int` has written.
pub(crate) fn uint(row: &rusqlite::Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get::<_, i64>(column).map(|number| number.max(0).cast_unsigned())
}
