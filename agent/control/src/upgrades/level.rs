//! Tracks how long this node has supported a higher ledger level, and marks the data directory so that a
//! downgrade is rejected once the level has risen (PROTOCOL ledger-level).

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use agent_core::upgrades::is_settled;
use agent_member::{
    cell::Cell,
    dir::{self, KNOWN_LEVEL},
};
use futures_util::future::join_all;
use host::clock;
use raft::known_level;
use serde::{Deserialize, Serialize};
use tokio::{task::spawn_blocking, time::Instant};
use wire::upgrades::KnownLevel;

/// The placer's polling interval, per node in the cell. Polling starts once the placer itself has supported
/// the new level for a day.
const SURVEY_INTERVAL_PER_NODE: Duration = Duration::from_secs(1);

/// The contents of `DIR/level.json`. The file is written only while the ledger's level is below the one that
/// this binary supports.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KnownSince {
    level: u32,
    /// When the node began to support `level`, in milliseconds since the Unix epoch.
    since_ms: u64,
    /// The epoch of the agent that wrote the file. A later start that did not update it must have run another
    /// version.
    epoch: u64,
}

impl KnownSince {
    /// Loads the record, or starts a new one if it is missing or outdated. `epoch` is the number of this
    /// start.
    pub(super) fn read(data: &Path, epoch: u64) -> KnownSince {
        let stored: Option<KnownSince> = dir::read_json(&data.join(KNOWN_LEVEL), "a level").ok().flatten();
        let same = stored.filter(|it| it.level == known_level() && it.epoch.saturating_add(1) == epoch);
        let since_ms = same.map_or_else(|| clock::now().wall_ms, |it| it.since_ms);
        KnownSince { level: known_level(), since_ms, epoch }
    }

    pub fn now(&self) -> KnownLevel {
        let passed_ms = clock::now().wall_ms.saturating_sub(self.since_ms);
        // A clock that jumps forward must not finish an upgrade, which cannot be undone.
        let skipped_ms = clock::calendar_age_ms(passed_ms) - passed_ms;
        KnownLevel { level: self.level, for_ms: passed_ms.saturating_sub(skipped_ms) }
    }
}

/// Records the ledger's level in the data directory's format marker. Returns once it reaches the newest level
/// that this version supports.
pub async fn follow(cell: Cell, data: PathBuf, known: KnownSince) {
    let mut applied = cell.ledger.applied_index();
    let mut marked = 0;
    loop {
        applied.mark_unchanged();
        // A node of an older version may follow a ledger of a higher level, without a vote.
        let level = cell.state().level.min(known.level);
        if level > marked {
            let data = data.clone();
            let known = known.clone();
            let written = spawn_blocking(move || {
                if level < known.level {
                    dir::write_json(&data.join(KNOWN_LEVEL), &known)?;
                }
                dir::format::mark_level(&data, level)
            });
            match written.await {
                Ok(Err(error)) => {
                    tracing::debug!(
                        "cannot record the ledger's level, will retry after the next entry: {error}"
                    )
                }
                _ => marked = level,
            }
        }
        if marked == known.level || applied.changed().await.is_err() {
            return;
        }
    }
}

/// Determines whether all nodes have supported a level for a day.
pub struct Survey {
    own: KnownSince,
    next: Instant,
}

impl Survey {
    pub fn new(own: KnownSince) -> Survey {
        Survey { own, next: Instant::now() }
    }

    /// Returns whether every node has supported `level` long enough. Safe to call frequently. An unreachable
    /// node may still run the older version, so it prevents the level from rising.
    pub async fn all_settled(&mut self, cell: &Cell, level: u32) -> bool {
        if !is_settled(self.own.now(), level) || Instant::now() < self.next {
            return false;
        }
        let others: Vec<_> = cell.state().roster.keys().copied().filter(|node| *node != cell.me()).collect();
        if !others.iter().all(|node| cell.peers.is_alive(*node)) {
            return false;
        }
        self.next = Instant::now() + SURVEY_INTERVAL_PER_NODE * others.len() as u32;
        let request = wire::peer_request::upgrades::ask::KnownLevel;
        let answers = join_all(others.iter().map(|node| cell.peers.ask(*node, &request))).await;
        answers.iter().all(|answer| matches!(answer, Ok(it) if is_settled(*it, level)))
    }
}
