//! Whether a member's transport still answers. It runs on membership's thread, so it answers also while the agent is busy.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::Transport;
use crate::peer::Peer;

/// Interval of the probes: twice the time for which QUIC may delay an acknowledgement.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

impl Transport {
    /// Sends empty datagrams for this long. True if no packet at all arrives from the member meanwhile, or if there is no
    /// connection to it. False also if this node itself did not run in time.
    pub async fn is_silent(&self, peer: Peer, how_long: Duration) -> bool {
        let Some(connection) = self.shared.links.get(&peer) else { return true };
        let probes = self.shared.runtime.spawn(async move {
            let end = Instant::now() + how_long;
            let received = connection.stats().udp_rx.datagrams;
            while Instant::now() < end {
                let sent = Instant::now();
                let _ = connection.send_datagram(Bytes::new());
                sleep(PROBE_INTERVAL.min(end.saturating_duration_since(sent))).await;
                if connection.stats().udp_rx.datagrams != received || sent.elapsed() > 2 * PROBE_INTERVAL {
                    return false;
                }
            }
            true
        });
        probes.await.unwrap_or(false)
    }
}
