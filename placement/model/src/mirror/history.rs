//! Which writes of earlier epochs the current copy has (PROTOCOL mirror-divergence).

use super::{Epoch, Position};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The history forgets all but this many epochs.
const MAX_EPOCHS: usize = 32;

/// The positions from which the primaries of a disk image have started. The ledger stores it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// The newest epoch whose start is recorded.
    pub begun: Epoch,
    /// For each earlier epoch from which the current copy descends, the last position that it has. Oldest first.
    ends: Vec<Position>,
}

impl History {
    /// Whether no start is recorded, as in a cell of covey 2.0.0.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Records that the primary of `epoch` starts with a copy that has reached `from`. Whatever other copies
    /// have beyond that position is no longer a part of the history.
    pub fn begin(&mut self, epoch: Epoch, from: Position) {
        self.begun = epoch;
        self.ends.retain(|end| end.epoch < from.epoch);
        self.ends.push(from);
        if self.ends.len() > MAX_EPOCHS {
            self.ends.remove(0);
        }
    }

    /// Whether the current copy may lack writes that were acknowledged up to this position.
    pub fn lacks(&self, acknowledged: Position) -> bool {
        let Some(oldest) = self.ends.first() else { return false };
        if acknowledged.epoch >= self.begun || acknowledged == Position::default() {
            return false;
        }
        if acknowledged.epoch < oldest.epoch {
            // Either the history has forgotten that epoch, or the cell did not record a history yet.
            return self.ends.len() == MAX_EPOCHS;
        }
        !self.ends.iter().any(|end| end.epoch == acknowledged.epoch && *end >= acknowledged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(epoch: u64, writes: u64) -> Position {
        Position { epoch: Epoch(epoch), writes }
    }

    #[test]
    fn writes_beyond_the_end_of_their_epoch_are_lacking() {
        let mut history = History::default();
        assert!(!history.lacks(at(1, 9)));
        history.begin(Epoch(4), at(1, 7));
        history.begin(Epoch(6), at(4, 2));
        assert!(!history.lacks(at(1, 7)) && !history.lacks(at(4, 2)) && !history.lacks(at(6, 99)));
        assert!(history.lacks(at(1, 8)) && history.lacks(at(4, 3)));
    }

    #[test]
    fn a_start_from_an_older_copy_abandons_the_epochs_since() {
        let mut history = History::default();
        history.begin(Epoch(4), at(1, 7));
        history.begin(Epoch(6), at(4, 2));
        history.begin(Epoch(9), at(1, 5));
        assert!(history.lacks(at(1, 6)) && history.lacks(at(4, 1)) && history.lacks(at(6, 1)));
        assert!(!history.lacks(at(1, 5)));
    }

    #[test]
    fn a_copy_from_a_forgotten_epoch_is_kept() {
        let mut history = History::default();
        for epoch in 1..=MAX_EPOCHS as u64 + 1 {
            history.begin(Epoch(epoch + 1), at(epoch, 5));
        }
        assert!(history.lacks(at(1, 1)) && !history.lacks(at(2, 1)));
    }
}
