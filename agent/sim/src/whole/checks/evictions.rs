//! An evicted task does not start again on the same node before its back-off has passed. Exceptions: a user
//! requested a restart, or the agent has restarted and does not know of the eviction.

use std::collections::BTreeMap;

use agent_core::event::RunId;
use model::{
    ids::{Generation, NodeId, TaskKey},
    task::{Cause, Report},
};

use super::CheckResult;

/// The shortest back-off.
const MIN_BACKOFF_MS: u64 = 5_000;

#[derive(Default)]
pub(in super::super) struct Evictions(BTreeMap<(NodeId, TaskKey), Eviction>);

struct Eviction {
    generation: Generation,
    restart_at: u64,
    /// The agent's epoch at the time of the eviction.
    epoch: u64,
    at_ms: u64,
}

impl Evictions {
    /// A run has ended, according to its node's core.
    pub(in super::super) fn ended(&mut self, id: NodeId, report: &Report, epoch: u64, now_ms: u64) {
        let Report { key, generation, restart_at, .. } = *report;
        match report.exit.as_ref().map(|exit| exit.cause) {
            Some(Cause::Reclaimed) => {
                self.0.insert((id, key), Eviction { generation, restart_at, epoch, at_ms: now_ms });
            }
            _ => {
                self.0.remove(&(id, key));
            }
        }
    }

    pub(super) fn starts(
        &self,
        id: NodeId,
        run: RunId,
        restart_at: u64,
        epoch: u64,
        now_ms: u64,
    ) -> CheckResult {
        let gave_way = self.0.get(&(id, run.key));
        let same = |was: &&Eviction| {
            (was.generation, was.restart_at, was.epoch) == (run.generation, restart_at, epoch)
        };
        match gave_way.filter(same).map(|was| now_ms - was.at_ms) {
            Some(after) if after < MIN_BACKOFF_MS => {
                Err(format!("{run} starts on n{} {after} ms after its eviction there", id.0).into())
            }
            _ => Ok(()),
        }
    }

    /// Whether the run starts on another node than the one that evicted the task.
    pub(in super::super) fn restarts_elsewhere(&self, id: NodeId, run: RunId) -> bool {
        let elsewhere = |(node, key): &(NodeId, TaskKey)| *node != id && *key == run.key;
        self.0.iter().any(|(at, was)| elsewhere(at) && was.generation < run.generation)
    }
}
