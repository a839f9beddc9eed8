//! A sparse bitmap of chunks.

use std::collections::BTreeMap;

const WORD_BITS: u64 = u64::BITS as u64;

/// A set of chunks. Even when full, it takes only a few bits for each chunk of the disk image.
#[derive(Debug, Default)]
pub(crate) struct ChunkSet {
    /// No word is zero.
    words: BTreeMap<u64, u64>,
}

impl ChunkSet {
    pub(crate) fn insert(&mut self, chunk: u64) {
        *self.words.entry(chunk / WORD_BITS).or_default() |= 1 << (chunk % WORD_BITS);
    }

    pub(crate) fn merge(&mut self, other: ChunkSet) {
        for (index, word) in other.words {
            *self.words.entry(index).or_default() |= word;
        }
    }

    pub(crate) fn pop_first(&mut self) -> Option<u64> {
        let (index, word) = self.words.pop_first()?;
        let rest = word & (word - 1);
        if rest != 0 {
            self.words.insert(index, rest);
        }
        Some(index * WORD_BITS + u64::from(word.trailing_zeros()))
    }

    pub(crate) fn len(&self) -> u64 {
        self.words.values().map(|word| u64::from(word.count_ones())).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }
}
