//! Once two nodes have been lost soon after starting a new version, that version starts on no further node
//! (PROTOCOL crashed-machines).

use std::collections::BTreeMap;

use ledger::{Command, Entry, Ledger, UpdateStep, UpdateVerb};
use model::ids::Uid;

use super::CheckResult;
use crate::whole::history::previous_record;

const TOO_MANY: usize = 2;

/// The number of lost nodes that a user has accepted by resuming or promoting an update, by job and update
/// ID.
#[derive(Default)]
pub(in super::super) struct LostNodes(BTreeMap<(Uid, u64), usize>);

impl LostNodes {
    pub(super) fn entry(&mut self, entry: &Entry, before: &Ledger, after: &Ledger) -> CheckResult {
        for (job, record) in &after.jobs {
            let Some(update) = previous_record(before, job, record).and_then(|was| was.open_update()) else {
                continue;
            };
            let forgiven = self.0.entry((record.uid, update.id)).or_default();
            match &entry.command {
                Command::ControlUpdate { job: of, verb: UpdateVerb::Resume | UpdateVerb::Promote }
                    if of == job =>
                {
                    *forgiven = update.lost_nodes.len();
                }
                Command::StepUpdate { uid, update: id, seq, step: UpdateStep::Release { indexes, .. } }
                    if (*uid, *id, *seq) == (record.uid, update.id, update.seq)
                        && !indexes.is_empty()
                        && update.lost_nodes.len().saturating_sub(*forgiven) >= TOO_MANY =>
                {
                    return Err(format!("the update of {job} goes on after these losses: {update:?}").into());
                }
                _ => {}
            }
        }
        Ok(())
    }
}
