//! Tells a machine that is off or cut off from one whose agent restarts or is slow (PROTOCOL 133).

use std::{io::ErrorKind, net::SocketAddr, time::Duration};

use agent_core::place::{MIN_SUSPICION_MS, PlacerEvent};
use tokio::{
    net::TcpStream,
    sync::{Semaphore, mpsc::UnboundedSender},
    time::timeout,
};

use crate::{peers::Peers, placer_handle::PlacerMsg};

const _: () = assert!(MIN_SUSPICION_MS as u128 == gossip::membership::MIN_SUSPICION.as_millis());

/// The kernel answers, so the load of the machine hardly matters.
const PROBE_TIMEOUT: Duration = Duration::from_millis(150);
/// Probes at a time. If more nodes are lost at once, the others are not probed.
static PROBES: Semaphore = Semaphore::const_new(32);

/// Probes the machines of the members that these events call dead, and tells the placer of those that are silent.
pub(crate) fn probe_dead(events: &[PlacerEvent], peers: &Peers, tell: &UnboundedSender<PlacerMsg>) {
    for event in events {
        if let PlacerEvent::MemberDead(node) = *event
            && let Some(addr) = peers.address(node)
        {
            let tell = tell.clone();
            tokio::spawn(async move {
                if is_silent(addr).await == Some(true) {
                    let _ = tell.send(PlacerMsg::MachineSilent(node));
                }
            });
        }
    }
}

/// A kernel refuses a TCP connection to the agent's UDP port. It would answer UDP, too, but only once a second.
/// None: too many probes are under way.
pub(crate) async fn is_silent(addr: SocketAddr) -> Option<bool> {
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
