//! The placer's connection to one member, and how long that member may be silent.

use ledger::Ledger;
use placement::view::{NodeStatus, NodeView};
use wire::SessionId;

use super::{Active, PlacerConfig};

/// Membership declares a member dead after it has been suspected for at least this long.
pub const MIN_SUSPICION_MS: u64 = 800;
/// The maximum number of sessions with live nodes that are opened concurrently (PROTOCOL paced-failover).
pub const MAX_OPENING_SESSIONS: usize = 64;

/// A node whose turn it is in an upgrade may be silent for this long: its new agent may need three starts
/// (PROTOCOL upgrade-turn).
const UPGRADE_SILENCE_MS: u64 = 60_000;

/// The connection to one member.
#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) session: Option<SessionId>,
    /// Number of the next report; 0 before the full report.
    pub(super) next: u64,
    /// The monotonic time of the member's last message, initially that of the activation. The timeout for
    /// gone nodes counts from here (PROTOCOL node-gone).
    pub(super) heard_ms: u64,
    /// Monotonic time at which membership declared it dead.
    pub(super) dead_ms: Option<u64>,
    /// Whether `MachineSilent` was received after the member was declared dead.
    pub(super) machine_silent: bool,
    /// It is the node's turn in an upgrade.
    pub(super) upgrading: bool,
    /// Like `heard_ms`, but the end of a session does not count.
    pub(super) traffic_ms: u64,
    /// The monotonic time of the oldest unanswered offer.
    pub(super) offered_ms: Option<u64>,
}

impl Link {
    /// Returns when the node will count as disconnected or gone if it stays silent. If nodes have to queue
    /// for their first session, `turn_ms` is when the placer last opened one.
    pub(super) fn deadline(&self, node: &NodeView, config: &PlacerConfig, turn_ms: u64) -> Option<u64> {
        let silent = |since: u64| since.saturating_add(config.silent_after_ms);
        // Silence alone must not end a longer `lost-after` early (PROTOCOL node-gone).
        let gone = |since: u64| silent(since).max(since.saturating_add(config.lost_after_ms));
        match (self.session, node.status) {
            (None, NodeStatus::Gone) => None,
            (None, _) if self.upgrading && !self.machine_silent => {
                Some(self.heard_ms.saturating_add(UPGRADE_SILENCE_MS.max(config.lost_after_ms)))
            }
            // The node may still be queued, because only a limited number of sessions open at once
            // (PROTOCOL paced-failover).
            (None, NodeStatus::NotReported) if self.dead_ms.is_none() => {
                Some(gone(self.heard_ms.max(turn_ms)))
            }
            // A live session has precedence over membership (PROTOCOL node-gone).
            (None, _) => {
                // If the whole machine is silent, `lost-after` counts from the suspicion instead of the
                // verdict (PROTOCOL silent-machine).
                let since = |dead_ms: u64| match self.machine_silent {
                    true => dead_ms.saturating_sub(MIN_SUSPICION_MS).max(self.traffic_ms),
                    false => dead_ms.max(self.heard_ms),
                };
                let verdict = self.dead_ms.map(|at| since(at).saturating_add(config.lost_after_ms));
                Some(gone(self.heard_ms).min(verdict.unwrap_or(u64::MAX)))
            }
            (Some(_), NodeStatus::Live) => {
                // The session to a dead node that came back and died again may never end by itself.
                let quiet = self.dead_ms.map(|at| silent(at.max(self.heard_ms)));
                self.offered_ms.map(silent).into_iter().chain(quiet).min()
            }
            (Some(_), _) => Some(gone(self.heard_ms)),
        }
    }
}

impl Active {
    /// Updates which nodes are currently being upgraded, according to the new ledger.
    pub(super) fn apply_upgrade(&mut self, ledger: &Ledger) {
        for id in
            [&*self.ledger, ledger].iter().filter_map(|it| it.running_upgrade()).flat_map(|it| &it.turn.nodes)
        {
            if let Some(link) = self.links.get_mut(id) {
                link.upgrading = ledger.is_upgrading(*id);
                self.watched.insert(*id);
            }
        }
    }
}
