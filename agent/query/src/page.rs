//! The wire format of rows.
//!
//! Each value is a 64-bit *cell*: an integer, the bits of a real, or an index into the page's string table.
//! Each cell is delta-encoded against the previous row, which usually takes one byte.

use std::collections::HashMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use rusqlite::types::ValueRef;
use serde_json::Value;
use wire::observe::sql::Page;

use crate::tables::Kind;

/// The cell that represents null. It sorts first, as in SQL.
pub(crate) const NULL: i64 = i64::MIN;

/// Encodes rows into a page.
pub struct PageWriter {
    /// The type of each column, and its cell in the previous row.
    columns: Vec<(Kind, i64)>,
    cells: Vec<u8>,
    texts: HashMap<Vec<u8>, i64>,
    text_bytes: usize,
}

impl PageWriter {
    /// Creates a writer for the column types returned by `Table::kinds`.
    pub fn new(kinds: &[Kind]) -> PageWriter {
        let columns = kinds.iter().map(|kind| (*kind, 0)).collect();
        PageWriter { columns, cells: Vec::new(), texts: HashMap::new(), text_bytes: 0 }
    }

    /// Converts a value for the column at `place` into a cell, which is valid only in this page. A value of
    /// the wrong type becomes null.
    #[inline]
    pub fn cell(&mut self, place: usize, value: ValueRef<'_>) -> i64 {
        match (self.columns.get(place), value) {
            (Some((Kind::Integer, _)), ValueRef::Integer(number)) => number,
            (Some((Kind::Real, _)), ValueRef::Real(number)) if number >= 0.0 => {
                number.abs().to_bits().cast_signed()
            }
            (Some((Kind::Text, _)), ValueRef::Text(text)) => {
                self.texts.get(text).copied().unwrap_or_else(|| {
                    let number = self.texts.len() as i64;
                    self.texts.insert(text.to_vec(), number);
                    self.text_bytes += text.len();
                    number
                })
            }
            _ => NULL,
        }
    }

    /// Adds a row, with a cell for each column.
    pub fn push(&mut self, row: &[i64]) {
        for ((_, above), &cell) in self.columns.iter_mut().zip(row) {
            let difference = cell.wrapping_sub(std::mem::replace(above, cell));
            // Zigzag encoding keeps small negative differences short.
            let mut rest = ((difference << 1) ^ (difference >> 63)).cast_unsigned();
            while rest >= 0x80 {
                self.cells.push(rest as u8 | 0x80);
                rest >>= 7;
            }
            self.cells.push(rest as u8);
        }
    }

    /// Adds a row of integers and strings. Any other value becomes null.
    pub fn push_json(&mut self, row: &[Value]) {
        let mut cells = Vec::new();
        for (place, value) in row.iter().enumerate() {
            let value = match value {
                Value::String(text) => ValueRef::Text(text.as_bytes()),
                other => other.as_i64().map_or(ValueRef::Null, ValueRef::Integer),
            };
            cells.push(self.cell(place, value));
        }
        self.push(&cells);
    }

    /// The size so far.
    pub fn bytes(&self) -> usize {
        self.cells.len() + self.text_bytes
    }

    /// Completes the page. `next` is the key at which the following page begins.
    pub fn finish(self, next: Option<i64>) -> Page {
        let mut texts: Vec<_> = self.texts.into_iter().collect();
        texts.sort_by_key(|(_, number)| *number);
        let texts = texts.iter().map(|(text, _)| String::from_utf8_lossy(text).into_owned()).collect();
        Page { texts, cells: BASE64_STANDARD.encode(self.cells), next }
    }
}

/// Decodes the cells of a page, row by row. Returns `None` if the page is malformed.
pub(crate) fn cells(page: &Page, kinds: &[Kind]) -> Option<Vec<i64>> {
    let mut cells: Vec<i64> = Vec::new();
    let mut number = 0u64;
    let mut shift = 0u32;
    let mut place = 0;
    for byte in BASE64_STANDARD.decode(&page.cells).ok()? {
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        shift += 7;
        if byte >= 0x80 {
            continue;
        }
        let above = cells.len().checked_sub(kinds.len()).map_or(0, |above| cells[above]);
        let cell = above.wrapping_add((number >> 1).cast_signed() ^ -(number & 1).cast_signed());
        if *kinds.get(place)? == Kind::Text && cell != NULL && cell.cast_unsigned() >= page.texts.len() as u64
        {
            return None;
        }
        cells.push(cell);
        number = 0;
        shift = 0;
        place = if place + 1 == kinds.len() { 0 } else { place + 1 };
    }
    (shift == 0 && place == 0).then_some(cells)
}
