//! Bit sets of table rows.

use super::{Block, Table};

/// A set of table rows, with one word per block.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RowSet(pub(crate) Vec<u64>);

/// Where a row is in a [`RowSet`].
#[derive(Clone, Copy)]
pub(crate) struct Slot {
    pub(crate) block: usize,
    /// A mask in which only the row's bit is set.
    pub(crate) bit: u64,
}

impl RowSet {
    pub(crate) fn empty(table: &Table) -> RowSet {
        RowSet(vec![0; table.blocks.len()])
    }

    pub(crate) fn all(table: &Table) -> RowSet {
        RowSet(table.blocks.iter().map(Block::all).collect())
    }

    pub(crate) fn of(table: &Table, rows: impl IntoIterator<Item = usize>) -> RowSet {
        let mut set = RowSet::empty(table);
        rows.into_iter().for_each(|row| set.insert(table.place(row)));
        set
    }

    pub(crate) fn matching(table: &Table, is_in: impl Fn(usize) -> bool) -> RowSet {
        RowSet(table.blocks.iter().map(|block| mask_of(block.rows.clone().map(&is_in))).collect())
    }

    /// Adds a row, given as the result of `Table::place`.
    pub(crate) fn insert(&mut self, Slot { block, bit }: Slot) {
        self.0[block] |= bit;
    }

    pub(crate) fn remove(&mut self, Slot { block, bit }: Slot) {
        self.0[block] &= !bit;
    }

    pub(crate) fn contains(&self, Slot { block, bit }: Slot) -> bool {
        self.0[block] & bit != 0
    }

    /// Intersects each block with the mask that `mask` returns for it.
    pub(crate) fn and(mut self, mask: impl Fn(usize) -> u64) -> RowSet {
        self.0.iter_mut().enumerate().for_each(|(block, rows)| *rows &= mask(block));
        self
    }

    pub(crate) fn count(&self) -> usize {
        self.0.iter().map(|rows| rows.count_ones() as usize).sum()
    }

    pub(crate) fn rows(&self, table: &Table) -> impl Iterator<Item = usize> {
        let blocks = self.0.iter().zip(&table.blocks);
        blocks.flat_map(|(rows, block)| bits(*rows).map(|offset| block.rows.start + offset))
    }
}

/// The positions of the bits that are set, lowest first.
pub(crate) fn bits(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = (mask != 0).then(|| mask.trailing_zeros() as usize)?;
        mask &= mask - 1;
        Some(lowest)
    })
}

/// Packs flags into a mask, with the first flag in the lowest bit.
pub(crate) fn mask_of(flags: impl DoubleEndedIterator<Item = bool>) -> u64 {
    flags.rfold(0, |mask, flag| mask << 1 | u64::from(flag))
}

/// Returns the smallest key among a mask's set bits, and the mask of all bits with that key.
pub(crate) fn least<K: Ord>(mask: u64, mut key: impl FnMut(usize) -> Option<K>) -> Option<(K, u64)> {
    let mut best: Option<(K, u64)> = None;
    for (key, bit) in bits(mask).filter_map(|offset| Some((key(offset)?, 1 << offset))) {
        match &mut best {
            Some((least, _)) if *least < key => {}
            Some((least, rows)) if *least == key => *rows |= bit,
            _ => best = Some((key, bit)),
        }
    }
    best
}
