//! Decides what time it is in the cell (PROTOCOL cell-time).
//!
//! A machine's wall clock can be set to anything, so a node counts the cell's time with its monotonic clock, and
//! changes it only when most clocks agree. Wall times are in milliseconds since 1970.

use std::{
    collections::BTreeSet,
    ops::Bound::{Excluded, Unbounded},
};

use model::{ids::NodeId, time::Now};
use serde::{Deserialize, Serialize};

/// How often a node looks at its machine's clock.
pub const CHECK_INTERVAL_MS: u64 = 2_000;
/// How often a node of a small cell compares clocks while its own looks right.
const COMPARE_INTERVAL_MS: u64 = 20_000;
/// The interval grows with the cell, because a few full nodes may have to answer thousands of workers.
const INTERVAL_PER_MEMBER_MS: u64 = 30;
/// The number of clocks that are compared, if the cell has that many full nodes.
const MAX_CLOCKS: usize = 5;
/// Clocks that differ by less than this show the same time. A reading from another node is no more exact.
pub const TOLERANCE_MS: u64 = 1_000;
/// Smaller corrections are left out, so that rounding never moves the time back.
const MIN_STEP_MS: u64 = 50;
/// An agent that starts does not believe its machine's clock if it has advanced by more than this. Other nodes
/// tolerate an error of an hour in a certificate.
const MAX_BELIEVED_DOWNTIME_MS: u64 = 45 * 60_000;
/// A placer that has heard too few clocks for this long relies on those that it hears. Otherwise the only voter of a
/// cell could not learn the time while the other node is off.
const MAX_WAIT_FOR_MAJORITY_MS: u64 = 5 * 60_000;

/// What two clocks of a node showed at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// The machine's wall clock.
    pub machine_ms: u64,
    /// The cell's time, if the node has compared it with other clocks since its agent started.
    pub cell_ms: Option<u64>,
}

/// The result of asking other nodes for their clocks.
#[derive(Debug, Clone, Default)]
pub struct Comparison {
    /// The readings of other full nodes, advanced to the present. Workers are not trusted with the time.
    pub readings: Vec<Reading>,
    /// The number of full nodes in the cell, or `None` until the node has its ledger.
    pub full_nodes: Option<usize>,
    /// Whether this node is a worker, whose own clock does not count either.
    pub is_worker: bool,
    pub is_placer: bool,
    /// Whether a connection failed because a certificate seemed expired or not valid yet.
    pub has_conflict: bool,
}

/// The cell's time on one node. Every `Now` that it receives holds the machine's own wall clock.
#[derive(Debug, Clone)]
pub struct CellClock {
    /// The cell's time at an earlier moment.
    base: Now,
    is_confirmed: bool,
    /// The monotonic time of the last comparison.
    compared_ms: u64,
    /// The monotonic time since which too few nodes have responded to this node as the placer.
    short_since_ms: Option<u64>,
}

impl CellClock {
    /// Starts from the reading that the previous agent has saved. If the machine's clock has moved far since then, the
    /// saved time continues until other clocks confirm the move.
    pub fn start(saved: Option<Reading>, now: Now) -> CellClock {
        let wall_ms = match saved {
            Some(Reading { machine_ms, cell_ms: Some(cell_ms) }) => {
                let downtime_ms = now.wall_ms.checked_sub(machine_ms);
                cell_ms.saturating_add(downtime_ms.filter(|ms| *ms <= MAX_BELIEVED_DOWNTIME_MS).unwrap_or(0))
            }
            _ => now.wall_ms,
        };
        CellClock {
            base: Now { wall_ms, ..now },
            is_confirmed: false,
            compared_ms: now.mono_ms,
            short_since_ms: None,
        }
    }

    /// Replaces the machine's wall clock in `now` with the cell's time.
    pub fn at(&self, now: Now) -> Now {
        let elapsed_ms = now.mono_ms.saturating_sub(self.base.mono_ms);
        Now { wall_ms: self.base.wall_ms.saturating_add(elapsed_ms), ..now }
    }

    /// Whether other clocks have confirmed the time since the agent started.
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Returns what this node tells others, and saves for its next agent.
    pub fn reading(&self, now: Now) -> Reading {
        Reading { machine_ms: now.wall_ms, cell_ms: self.is_confirmed.then(|| self.at(now).wall_ms) }
    }

    /// Whether it is time to ask other nodes, in a cell with this many members.
    pub fn is_comparison_due(&self, now: Now, members: usize) -> bool {
        let interval_ms = COMPARE_INTERVAL_MS + INTERVAL_PER_MEMBER_MS * members as u64;
        !self.is_confirmed
            || self.at(now).wall_ms.abs_diff(now.wall_ms) > TOLERANCE_MS
            || now.mono_ms.saturating_sub(self.compared_ms) >= interval_ms
    }

    /// Corrects the cell's time with the clocks of other nodes.
    pub fn compare(&mut self, now: Now, comparison: &Comparison) {
        self.compared_ms = now.mono_ms;
        if comparison.readings.is_empty() && comparison.has_conflict {
            // The cell's time has moved without this node, and nobody can tell it so. Following the machine's clock
            // lets the node return once that clock is right.
            self.base = now;
            self.is_confirmed = false;
            return;
        }
        let own_ms = self.at(now).wall_ms;
        let Some(agreed_ms) = self.agreed_time(now, comparison) else { return };
        let wall_ms = if agreed_ms.abs_diff(now.wall_ms) <= TOLERANCE_MS { now.wall_ms } else { agreed_ms };
        if wall_ms.abs_diff(own_ms) >= MIN_STEP_MS {
            self.base = Now { wall_ms, ..now };
        }
        self.is_confirmed = true;
    }

    /// Returns the time that the readings support, or `None` if there are too few of them.
    fn agreed_time(&mut self, now: Now, comparison: &Comparison) -> Option<u64> {
        let mut clocks: Vec<u64> = comparison.readings.iter().map(|reading| reading.machine_ms).collect();
        if !comparison.is_worker {
            clocks.push(now.wall_ms);
        }
        clocks.sort_unstable();
        let own_ms = self.at(now).wall_ms;
        let confirmed_ms = comparison.readings.iter().filter_map(|reading| reading.cell_ms).max();
        let believed_ms = match confirmed_ms {
            Some(other_ms) if !self.is_confirmed => other_ms,
            // A monotonic clock loses time while its machine is paused, but never gains any.
            Some(other_ms) if other_ms > own_ms.saturating_add(2 * TOLERANCE_MS) => other_ms,
            _ if self.is_confirmed => own_ms,
            // The whole cell was off. The clock that claims the shortest downtime can do the least harm.
            _ => {
                clocks.iter().copied().find(|ms| ms.saturating_add(TOLERANCE_MS) >= own_ms).unwrap_or(own_ms)
            }
        };
        let compared = comparison.full_nodes.map_or(MAX_CLOCKS, |count| count.min(MAX_CLOCKS));
        let mut majority = compared.max(clocks.len()) / 2 + 1;
        let is_short = clocks.len() < majority;
        let since_ms = self.short_since_ms.unwrap_or(now.mono_ms);
        self.short_since_ms = (is_short && comparison.is_placer).then_some(since_ms);
        if self.short_since_ms.is_some_and(|ms| now.mono_ms.saturating_sub(ms) >= MAX_WAIT_FOR_MAJORITY_MS) {
            majority = clocks.len() / 2 + 1;
        }
        if clocks.len() < majority {
            return confirmed_ms.map(|_| believed_ms);
        }
        // The time moves only as far as a majority of the clocks have moved.
        let earliest_ms = clocks[clocks.len() - majority];
        let latest_ms = clocks[majority - 1];
        Some(believed_ms.clamp(earliest_ms, latest_ms))
    }
}

/// Chooses the full nodes that `me` asks for their clocks. Each node asks those that follow it, which spreads the load.
pub fn witnesses(me: NodeId, full_nodes: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let following = full_nodes.range((Excluded(me), Unbounded)).chain(full_nodes.range(..me));
    following.take(MAX_CLOCKS - 1).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE_MS: u64 = 1_800_000_000_000;
    const DAY: i64 = 86_400_000;

    fn time(off_ms: i64) -> u64 {
        TRUE_MS.saturating_add_signed(off_ms)
    }

    fn machine(off_ms: i64) -> Now {
        Now { mono_ms: 5_000, wall_ms: time(off_ms) }
    }

    fn confirmed(off_ms: i64) -> CellClock {
        CellClock { is_confirmed: true, ..CellClock::start(None, machine(off_ms)) }
    }

    /// A node that was off for a day.
    fn booted(off_ms: i64) -> CellClock {
        CellClock::start(Some(Reading { machine_ms: time(-DAY), cell_ms: Some(time(-DAY)) }), machine(off_ms))
    }

    /// Returns the error of the cell's time after a comparison. `clocks` begins with the node's own.
    fn error_after(mut clock: CellClock, full_nodes: usize, clocks: &[i64], cell: Option<i64>) -> i64 {
        let reading = |off_ms: &i64| Reading { machine_ms: time(*off_ms), cell_ms: cell.map(time) };
        let readings = clocks[1..].iter().map(reading).collect();
        let now = machine(clocks[0]);
        clock.compare(now, &Comparison { readings, full_nodes: Some(full_nodes), ..Comparison::default() });
        clock.at(now).wall_ms.cast_signed() - TRUE_MS.cast_signed()
    }

    #[test]
    fn one_wrong_clock_does_not_move_the_time_however_many_nodes_answer() {
        for full_nodes in 2..8 {
            for answering in 1..=full_nodes.min(MAX_CLOCKS) {
                for wrong in 0..answering {
                    for off_ms in [-400 * DAY, -60_000, 60_000, 2 * DAY] {
                        let mut clocks = vec![0; answering];
                        clocks[wrong] = off_ms;
                        assert_eq!(error_after(confirmed(0), full_nodes, &clocks, Some(0)), 0, "{clocks:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn the_time_follows_a_majority_there_and_back() {
        assert_eq!(error_after(confirmed(0), 1, &[DAY], None), DAY);
        assert_eq!(error_after(confirmed(0), 2, &[-DAY, -DAY], Some(0)), -DAY);
        assert_eq!(error_after(confirmed(0), 3, &[0, DAY, 2 * DAY], Some(0)), DAY);
        assert_eq!(error_after(confirmed(DAY), 3, &[DAY, 0, 0], Some(DAY)), 0);
        assert_eq!(error_after(confirmed(0), 5, &[DAY, DAY], Some(0)), 0);
    }

    #[test]
    fn a_node_that_boots_with_a_wrong_clock_gets_the_time_from_another() {
        for off_ms in [-400 * DAY, 400 * DAY] {
            assert_eq!(booted(off_ms).at(machine(off_ms)).wall_ms, time(-DAY));
            assert_eq!(error_after(booted(off_ms), 2, &[off_ms, 0], Some(0)), 0);
            // The other node has just booted too.
            assert_eq!(error_after(booted(off_ms), 2, &[off_ms, 0], None), 0);
            assert_eq!(error_after(booted(0), 2, &[0, off_ms], None), 0);
        }
    }

    #[test]
    fn a_machine_that_was_paused_catches_up_with_the_only_other_one() {
        assert_eq!(error_after(confirmed(-DAY), 2, &[-DAY, 0], Some(0)), 0);
        assert_eq!(error_after(confirmed(0), 2, &[0, -DAY], Some(-DAY)), 0);
    }

    #[test]
    fn a_node_that_everyone_refuses_follows_its_machine() {
        let mut clock = booted(30 * DAY);
        let now = machine(30 * DAY);
        clock.compare(now, &Comparison { full_nodes: Some(3), has_conflict: true, ..Comparison::default() });
        assert_eq!(clock.at(now), now);
        assert!(!clock.is_confirmed());
    }

    #[test]
    fn a_placer_that_stays_alone_believes_its_own_clock_in_the_end() {
        let mut clock = booted(0);
        let alone = Comparison { full_nodes: Some(2), is_placer: true, ..Comparison::default() };
        clock.compare(machine(0), &alone);
        assert_eq!(clock.at(machine(0)).wall_ms, time(-DAY));
        let later = Now {
            mono_ms: machine(0).mono_ms + MAX_WAIT_FOR_MAJORITY_MS,
            wall_ms: TRUE_MS + MAX_WAIT_FOR_MAJORITY_MS,
        };
        clock.compare(later, &alone);
        assert_eq!(clock.at(later), later);
    }

    #[test]
    fn a_worker_follows_the_only_full_node() {
        let mut clock = confirmed(DAY);
        let readings = vec![Reading { machine_ms: TRUE_MS, cell_ms: Some(TRUE_MS) }];
        clock.compare(
            machine(DAY),
            &Comparison { readings, full_nodes: Some(1), is_worker: true, ..Comparison::default() },
        );
        assert_eq!(clock.at(machine(DAY)).wall_ms, TRUE_MS);
    }
}
