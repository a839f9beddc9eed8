//! The entries that the placer's core proposes.

use agent_core::place::last_count_change;
use agent_member::journal::{of_cell, of_job};
use api::EventRecord;
use host::{clock, sync::locked};
use ledger::{Answer, Command, Entry, GangEnd, Ledger, UpdateStep};
use model::ids::NodeId;

use super::PlacerLoop;

impl PlacerLoop {
    /// Proposes an entry. If that fails, or is skipped to back off, the core proposes it again.
    pub(super) fn propose(&self, command: Command) {
        if locked(&self.commits).should_skip(clock::now().mono_ms) {
            return;
        }
        if matches!(&command, Command::Leases(changes) if !changes.granted.is_empty())
            && self.may_be_outdated()
        {
            return;
        }
        if let Command::Mirror(step) = &command {
            tracing::debug!(volume = %step.key, change = ?step.change, "the placer proposes a step of a mirror");
        }
        let event = match command {
            Command::Thaw { .. } => Some(of_cell("thawed", "the freeze has expired".into())),
            _ => self.failed_update(&command).or_else(|| self.ended_attempt(&command)),
        };
        let entry = Entry::new(None, clock::now().wall_ms, command);
        let ledger = self.cell.ledger.clone();
        let journal = self.journal.clone();
        let commits = self.commits.clone();
        tokio::spawn(async move {
            match (ledger.propose(&entry).await, event) {
                (Ok(Answer::Done { changed: true, .. }), Some(event)) => journal.add(event),
                (Ok(Answer::Done { changed: true, .. }), None) => {
                    count_changes(&ledger.state(), &entry).into_iter().for_each(|event| journal.add(event));
                }
                (Ok(_), _) => {}
                (Err(error), _) => {
                    let mut commits = locked(&commits);
                    if !commits.is_failing() {
                        tracing::warn!("cannot commit the placer's entry yet: {error}");
                    }
                    // The core has its own timers, so the pause takes effect through `should_skip`.
                    let _ = commits.failed(error);
                }
            }
        });
    }

    /// Whether the cell may have been recovered without this node (PROTOCOL unheard-nodes). A member that has
    /// a session with this placer cannot have recovered it.
    fn may_be_outdated(&self) -> bool {
        self.roster.keys().any(|node| !self.obeys(node) && self.cell.may_have_recovered(*node))
    }

    pub(super) fn obeys(&self, node: &NodeId) -> bool {
        self.sessions.get(node).is_some_and(|link| link.open.is_some())
    }

    /// Returns the event to record if the command stops a gang before it has succeeded.
    fn ended_attempt(&self, command: &Command) -> Option<EventRecord> {
        let Command::StepUpdate { uid, step: UpdateStep::EndAttempt { attempt, end, .. }, .. } = command
        else {
            return None;
        };
        if matches!(**end, GangEnd::Succeeded { .. }) {
            return None;
        }
        let job = self.core.view()?.0.by_uid(*uid)?;
        let text = format!("attempt {} of the gang ended because {end}", attempt.saturating_add(1));
        Some(of_job("gang_stopped", &job.key, text))
    }

    /// Returns the event to record if the command rolls back or halts an update.
    fn failed_update(&self, command: &Command) -> Option<EventRecord> {
        let Command::StepUpdate { uid, step, .. } = command else { return None };
        let (kind, what, reason) = match step {
            UpdateStep::GoBack { reason, .. } => ("rolled_back", "was rolled back", reason),
            UpdateStep::Halt { reason, .. } => ("update_halted", "is halted", reason),
            _ => return None,
        };
        let job = self.core.view()?.0.by_uid(*uid)?;
        let version = job.record.open_update()?.to.number;
        Some(of_job(kind, &job.key, format!("the update to version {version} {what}: {reason}")))
    }
}

/// Returns an event for each count that an applied entry has changed. The ledger may have granted less than was proposed.
fn count_changes(ledger: &Ledger, entry: &Entry) -> Vec<EventRecord> {
    let Command::Autoscale { jobs } = &entry.command else { return Vec::new() };
    let events = jobs.iter().filter_map(|proposal| {
        let (key, record) = ledger.job_by_uid(proposal.uid)?;
        let change = record.current_count?.change?;
        let text = last_count_change(record)?;
        (change.at_ms == entry.at_ms).then(|| of_job("autoscaled", key, text))
    });
    events.collect()
}
