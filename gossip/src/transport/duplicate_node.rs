//! Detects two agents with the same key: one of them runs from a copy of the other's data directory. An agent connects
//! to the address of the suspected duplicate, which answers with its uptime. Clocks are not compared.

use std::{net::SocketAddr, time::Duration};

use quinn::Connection;
use tokio::time::timeout;

use super::{CloseCode, Transport, accept, connect};
use crate::tls::Subject;

/// How long to wait for the close message after the handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often two uptimes are compared if they differ by less than the comparison takes.
const MAX_COMPARISONS: usize = 8;

/// Closes the connection and tells the other agent this one's uptime.
pub(super) fn turn_away(connection: &Connection, here_for: Duration) {
    CloseCode::DuplicateNode.close(connection, &here_for.as_millis().to_string());
}

/// Returns the uptime of the other agent that has this node's key. An agent that does not report its uptime
/// is treated as the older one.
pub(super) async fn age(connection: &Connection) -> Duration {
    let ended = timeout(CLOSE_TIMEOUT, connection.closed()).await.ok();
    let age_ms = ended.and_then(|ended| CloseCode::DuplicateNode.reason(&ended)?.parse().ok());
    age_ms.map_or(Duration::MAX, Duration::from_millis)
}

impl Transport {
    /// Time since this transport started to listen.
    pub fn uptime(&self) -> Duration {
        self.shared.begun.elapsed()
    }

    /// Returns whether the agent with this node's key at `addr` started before this one, or `None` if there is none.
    pub async fn is_duplicate_older(&self, addr: SocketAddr) -> Option<bool> {
        for _ in 0..MAX_COMPARISONS {
            // The other agent reads its uptime at some moment between these two readings.
            let before = self.uptime();
            let other = self.duplicate_at(addr).await?;
            let after = self.uptime();
            if !(before..after).contains(&other) {
                return Some(other >= after);
            }
        }
        // In doubt, this agent continues, so that the two never both give up.
        Some(false)
    }

    /// Checks whether an agent with this node's key is listening on `addr`, and returns its uptime if so.
    async fn duplicate_at(&self, addr: SocketAddr) -> Option<Duration> {
        let (cell, config) = self.shared.trusted.borrow().dialling();
        let name = Subject::server_name(self.shared.links.me, &cell);
        let connection = connect(&self.shared.endpoint, config, addr, &name, addr).await.ok()?;
        let is_me = accept::server_node(&connection, &self.cell()) == Ok(self.shared.links.me);
        if !is_me {
            return None;
        }
        let age = age(&connection).await;
        // An agent that finds that it has dialled itself closes the connection with this code.
        let is_gone = connection.close_reason().is_some_and(|ended| CloseCode::Done.reason(&ended).is_some());
        (!is_gone).then_some(age)
    }
}
