//! Rows in memory, and their order. The first cell of a row is its id.

use std::{cmp::Ordering, collections::HashMap, ops::Range};

use rusqlite::types::ValueRef;
use wire::sql::Page;

use crate::{
    page::{self, NULL},
    tables::Kind,
};

/// The bits of an id that the history sets. The others have the number of the file.
const ID_BITS: u32 = 48;

/// The place of a cell in its row, and whether the order by it descends.
pub(crate) type SortKey = (usize, bool);

/// The place of a cell in its row, and the lowest and highest value that it may have.
pub(crate) type Bound = (usize, i64, i64);

#[derive(Default)]
pub(crate) struct Rows {
    kinds: Vec<Kind>,
    cells: Vec<i64>,
    texts: Vec<String>,
}

impl Rows {
    /// `file`: a number that makes the ids unique in the cell. None if they are already.
    pub(crate) fn of_page(page: Page, kinds: &[Kind], file: Option<u16>) -> Option<Rows> {
        let mut cells = page::cells(&page, kinds)?;
        if let Some(file) = file {
            let ids = cells.iter_mut().step_by(kinds.len());
            ids.for_each(|id| *id = (*id & ((1 << ID_BITS) - 1)) | (i64::from(file) << ID_BITS));
        }
        Some(Rows { kinds: kinds.to_vec(), cells, texts: page.texts })
    }

    /// Joins pages. In the result the texts are sorted, so all cells have the order of their values.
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
            // Doubling would count against the limit of memory.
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

    /// Of rows with the same id, keeps the one with the highest cell at a place.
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

    /// The cell of a text in joined rows. None: no row has it.
    pub(crate) fn cell_of(&self, text: &str) -> Option<i64> {
        self.texts.binary_search_by(|other| other.as_str().cmp(text)).ok().map(|rank| rank as i64)
    }

    /// The numbers of joined rows, in an order. As many keys as fit are packed into one number, which is much faster to sort by.
    pub(crate) fn sorted(&self, keys: &[SortKey]) -> Vec<u32> {
        // The place, the cell that comes first, and the bits of the largest distance from it.
        let part = |&(place, descends): &SortKey| {
            let cells = self.cells.iter().skip(place).step_by(self.kinds.len());
            let (min, max) =
                cells.fold((i64::MAX, NULL), |(min, max), cell| (min.min(*cell), max.max(*cell)));
            (place, if descends { max } else { min }, 64 - max.abs_diff(min).leading_zeros())
        };
        let mut parts: Vec<(usize, i64, u32)> = keys.iter().map(part).collect();
        let mut order: Vec<(u64, u32)> = (0..self.count() as u32).map(|row| (0, row)).collect();
        // The last keys first: the sort is stable.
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

    /// The part of `order` within the bounds. It must ascend by their places, and only the last may allow several values.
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
