//! Stores and sorts rows in memory. The first cell of each row is its id.

use std::{cmp::Ordering, collections::HashMap, ops::Range};

use rusqlite::types::ValueRef;
use wire::observe::sql::Page;

use crate::{
    page::{self, NULL},
    tables::Kind,
};

/// The number of low bits in a row id that come from the history. The remaining bits hold the file number.
const ID_BITS: u32 = 48;

/// A column's position in the row, and whether it is sorted in descending order.
pub(crate) type SortKey = (usize, bool);

/// A column's position in the row, and its inclusive minimum and maximum.
pub(crate) type Bound = (usize, i64, i64);

#[derive(Default)]
pub(crate) struct Rows {
    kinds: Vec<Kind>,
    cells: Vec<i64>,
    texts: Vec<String>,
}

impl Rows {
    /// Decodes a page. `file` is merged into the row ids to make them unique across nodes. Pass `None` if
    /// they already are.
    pub(crate) fn from_page(page: Page, kinds: &[Kind], file: Option<u16>) -> Option<Rows> {
        let mut cells = page::cells(&page, kinds)?;
        if let Some(file) = file {
            let ids = cells.iter_mut().step_by(kinds.len());
            ids.for_each(|id| *id = (*id & ((1 << ID_BITS) - 1)) | (i64::from(file) << ID_BITS));
        }
        Some(Rows { kinds: kinds.to_vec(), cells, texts: page.texts })
    }

    /// Concatenates pages. The strings are sorted, so that all cells compare in the same order as their
    /// values.
    pub(crate) fn join<E>(
        kinds: &[Kind],
        mut next: impl FnMut() -> Result<Option<Rows>, E>,
    ) -> Result<Rows, E> {
        let mut all = Rows { kinds: kinds.to_vec(), ..Rows::default() };
        let mut numbers = HashMap::<String, i64>::new();
        while let Some(mut page) = next()? {
            let number = |text: String| {
                let new = numbers.len() as i64;
                *numbers.entry(text).or_insert(new)
            };
            let new: Vec<i64> = std::mem::take(&mut page.texts).into_iter().map(number).collect();
            page.renumber(&new);
            // Grow in small steps, because unused capacity counts against the memory limit.
            if all.cells.capacity() - all.cells.len() < page.cells.len() {
                all.cells.reserve_exact(page.cells.len() + all.cells.len() / 8);
            }
            all.cells.extend(page.cells);
        }
        let mut texts: Vec<(String, i64)> = numbers.into_iter().collect();
        texts.sort_unstable();
        let mut ranks = vec![0; texts.len()];
        texts.iter().zip(0..).for_each(|((_, number), rank)| ranks[*number as usize] = rank);
        all.renumber(&ranks);
        all.texts = texts.into_iter().map(|(text, _)| text).collect();
        Ok(all)
    }

    fn renumber(&mut self, new: &[i64]) {
        for row in self.cells.chunks_exact_mut(self.kinds.len()) {
            for (cell, kind) in row.iter_mut().zip(&self.kinds) {
                if *kind == Kind::Text && *cell != NULL {
                    *cell = new[*cell as usize];
                }
            }
        }
    }

    /// Removes rows with duplicate ids, keeping the one with the highest value in the column at `place`.
    pub(crate) fn keep_newest(&mut self, place: usize) {
        let mut order = self.sorted(&[(0, false), (place, true)]);
        let width = self.kinds.len();
        order.dedup_by_key(|row| self.cell(*row as usize, 0));
        self.cells =
            order.iter().flat_map(|row| &self.cells[*row as usize * width..][..width]).copied().collect();
    }

    pub(crate) fn count(&self) -> usize {
        self.cells.len().checked_div(self.kinds.len()).unwrap_or(0)
    }

    pub(crate) fn cell(&self, row: usize, place: usize) -> i64 {
        self.cells[row * self.kinds.len() + place]
    }

    pub(crate) fn value(&self, row: usize, place: usize) -> ValueRef<'_> {
        match (self.kinds[place], self.cell(row, place)) {
            (_, NULL) => ValueRef::Null,
            (Kind::Integer, cell) => ValueRef::Integer(cell),
            (Kind::Real, cell) => ValueRef::Real(f64::from_bits(cell.cast_unsigned())),
            (Kind::Text, cell) => ValueRef::Text(self.texts[cell as usize].as_bytes()),
        }
    }

    /// Brings rows into the processor's cache. Reading many at once takes little longer than reading one.
    pub(crate) fn prefetch(&self, rows: &[u32]) {
        let last = self.kinds.len().saturating_sub(1);
        let ends = rows.iter().map(|row| self.cell(*row as usize, 0) ^ self.cell(*row as usize, last));
        std::hint::black_box(ends.fold(0, |all, ends| all ^ ends));
    }

    /// Returns the cell for a string, or `None` if no row contains it. The rows must come from `join`.
    pub(crate) fn cell_of(&self, text: &str) -> Option<i64> {
        self.texts.binary_search_by(|other| other.as_str().cmp(text)).ok().map(|rank| rank as i64)
    }

    /// Returns the row indices sorted by `keys`. The rows must come from `join`. As many keys as fit are
    /// packed into one integer, which is much faster to sort.
    pub(crate) fn sorted(&self, keys: &[SortKey]) -> Vec<u32> {
        // For each key, compute its position, the value that sorts first, and the bits needed for an offset
        // from that value.
        let part = |&(place, descends): &SortKey| {
            let cells = self.cells.iter().skip(place).step_by(self.kinds.len());
            let (min, max) =
                cells.fold((i64::MAX, NULL), |(min, max), cell| (min.min(*cell), max.max(*cell)));
            (place, if descends { max } else { min }, 64 - max.abs_diff(min).leading_zeros())
        };
        let mut parts: Vec<(usize, i64, u32)> = keys.iter().map(part).collect();
        let mut order: Vec<(u64, u32)> = (0..self.count() as u32).map(|row| (0, row)).collect();
        // The sort is stable, so start with the least significant keys.
        while !parts.is_empty() {
            let mut bits = 0;
            let fitting = parts.iter().rev().take_while(|part| {
                bits += part.2;
                bits <= 64
            });
            let first = parts.len() - fitting.count();
            let packed = parts.split_off(first);
            for (key, row) in &mut order {
                *key = packed.iter().fold(0u64, |key, &(place, first, bits)| {
                    key.checked_shl(bits).unwrap_or(0) | self.cell(*row as usize, place).abs_diff(first)
                });
            }
            order.sort_by_key(|(key, _)| *key);
        }
        order.iter().map(|(_, row)| *row).collect()
    }

    /// Returns the range of `order` that lies within the bounds. `order` must be ascending in the bounded
    /// columns, and only the last bound may span several values.
    pub(crate) fn find(&self, order: &[u32], bounds: &[Bound]) -> Range<usize> {
        let compare = |row: &u32| {
            let mut sides = bounds.iter().map(|&(place, min, max)| match self.cell(*row as usize, place) {
                cell if cell < min => Ordering::Less,
                cell if cell > max => Ordering::Greater,
                _ => Ordering::Equal,
            });
            sides.find(|side| side.is_ne()).unwrap_or(Ordering::Equal)
        };
        order.partition_point(|row| compare(row).is_lt())..order.partition_point(|row| compare(row).is_le())
    }
}
