//! Compares the copies of a mirror every week, and records the result of each comparison in the ledger
//! (PROTOCOL mirror-verification).

use std::{io, time::Duration};

use host::clock;
use ledger::{MirrorChange, MirrorStep, level::LEVEL_2_1};
use mirror::{CopyDir, Status, Verification, VerificationMode};
use tokio::time::sleep;

use super::{Mirrors, slot::Slot};

/// The size of a block in the result of a comparison.
pub(super) const BLOCK_BYTES: u64 = 1 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

impl Mirrors {
    /// Never returns.
    pub(super) async fn verify_regularly(&self, slot: &Slot) {
        let mut changes = slot.changes();
        loop {
            changes.wait(CHECK_INTERVAL).await;
            if let Err(error) = self.advance_verification(slot).await {
                tracing::debug!("cannot compare the copies of {}: {error}", slot.id);
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Makes the primary's process compare the copies.
    pub(super) async fn start_verification(&self, slot: &Slot, mode: VerificationMode) -> io::Result<Status> {
        let revision = self.record(slot).map(|record| record.mirror.pair.revision);
        let status = slot.call(move |dir| dir.verify(mode)).await?;
        slot.set(|state| &mut state.verified_revision, revision);
        Ok(status)
    }

    async fn advance_verification(&self, slot: &Slot) -> io::Result<()> {
        let is_possible = slot.status().is_some() && self.cell.state().level >= LEVEL_2_1;
        let record = self.record(slot).filter(|record| record.mirror.pair.primary == self.cell.me());
        let Some(record) = record.filter(|_| is_possible) else {
            slot.state().verified_revision = None;
            return Ok(());
        };
        let Some(revision) = slot.state().verified_revision else {
            // The mirrors of a node take turns, because they share its disk.
            let is_busy = || self.slots().iter().any(|other| other.state().verified_revision.is_some());
            if record.mirror.is_verification_due(clock::now().wall_ms) && !is_busy() {
                self.start_verification(slot, VerificationMode::Background).await?;
            }
            return Ok(());
        };
        match slot.call(CopyDir::status).await?.verification {
            Some(Verification::Running { .. }) => return Ok(()),
            Some(Verification::Done { differing_blocks }) => {
                let differing_bytes = differing_blocks.saturating_mul(BLOCK_BYTES);
                let change = MirrorChange::Verified { revision, differing_bytes };
                self.propose(MirrorStep { key: record.key, id: slot.id, change }).await?;
                // The local ledger would otherwise still ask for a comparison.
                self.cell.catch_up().await;
            }
            Some(Verification::Interrupted) | None => {}
        }
        slot.state().verified_revision.take_if(|current| *current == revision);
        Ok(())
    }
}
