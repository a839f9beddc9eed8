//! Detects that the sole voter has lost entries that another node's copy still has, because its file was
//! corrupted or restored from a backup (PROTOCOL lost-commit). The voter then rejects new entries until the
//! cell is recovered from that copy.

use model::error::Refusal;

use crate::{LedgerHandle, state::NewerCopy};

impl LedgerHandle {
    /// Compares a copy with this ledger. Returns true if it is the first one that has an entry which this ledger has lost.
    pub fn compare_copy(&self, copy: NewerCopy) -> bool {
        // Only a sole voter that leads has applied all that was ever committed. A restart of the core changes the role.
        let role = *self.role().borrow();
        if !role.is_leader() || self.voters().len() != 1 || self.quorums().0.iter().any(|set| set.len() != 1)
        {
            return false;
        }
        let ledger = self.state();
        // New entries reuse the indexes of lost ones, so compare the timestamps too.
        let differs = copy.applied > ledger.applied
            || self.view.clock_after(copy.applied).is_some_and(|clock_ms| clock_ms != copy.changed_ms);
        let is_comparable = copy.generation == ledger.cell_generation() && role == *self.role().borrow();
        let is_news = differs && is_comparable && self.newer_copy().is_none();
        if is_news {
            *self.view.newer_copy.lock() = Some(copy);
        }
        is_news
    }

    /// The copy that has entries which this ledger has lost. A restart of the agent forgets it.
    pub fn newer_copy(&self) -> Option<NewerCopy> {
        let found = *self.view.newer_copy.lock();
        found.filter(|copy| copy.generation == self.generation())
    }

    /// Checks that no copy is known to have entries that this ledger has lost.
    ///
    /// # Errors
    /// Returns `conflict`, naming the node on which to run the recovery.
    pub fn check_complete(&self) -> Result<(), Refusal> {
        let Some(NewerCopy { node, .. }) = self.newer_copy() else { return Ok(()) };
        let name = self.state().member_name(node);
        let message = format!("the ledger of the only voter has lost changes that {name} still has");
        Err(Refusal::conflict(message, &format!("run `covey cell recover` on {name}")))
    }
}
