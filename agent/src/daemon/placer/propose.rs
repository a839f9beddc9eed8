//! The entries that the placer's core proposes.

use host::clock;
use placement::{
    ids::NodeId,
    ledger::{Answer, Command, Entry, UpdateStep},
};
use wire::EventRecord;

use super::PlacerLoop;
use crate::journal::{of_cell, of_job};

impl PlacerLoop {
    /// Proposes an entry. If that fails, the core proposes it again.
    pub(super) fn propose(&self, command: Command) {
        if matches!(&command, Command::Leases(changes) if !changes.granted.is_empty())
            && self.may_be_outdated()
        {
            return;
        }
        let event = match command {
            Command::Thaw { .. } => Some(of_cell("thawed", "the freeze has ended at its time".into())),
            _ => self.failed_update(&command),
        };
        let entry = Entry::new(None, clock::now().wall_ms, command);
        let ledger = self.cell.ledger.clone();
        let journal = self.journal.clone();
        tokio::spawn(async move {
            match (ledger.propose(&entry).await, event) {
                (Ok(Answer::Done { changed: true, .. }), Some(event)) => journal.add(event),
                (Ok(_), _) => {}
                (Err(error), _) => {
                    tracing::warn!("the ledger did not take an entry of the placer yet: {error}")
                }
            }
        });
    }

    /// Whether the cell may have been recovered without this node (PROTOCOL 117). A member with a session has not done it.
    fn may_be_outdated(&self) -> bool {
        self.roster.keys().any(|node| !self.obeys(node) && self.cell.may_have_recovered(*node))
    }

    pub(super) fn obeys(&self, node: &NodeId) -> bool {
        self.sessions.get(node).is_some_and(|link| link.open.is_some())
    }

    /// The event for an entry that gives up an update.
    fn failed_update(&self, command: &Command) -> Option<EventRecord> {
        let Command::StepUpdate { uid, step, .. } = command else { return None };
        let (kind, what, reason) = match step {
            UpdateStep::GoBack { reason, .. } => ("taken_back", "was taken back", reason),
            UpdateStep::Halt { reason, .. } => ("update_halted", "is halted", reason),
            _ => return None,
        };
        let job = self.core.view()?.0.by_uid(*uid)?;
        let version = job.record.open_update()?.to.number;
        Some(of_job(kind, &job.key, format!("the update to version {version} {what}: {reason}")))
    }
}
