//! Limits concurrent handshakes and join requests, so that unauthenticated clients cannot lock out members
//! and users.
//!
//! The first packet of a connection may have a spoofed source address. QUIC's Retry makes the client validate
//! its address (RFC 9000, section 8.1.2). This costs a round trip, so it is only required while several
//! handshakes are in progress.
//!
//! When all slots are taken, a new client displaces one that is slow or holds many slots. The module is pure:
//! `now` is the time since any fixed instant.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use tokio::sync::oneshot;

/// Maximum number of concurrent handshakes.
const MAX_HANDSHAKES: usize = 64;
/// Once this many handshakes are in progress, new clients must validate their address.
const MAX_UNVALIDATED: usize = 8;
/// Maximum number of concurrent handshakes from one address.
const MAX_PER_ADDRESS: usize = 16;
/// Maximum number of open connections without a certificate.
const MAX_STRANGERS: usize = 256;
/// A client that has held its slot this long can be displaced by any other. Newer clients are protected,
/// because otherwise none would finish under load.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Tracks handshakes in progress and connections without a certificate.
#[derive(Default)]
pub(super) struct Handshakes {
    open: Places,
    strangers: Places,
}

/// What to do with the first packet of a connection.
pub(super) enum Admission {
    Begin(Permit),
    /// The client must validate its address first.
    Retry,
    /// There are too many handshakes. The client will retransmit the packet.
    Ignore,
}

/// A slot, which is released when dropped. As a future, it resolves when the slot is given to another client.
pub(super) type Permit = oneshot::Receiver<()>;

impl Handshakes {
    pub(super) fn admit(&mut self, from: IpAddr, is_validated: bool, now: Duration) -> Admission {
        let open = self.open.taken();
        if !is_validated && open.len() >= MAX_UNVALIDATED {
            return Admission::Retry;
        }
        if open.iter().filter(|place| place.from == from).count() >= MAX_PER_ADDRESS {
            return Admission::Ignore;
        }
        self.open.take(from, MAX_HANDSHAKES, now).map_or(Admission::Ignore, Admission::Begin)
    }

    /// Admits a client that completed its handshake without a certificate. Returns `None` if there are too
    /// many such clients.
    pub(super) fn admit_stranger(&mut self, from: IpAddr, now: Duration) -> Option<Permit> {
        self.strangers.take(from, MAX_STRANGERS, now)
    }
}

struct Place {
    from: IpAddr,
    since: Duration,
    holder: oneshot::Sender<()>,
}

/// The occupied slots, oldest first.
#[derive(Default)]
struct Places(Vec<Place>);

impl Places {
    fn taken(&mut self) -> &[Place] {
        self.0.retain(|place| !place.holder.is_closed());
        &self.0
    }

    fn take(&mut self, from: IpAddr, most: usize, now: Duration) -> Option<Permit> {
        if self.taken().len() >= most {
            self.0.remove(self.slot_to_evict(from, now)?);
        }
        let (holder, permit) = oneshot::channel();
        self.0.push(Place { from, since: now, holder });
        Some(permit)
    }

    /// Picks the slot to free for a new client: the oldest slot of the network that holds the most. It is
    /// only freed if its client is slow, or if that network would still hold at least as many slots as the
    /// new client's network.
    fn slot_to_evict(&self, from: IpAddr, now: Duration) -> Option<usize> {
        let mut networks = BTreeMap::<IpAddr, (usize, Reverse<usize>)>::new();
        for (at, place) in self.0.iter().enumerate() {
            networks.entry(network(place.from)).or_insert((0, Reverse(at))).0 += 1;
        }
        let own = networks.get(&network(from)).map_or(0, |(count, _)| *count);
        let (most, Reverse(oldest)) = networks.into_values().max()?;
        (most > own + 1 || now >= self.0.get(oldest)?.since + SLOW_AFTER).then_some(oldest)
    }
}

/// Groups IPv6 addresses by their /64 prefix, within which a client can choose its address freely.
fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    const START: Duration = Duration::ZERO;

    fn address(number: u32) -> IpAddr {
        Ipv4Addr::from(number).into()
    }

    fn begun(admission: Admission) -> Option<Permit> {
        if let Admission::Begin(permit) = admission { Some(permit) } else { None }
    }

    /// Returns the positions of the permits that were displaced by others.
    fn lost(permits: &mut [Permit]) -> Vec<usize> {
        (0..permits.len()).filter(|at| permits[*at].try_recv() == Err(TryRecvError::Closed)).collect()
    }

    #[test]
    fn forged_senders_take_few_places_and_one_address_not_all() {
        let mut handshakes = Handshakes::default();
        let mut begin = |from, is_validated| begun(handshakes.admit(address(from), is_validated, START));
        let forged: Vec<Permit> = (0..1_000).filter_map(|from| begin(from, false)).collect();
        assert_eq!(forged.len(), MAX_UNVALIDATED);
        let hostile: Vec<Permit> = (0..1_000).filter_map(|_| begin(5_000, true)).collect();
        assert_eq!(hostile.len(), MAX_PER_ADDRESS);
        assert!(begin(6_000, true).is_some());
        drop((forged, hostile));
        assert!(begin(7_000, false).is_some());
        assert!(handshakes.open.taken().is_empty());
    }

    #[test]
    fn some_addresses_or_one_network_of_ipv6_do_not_keep_another_client_out() {
        let hostile: [fn(u32) -> IpAddr; 2] = [|n| address(n % 4), |n| Ipv6Addr::from_bits(n.into()).into()];
        for from in hostile {
            let mut handshakes = Handshakes::default();
            let mut begin = |from| begun(handshakes.admit(from, true, START));
            let mut held: Vec<Permit> = (0..1_000).filter_map(|n| begin(from(n))).collect();
            assert_eq!(held.len(), MAX_HANDSHAKES);
            let mut user: Vec<Permit> = begin(address(6_000)).into_iter().collect();
            let _more: Vec<Permit> = (0..1_000).filter_map(|n| begin(from(n))).collect();
            assert_eq!((user.len(), lost(&mut user), lost(&mut held)), (1, vec![], vec![0]));
        }
    }

    #[test]
    fn only_slow_handshakes_are_evicted_when_unknown_peers_fill_the_table() {
        let mut handshakes = Handshakes::default();
        let mut begin = |from, now| handshakes.admit_stranger(address(from), now);
        let mut crowd: Vec<Permit> = (0..1_000).filter_map(|from| begin(from, START)).collect();
        assert_eq!((crowd.len(), lost(&mut crowd)), (MAX_STRANGERS, vec![]));
        assert!(begin(6_000, SLOW_AFTER).is_some());
        assert_eq!(lost(&mut crowd), [0]);
    }
}
