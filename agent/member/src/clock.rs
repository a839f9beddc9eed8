//! Keeps the cell's time on this node (PROTOCOL cell-time). `agent_core::cell::clock` makes the decisions, and
//! `host::clock` hands the result to the rest of the agent.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use agent_core::cell::clock::{CHECK_INTERVAL_MS, CellClock, Comparison, Reading, TOLERANCE_MS, witnesses};
use host::{clock, sync::send_if_changed, ticks::tick};
use ledger::{Command, RETENTION_MS};
use model::{ids::NodeId, time::SkippedTime};
use serde::{Deserialize, Serialize};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{Instant, sleep, timeout},
};
use wire::peer_request::{Pong, ask};

use crate::{
    cell::{Cell, peers::Peers},
    dir::{self, CLOCK},
};

/// A reading is wrong by at most half of the time that its request took.
const PING_TIMEOUT: Duration = Duration::from_millis(2 * TOLERANCE_MS);
/// An agent that starts should know the time before it can become the placer.
const FIRST_CHECK_INTERVAL: Duration = Duration::from_millis(200);
const FIRST_CHECKS: Duration = Duration::from_secs(10);
const SAVE_INTERVAL: Duration = Duration::from_secs(600);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The content of the file [`CLOCK`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Saved {
    reading: Reading,
    skipped: SkippedTime,
}

/// Continues the time that the previous agent has saved in the data directory `dir`. This must come before anything
/// reads the clock or checks a certificate.
pub fn restore(dir: &Path) -> CellClock {
    // Without the file, the node starts from its machine's clock, as a new node does.
    let saved: Option<Saved> = dir::read_json(&dir.join(CLOCK), "a time").ok().flatten();
    let now = clock::machine_now();
    let time = CellClock::start(saved.as_ref().map(|saved| saved.reading), now);
    clock::set_cell_time(time.at(now), false);
    if let Some(saved) = saved {
        clock::restore_skipped_time(saved.skipped, saved.reading.machine_ms);
    }
    gossip::tls::use_clock(clock::system_time);
    time
}

/// Compares clocks for as long as the agent runs. On the placer, it also corrects the times in the ledger.
pub async fn keep_time(cell: Cell, mut time: CellClock, dir: PathBuf) {
    let started = Instant::now();
    let mut saved_at = None::<Instant>;
    loop {
        if time.is_comparison_due(clock::machine_now(), cell.state().roster.len()) {
            let comparison = ask_witnesses(&cell).await;
            let now = clock::machine_now();
            let before_ms = time.at(now).wall_ms;
            time.compare(now, &comparison);
            let after_ms = time.at(now).wall_ms;
            clock::set_cell_time(time.at(now), time.is_confirmed());
            let has_jumped = after_ms.abs_diff(before_ms) > 2 * TOLERANCE_MS;
            if has_jumped {
                let before = clock::rfc3339(before_ms);
                tracing::info!("the cell's time changes from {before} to {}", clock::rfc3339(after_ms));
                cell.time_jumps.send_replace(());
                saved_at = None;
            }
            if time.is_confirmed() {
                send_if_changed(&cell.is_clock_off, after_ms.abs_diff(now.wall_ms) > 2 * TOLERANCE_MS);
                correct_ledger(&cell).await;
                if saved_at.is_none_or(|at| at.elapsed() >= SAVE_INTERVAL) {
                    saved_at = Some(Instant::now());
                    save(&time, dir.join(CLOCK));
                }
            }
        }
        if !time.is_confirmed() && started.elapsed() < FIRST_CHECKS {
            sleep(FIRST_CHECK_INTERVAL).await;
        } else {
            tick(Duration::from_millis(CHECK_INTERVAL_MS)).await;
        }
    }
}

async fn ask_witnesses(cell: &Cell) -> Comparison {
    let ledger = cell.state();
    let full_nodes: BTreeSet<NodeId> = ledger.full_nodes().map(|(node, _)| *node).collect();
    let in_reach = cell.full_nodes_in_reach();
    // A node that everyone refuses sees no live members.
    let asked = witnesses(cell.me(), if in_reach.is_empty() { &full_nodes } else { &in_reach });
    let pings: JoinSet<_> = asked.iter().map(|node| ping(cell.peers.clone(), *node)).collect();
    let answers = pings.join_all().await;
    let now_ms = clock::now().mono_ms;
    let advance = |(reading, read_ms): (Reading, u64)| {
        let until_now = |ms: u64| ms.saturating_add(now_ms.saturating_sub(read_ms));
        Reading { machine_ms: until_now(reading.machine_ms), cell_ms: reading.cell_ms.map(until_now) }
    };
    // Just after a start, the ledger may not have all of its members yet.
    let count = full_nodes.len().max(cell.ledger.voters().len());
    Comparison {
        readings: answers.into_iter().flatten().map(advance).collect(),
        full_nodes: ledger.roster.contains_key(&cell.me()).then_some(count),
        is_worker: cell.peers.is_worker_here(),
        is_placer: cell.placer() == Some(cell.me()),
        has_conflict: asked.iter().any(|node| cell.peers.has_clock_conflict(*node)),
    }
}

/// Returns the clocks of a full node, and the monotonic time at which it probably read them.
async fn ping(peers: Peers, node: NodeId) -> Option<(Reading, u64)> {
    let sent_ms = clock::now().mono_ms;
    let answer = timeout(PING_TIMEOUT, peers.ask(node, &ask::Ping)).await;
    let took_ms = clock::now().mono_ms.saturating_sub(sent_ms);
    let Ok(Ok(Pong { wall_ms, cell_ms, .. })) = answer else { return None };
    // The timeout does not count while this machine is suspended.
    let is_usable = Duration::from_millis(took_ms) <= PING_TIMEOUT && !peers.is_worker(node);
    is_usable.then_some((Reading { machine_ms: wall_ms, cell_ms }, sent_ms + took_ms / 2))
}

async fn correct_ledger(cell: &Cell) {
    if cell.placer() != Some(cell.me()) {
        return;
    }
    let now_ms = clock::now().wall_ms;
    let retained_ms = now_ms.saturating_sub(clock::calendar_age_ms(RETENTION_MS));
    if let Some(step) = cell.state().due_clock_step(now_ms, retained_ms) {
        // After a failure, the step is due again at the next comparison.
        let _ = timeout(PROPOSAL_TIMEOUT, cell.propose(Command::Clock(step))).await;
    }
}

/// Saves the time in the background, so that a disk that hangs does not stop the comparisons.
fn save(time: &CellClock, path: PathBuf) {
    let saved = Saved { reading: time.reading(clock::machine_now()), skipped: clock::skipped_time() };
    spawn_blocking(move || {
        // An older file only makes the next agent more cautious.
        dir::write_json(&path, &saved)
            .unwrap_or_else(|error| tracing::debug!("the time is not saved: {error}"));
    });
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_saved_time_keeps_its_format() {
        let golden =
            r#"{"reading":{"machine_ms":1,"cell_ms":2},"skipped":{"skips":[{"length_ms":3,"ran_ms":4}]}}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Saved>(golden).unwrap()).unwrap(), golden);
    }
}
