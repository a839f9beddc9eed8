//! Detects two agents with the same key: one of them runs from a copy of the other's data directory. An agent connects
//! to the address of the suspected duplicate, which answers with its uptime. Clocks are not compared.

use std::{net::SocketAddr, time::Duration};

use quinn::{Connection, ConnectionError, VarInt};
use tokio::time::timeout;

use super::{CloseCode, Transport, accept};
use crate::tls::{CertificateIdentity, Subject};

/// For the close message after the handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Closes the connection and tells the other agent this one's uptime.
pub(super) fn turn_away(connection: &Connection, here_for: Duration) {
    let text = here_for.as_millis().to_string();
    connection.close(VarInt::from_u32(CloseCode::DuplicateNode as u32), text.as_bytes());
}

/// The uptime of the other agent, which has this node's key. If it does not tell, it counts as the older one.
pub(super) async fn age(connection: &Connection) -> Duration {
    match timeout(CLOSE_TIMEOUT, connection.closed()).await {
        Ok(ConnectionError::ApplicationClosed(close))
            if close.error_code == VarInt::from_u32(CloseCode::DuplicateNode as u32) =>
        {
            let said = std::str::from_utf8(&close.reason).ok().and_then(|text| text.parse().ok());
            said.map_or(Duration::MAX, Duration::from_millis)
        }
        _ => Duration::MAX,
    }
}

impl Transport {
    /// Time since this transport started to listen.
    pub fn uptime(&self) -> Duration {
        self.shared.begun.elapsed()
    }

    /// The uptime of an agent with this node's own key at this address. None if there is none.
    pub async fn duplicate_at(&self, addr: SocketAddr) -> Option<Duration> {
        let name = Subject::server_name(self.shared.links.me(), &self.cell());
        let connecting = match self.shared.links.renewed() {
            Some(config) => self.shared.endpoint.connect_with(config, addr, &name),
            None => self.shared.endpoint.connect(addr, &name),
        };
        let connection = timeout(super::CONNECT_TIMEOUT, connecting.ok()?).await.ok()?.ok()?;
        match accept::who(&connection, &self.cell()) {
            Some(Ok(CertificateIdentity::Node(subject))) if subject.node == self.shared.links.me() => {
                Some(age(&connection).await)
            }
            _ => None,
        }
    }
}
