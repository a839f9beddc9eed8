//! Limits buffered writes on cgroup v1. There, the kernel charges them to no cgroup and throttles none of
//! them, so a task with a limit of block IO could still saturate the disk. The agent counts the writes of
//! such a task's processes, and freezes the task while it exceeds its limit. This is imprecise, and the
//! task's owner is notified. The kernel limits direct IO.

use std::{collections::BTreeMap, future::pending, mem, sync::Arc, time::Duration};

use agent_core::event::{Event, RunEvent, RunId};
use agent_member::handles::node_handle::NodeHandle;
use host::ticks::{next_tick, tick};
use model::job::container::Io;
use oci::cgroup::{Placement, Tree};
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout_at},
};

use crate::{machine::cgroup_band, runner::Containers};

/// The check interval while a task has exceeded its limit before. It is short because the length of a freeze
/// depends on how much the task writes between two checks.
///
/// `CHECK_INTERVAL` applies to other tasks with IO limits, and `IDLE_CHECK_INTERVAL` when there are none.
const EXCEEDED_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes that count as one operation if only operations are limited: the size of the kernel's writes to disk.
const BYTES_PER_OPERATION: u64 = 128 << 10;
/// The excess at which a task is frozen, in seconds of its limit.
const FREEZE_EXCESS_S: f64 = 1.0;
/// The maximum excess that is counted, in seconds of the task's limit. A task may write a lot before the
/// first check, and would appear dead if it were frozen for all of it.
const MAX_EXCESS_S: f64 = 3.0;

/// Checks tasks with IO limits until the node's loop ends.
pub async fn run(containers: Arc<Containers>, node: NodeHandle) {
    if !containers.tree.ignores_buffered_writes() {
        return pending().await;
    }
    // An earlier agent may have ended while tasks were frozen.
    for (band, run) in containers.tree.list() {
        containers.tree.placement(band, &run).freeze(false);
    }
    let mut accounts: BTreeMap<RunId, Account> = BTreeMap::new();
    let mut before = Instant::now();
    loop {
        if containers.pauses.is_any_frozen() {
            // A backup has frozen a task, and relies on nobody thawing it.
            tick(CHECK_INTERVAL).await;
            continue;
        }
        let limited = |core: &agent_core::node::NodeCore| core.io_limits();
        let Some(limited) = node.read(limited).await else { break };
        let seconds = before.elapsed().as_secs_f64();
        before = Instant::now();
        let limited_starts = &containers.limited_starts;
        if limited.is_empty() && accounts.is_empty() {
            // Both a notification and a timeout lead to the next check.
            let _ = timeout_at(next_tick(IDLE_CHECK_INTERVAL), limited_starts.notified()).await;
            continue;
        }
        let containers = containers.clone();
        let looked = spawn_blocking(move || {
            let held = look(&containers.tree, limited, &mut accounts, seconds);
            (accounts, held)
        });
        let Ok((now, held)) = looked.await else { return };
        accounts = now;
        for (run, text) in held {
            node.tell(Event::Run { run, event: RunEvent::Throttled(text) });
        }
        let close = accounts.values().any(|account| account.told && !account.frozen);
        let pause = if close { EXCEEDED_CHECK_INTERVAL } else { CHECK_INTERVAL };
        tokio::select! {
            () = tick(pause) => {}
            () = limited_starts.notified() => {}
        }
    }
    accounts.values_mut().for_each(Account::lift_limit);
}

/// Checks all tasks with IO limits. Returns those that have exceeded their limit for the first time, each
/// with a message.
fn look(
    tree: &Tree,
    limited: Vec<(RunId, model::job::Band, Io)>,
    accounts: &mut BTreeMap<RunId, Account>,
    seconds: f64,
) -> Vec<(RunId, String)> {
    let mut there = BTreeMap::new();
    let mut held = Vec::new();
    for (run, on, io) in limited {
        let fresh = || Account::new(tree.placement(cgroup_band(on), &run.to_string()));
        let mut account = accounts.remove(&run).unwrap_or_else(fresh);
        let rate = io
            .bandwidth
            .unwrap_or(u64::MAX)
            .min(io.iops.unwrap_or(u64::MAX).saturating_mul(BYTES_PER_OPERATION));
        held.extend(account.look(rate, seconds).map(|text| (run, text)));
        there.insert(run, account);
    }
    // The remaining tasks are stopping, have ended, or have no limit any more.
    accounts.values_mut().for_each(Account::lift_limit);
    *accounts = there;
    held
}

/// A task's writes.
struct Account {
    cgroup: Placement,
    /// Total bytes that its processes had written at the last check.
    written: u64,
    bucket: Bucket,
    frozen: bool,
    told: bool,
}

impl Account {
    fn new(cgroup: Placement) -> Account {
        Account { cgroup, written: 0, bucket: Bucket::default(), frozen: false, told: false }
    }

    fn look(&mut self, rate: u64, seconds: f64) -> Option<String> {
        let now = self.cgroup.process_io().written;
        let bytes = now.saturating_sub(mem::replace(&mut self.written, now));
        let hold = self.bucket.holds(bytes, rate, seconds);
        let can = hold == self.frozen || self.cgroup.freeze(hold);
        self.frozen = hold && can;
        if !hold || mem::replace(&mut self.told, true) {
            return None;
        }
        let what =
            "it writes more than its IO limit through the page cache, which cgroup v1 does not throttle";
        Some(match can {
            true => format!("{what}: it is paused briefly to keep it within the limit"),
            false => format!("{what}, and this node has no unified cgroups to stop it with"),
        })
    }

    fn lift_limit(&mut self) {
        if mem::take(&mut self.frozen) {
            self.cgroup.freeze(false);
        }
    }
}

/// Tracks how far a task is ahead of its allowed write rate.
#[derive(Default)]
struct Bucket {
    ahead: f64,
    holds: bool,
}

impl Bucket {
    /// Adds the bytes that were written in this number of seconds. Returns whether the task must be frozen,
    /// which lasts until there is no excess left.
    fn holds(&mut self, bytes: u64, rate: u64, seconds: f64) -> bool {
        let rate = rate as f64;
        self.ahead = (self.ahead + bytes as f64 - rate * seconds).clamp(0.0, rate * MAX_EXCESS_S);
        self.holds = self.ahead > if self.holds { 0.0 } else { rate * FREEZE_EXCESS_S };
        self.holds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_waits_from_a_second_ahead_until_it_is_not_ahead() {
        let mut bucket = Bucket::default();
        assert!(!bucket.holds(1_500, 1_000, 1.0));
        assert!(!bucket.holds(1_000, 1_000, 0.5));
        assert!(bucket.holds(600, 1_000, 0.1));
        assert!(bucket.holds(0, 1_000, 1.0));
        assert!(!bucket.holds(0, 1_000, 0.6));
        assert!(bucket.holds(1_000_000, 1_000, 0.1));
        assert!(bucket.holds(0, 1_000, 2.9));
        assert!(!bucket.holds(0, 1_000, 0.1));
        // Unused allowance does not accumulate.
        assert!(!bucket.holds(0, 1_000, 100.0));
        assert!(bucket.holds(2_001, 1_000, 1.0));
    }
}
