//! Distinguishes a machine that is off or disconnected from one whose agent is merely restarting or slow
//! (PROTOCOL 133).

use std::{io::ErrorKind, net::SocketAddr, time::Duration};

use agent_core::place::{MIN_SUSPICION_MS, PlacerEvent};
use tokio::{
    net::TcpStream,
    sync::{Semaphore, mpsc::UnboundedSender},
    time::timeout,
};

use crate::{peers::Peers, placer_handle::PlacerMsg};

const _: () = assert!(MIN_SUSPICION_MS as u128 == gossip::membership::MIN_SUSPICION.as_millis());

/// The timeout can be short because the kernel responds to the probe, so the machine's load hardly matters.
const PROBE_TIMEOUT: Duration = Duration::from_millis(150);
/// Limits concurrent probes. If more nodes than this are lost at once, the rest are not probed.
static PROBES: Semaphore = Semaphore::const_new(32);

/// Probes the machines of the members that `events` report as dead, and notifies the placer of each one that
/// is silent.
pub fn probe_dead(events: &[PlacerEvent], peers: &Peers, tell: &UnboundedSender<PlacerMsg>) {
    for event in events {
        if let PlacerEvent::MemberDead(node) = *event
            && let Some(addr) = peers.address(node)
        {
            let tell = tell.clone();
            tokio::spawn(async move {
                if is_silent(addr).await == Some(true) {
                    // Sending fails only if the placer's loop has ended, and then nobody needs the result.
                    let _ = tell.send(PlacerMsg::MachineSilent(node));
                }
            });
        }
    }
}

/// Returns whether the machine at `addr` is silent, or `None` if too many probes are in flight.
///
/// The probe is a TCP connection to the agent's UDP port number, which a running kernel refuses. The kernel
/// would also respond to UDP, but only once per second.
pub async fn is_silent(addr: SocketAddr) -> Option<bool> {
    let _permit = PROBES.try_acquire().ok()?;
    Some(match timeout(PROBE_TIMEOUT, TcpStream::connect(addr)).await {
        Ok(Ok(_)) => false,
        Ok(Err(error)) => matches!(error.kind(), ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable),
        Err(_) => true,
    })
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn a_machine_without_an_agent_is_not_silent() {
        assert_eq!(super::is_silent(([127, 0, 0, 1], 1).into()).await, Some(false));
    }
}
