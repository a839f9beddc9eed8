//! Probes whether a member's transport still responds. The transport runs on the membership thread, so it
//! responds even while the agent is busy.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{Transport, links::received};
use crate::peer::Peer;

/// Interval between probes: twice QUIC's maximum acknowledgement delay.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

impl Transport {
    /// Whether the path to a member leads through the mesh or through the member's router. Such a path is silent
    /// for a while when it changes (PROTOCOL far-members).
    pub(crate) fn may_reroute(&self, peer: Peer) -> bool {
        let detours = self.shared.links.detours(&peer);
        let Some(connected) = self.connected_address(peer.id) else { return detours.is_closed };
        let is_in_mesh = detours.mesh.is_some_and(|mesh| mesh.ip() == connected.ip());
        is_in_mesh || (detours.is_closed && connected.ip() != peer.addr.ip().to_canonical())
    }

    /// Sends empty datagrams for `how_long`. Returns `true` if no packet arrives from the member in that
    /// time, or if there is no connection to it. Returns `false` if this node itself stalled during the
    /// check. The check lasts at least two round trips, so that a far member can respond.
    pub async fn is_silent(&self, peer: Peer, how_long: Duration) -> bool {
        let Some(connection) = self.shared.links.get(&peer) else { return true };
        let how_long = how_long.max(self.round_trip(peer.id).unwrap_or_default() * 2);
        let probes = self.shared.runtime.spawn(async move {
            let end = Instant::now() + how_long;
            let before = received(&connection);
            while Instant::now() < end {
                let sent = Instant::now();
                // If the connection is broken, nothing arrives and the member counts as silent.
                let _ = connection.send_datagram(Bytes::new());
                sleep(PROBE_INTERVAL.min(end.saturating_duration_since(sent))).await;
                if received(&connection) != before || sent.elapsed() > 2 * PROBE_INTERVAL {
                    return false;
                }
            }
            true
        });
        probes.await.unwrap_or(false)
    }
}
