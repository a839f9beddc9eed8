//! The form in which rows travel. Each value is a *cell* of 64 bits: an integer, the bits of a real, or the number of a text in
//! the page's list. A page has the difference of each cell from the one above it, which mostly takes one byte.

use std::collections::HashMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use rusqlite::types::ValueRef;
use wire::sql::Page;

use crate::tables::Kind;

/// The cell of a null. It is the lowest, as in SQL's order.
pub(crate) const NULL: i64 = i64::MIN;

/// Makes a page of values.
pub struct PageWriter {
    /// For each column, with its last cell.
    columns: Vec<(Kind, i64)>,
    cells: Vec<u8>,
    texts: HashMap<Vec<u8>, i64>,
    text_bytes: usize,
}

impl PageWriter {
    /// `kinds`: those of `Table::kinds`.
    pub fn new(kinds: &[Kind]) -> PageWriter {
        let columns = kinds.iter().map(|kind| (*kind, 0)).collect();
        PageWriter { columns, cells: Vec::new(), texts: HashMap::new(), text_bytes: 0 }
    }

    /// The cell of a value in the column at a place. It is valid for this page. A value of the wrong type counts as null.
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
            // The sign goes to the lowest bit, so that small differences have few bits.
            let mut rest = ((difference << 1) ^ (difference >> 63)).cast_unsigned();
            while rest >= 0x80 {
                self.cells.push(rest as u8 | 0x80);
                rest >>= 7;
            }
            self.cells.push(rest as u8);
        }
    }

    /// The size so far.
    pub fn bytes(&self) -> usize {
        self.cells.len() + self.text_bytes
    }

    /// `next`: where the next page begins.
    pub fn finish(self, next: Option<i64>) -> Page {
        let mut texts: Vec<_> = self.texts.into_iter().collect();
        texts.sort_by_key(|(_, number)| *number);
        let texts = texts.iter().map(|(text, _)| String::from_utf8_lossy(text).into_owned()).collect();
        Page { texts, cells: BASE64_STANDARD.encode(self.cells), next }
    }
}

/// The cells of a page, row by row. None: it is not valid.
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
