//! The routes to one peer, and the choice between them (`probed-paths`).

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{size_check::SizeCheck, wire::Challenge};
use crate::{
    keys::PublicKey,
    peers::Peer,
    router::{directory::canonical, tunnel::IDLE_TIMEOUT},
};

pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval after a peer has not responded on any route for `SEARCH_TIME`.
const SLOW_PROBE_INTERVAL: Duration = Duration::from_secs(2);
const SEARCH_TIME: Duration = Duration::from_secs(20);
/// A response is overdue after this time plus two round trips. One overdue response starts the search for another
/// route, and two in a row end the use of a route.
const RESPONSE_TIME: Duration = Duration::from_millis(400);
/// Traffic moves only to a route that has responded within this time.
const FRESH_TIME: Duration = Duration::from_secs(1);
/// How long probes continue after the last packet.
const ACTIVE_TIME: Duration = Duration::from_secs(3);
/// Routers close an unused hole after as little as 30 seconds.
const HOLE_LIFETIME: Duration = Duration::from_secs(25);
const QUICK_PUNCHES: u32 = 4;
const STEADY_PUNCHES: u32 = 28;
const STEADY_PUNCH_INTERVAL: Duration = Duration::from_secs(5);
/// Long enough for both routers to forget an attempt that has made one of them change its port.
const SLOW_PUNCH_INTERVAL: Duration = Duration::from_secs(40);
const MAX_ROUTES: usize = 24;
const MAX_PENDING: usize = 16;
const ROUND_TRIP_SAMPLES: usize = 4;
/// The limits for envelopes that wait for a direct route. They leave room for probes and handshakes.
const MAX_HELD: usize = 8;
const MAX_HELD_BYTES: usize = 256;
const MAX_HOLD_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::router) enum Route {
    Direct(SocketAddr),
    Relay(PublicKey),
}

impl Route {
    pub(super) fn address(self) -> Option<SocketAddr> {
        match self {
            Route::Direct(address) => Some(address),
            Route::Relay(_) => None,
        }
    }

    pub(super) fn relay(self) -> Option<PublicKey> {
        match self {
            Route::Direct(_) => None,
            Route::Relay(relay) => Some(relay),
        }
    }
}

struct Pending {
    challenge: Challenge,
    sent: Instant,
}

struct Held {
    envelope: Vec<u8>,
    since: Instant,
}

/// What the probes on one route have shown.
#[derive(Default)]
struct Record {
    /// The requests since the last one that got a response.
    pending: VecDeque<Pending>,
    last_response: Option<Instant>,
    /// Where that response came from. A machine with several addresses may respond from any of them.
    source: Option<SocketAddr>,
    round_trips: VecDeque<Duration>,
}

impl Record {
    fn round_trip(&self) -> Option<Duration> {
        self.round_trips.iter().min().copied()
    }

    /// When the response to the pending request with this index becomes overdue.
    fn due(&self, index: usize) -> Option<Instant> {
        Some(self.pending.get(index)?.sent + RESPONSE_TIME + 2 * self.round_trip().unwrap_or_default())
    }

    fn works(&self, now: Instant) -> bool {
        self.last_response.is_some() && self.due(1).is_none_or(|due| now < due)
    }

    fn last_event(&self) -> Option<Instant> {
        self.last_response.max(self.pending.back().map(|pending| pending.sent))
    }
}

pub(super) struct Link {
    /// The route that packets take. It is a guess until a probe confirms it.
    pub(super) route: Route,
    /// The peer's address in the peers file.
    pub(super) listed: SocketAddr,
    /// What the peer last said about itself.
    pub(super) is_closed: bool,
    pub(super) relays: Vec<PublicKey>,
    /// The address from which the peer receives this node's packets.
    pub(super) observed: Option<SocketAddr>,
    /// The number of rounds of probes.
    pub(super) rounds: usize,
    pub(super) size_check: SizeCheck,
    records: BTreeMap<Route, Record>,
    held: VecDeque<Held>,
    /// Until when the link is probed, and until when that is for this node's own traffic.
    active_until: Instant,
    used_until: Instant,
    next_round: Instant,
    last_heard: Instant,
    punches: u32,
    next_punch: Instant,
    next_refusal: Instant,
}

impl Link {
    pub(super) fn new(peer: &Peer, route: Route, now: Instant) -> Link {
        Link {
            route,
            listed: canonical(peer.address),
            is_closed: peer.reach.is_closed,
            relays: Vec::new(),
            observed: None,
            rounds: 0,
            size_check: SizeCheck::new(route, now),
            records: BTreeMap::new(),
            held: VecDeque::new(),
            active_until: now,
            used_until: now,
            next_round: now,
            last_heard: now,
            punches: 0,
            next_punch: now,
            next_refusal: now,
        }
    }

    /// Keeps the direct routes probed. Returns whether the link was idle.
    pub(super) fn activate(&mut self, now: Instant) -> bool {
        let was_idle = now >= self.active_until;
        self.active_until = now + ACTIVE_TIME;
        was_idle
    }

    /// Notes traffic of this node's own, which may also take a relay. Returns whether the traffic has just begun.
    pub(super) fn mark_used(&mut self, now: Instant) -> bool {
        let has_begun = !self.is_used(now);
        self.activate(now);
        self.used_until = self.active_until;
        has_begun
    }

    pub(super) fn is_used(&self, now: Instant) -> bool {
        now < self.used_until
    }

    pub(super) fn works(&self, now: Instant) -> bool {
        self.records.get(&self.route).is_some_and(|record| record.works(now))
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.records.get(&self.route).and_then(|record| record.due(0)).is_some_and(|due| now >= due)
    }

    pub(super) fn round_trip(&self) -> Option<Duration> {
        self.records.get(&self.route)?.round_trip()
    }

    /// The address of the current route, if the route is direct and the peer has responded on it.
    pub(super) fn confirmed_address(&self) -> Option<SocketAddr> {
        self.records.get(&self.route)?.last_response.and(self.route.address())
    }

    /// Whether the peer has proved that it sends from this address.
    pub(super) fn has_source(&self, address: SocketAddr) -> bool {
        self.records.values().any(|record| record.source == Some(address))
    }

    pub(super) fn expiry(&self) -> Instant {
        let last_event = self.records.values().filter_map(Record::last_event).fold(self.last_heard, Ord::max);
        self.active_until.max(last_event + if self.is_closed { HOLE_LIFETIME } else { IDLE_TIMEOUT })
    }

    /// When the link next needs attention.
    pub(super) fn deadline(&self, now: Instant) -> Instant {
        if now >= self.active_until {
            return self.expiry();
        }
        let failure = self.records.get(&self.route).and_then(|record| record.due(1));
        failure.filter(|due| *due > now).map_or(self.next_round, |due| due.min(self.next_round))
    }

    pub(super) fn is_round_due(&self, now: Instant) -> bool {
        (self.next_round..self.active_until).contains(&now)
    }

    pub(super) fn begin_round(&mut self, now: Instant) {
        let is_gone = !self.works(now) && now >= self.last_heard + SEARCH_TIME;
        self.next_round = now + if is_gone { SLOW_PROBE_INTERVAL } else { PROBE_INTERVAL };
        self.rounds = self.rounds.wrapping_add(1);
    }

    /// Whether to try hole punching now. Only the leading side keeps trying, so that the pauses are real.
    pub(super) fn take_punch(&mut self, is_leading: bool, now: Instant) -> bool {
        let is_relayed = self.route.relay().is_some() && self.works(now);
        if !is_relayed || now < self.next_punch || (self.punches >= QUICK_PUNCHES && !is_leading) {
            return false;
        }
        self.punches = self.punches.saturating_add(1);
        self.next_punch = match self.punches {
            ..QUICK_PUNCHES => now,
            QUICK_PUNCHES..STEADY_PUNCHES => now + STEADY_PUNCH_INTERVAL,
            _ => now + SLOW_PUNCH_INTERVAL,
        };
        true
    }

    /// Whether to count an envelope from an unconfirmed address. A burst counts once, because it also occurs when
    /// the peer's router gets a new address.
    pub(super) fn take_refusal(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next_refusal;
        if is_due {
            self.next_refusal = now + PROBE_INTERVAL;
        }
        is_due
    }

    pub(super) fn request_sent(&mut self, route: Route, challenge: Challenge, now: Instant) {
        let pending = &mut self.records.entry(route).or_default().pending;
        if pending.len() == MAX_PENDING {
            // The first two tell since when the route has been silent.
            pending.remove(2);
        }
        pending.push_back(Pending { challenge, sent: now });
        if self.records.len() > MAX_ROUTES {
            let unused = self.records.iter().filter(|(route, _)| **route != self.route);
            if let Some((&oldest, _)) = unused.min_by_key(|(_, record)| record.last_event()) {
                self.records.remove(&oldest);
            }
        }
    }

    /// Notes a request from the peer, and returns whether its route is worth a probe in return.
    pub(super) fn request_received(&mut self, route: Route, now: Instant) -> bool {
        self.last_heard = now;
        if !self.works(now) {
            self.route = route;
        }
        let Some(record) = self.records.get(&route) else { return true };
        let is_settled = record.works(now) && (route == self.route || route.relay().is_some());
        !is_settled && record.last_event().is_none_or(|last| now >= last + RESPONSE_TIME)
    }

    /// Confirms the route of a pending request, and returns its round-trip time.
    pub(super) fn response_received(
        &mut self,
        challenge: Challenge,
        from: Route,
        now: Instant,
    ) -> Option<Duration> {
        let mut alike = self.records.iter_mut().filter(|(route, _)| route.relay() == from.relay());
        let (index, record) = alike.find_map(|(_, record)| {
            Some((record.pending.iter().position(|pending| pending.challenge == challenge)?, record))
        })?;
        let sent = record.pending.drain(..=index).next_back()?.sent;
        record.round_trips.truncate(ROUND_TRIP_SAMPLES - 1);
        record.round_trips.push_front(now.saturating_duration_since(sent));
        record.last_response = Some(now);
        record.source = from.address();
        let round_trip = record.round_trip();
        self.last_heard = now;
        if from.address().is_some() {
            self.punches = 0;
            self.next_punch = now;
        }
        self.choose(now);
        round_trip
    }

    /// Prefers the listed address, then any direct route, and otherwise changes nothing that works.
    pub(super) fn choose(&mut self, now: Instant) {
        let usable = self.records.iter().filter(|(route, record)| {
            let is_fresh = record.last_response.is_some_and(|last| now < last + FRESH_TIME);
            record.works(now) && (is_fresh || **route == self.route)
        });
        let best = usable.min_by_key(|(route, record)| {
            let is_unlisted = route.address() != Some(self.listed);
            (is_unlisted, route.relay().is_some(), **route != self.route, record.round_trip())
        });
        if let Some((route, _)) = best {
            self.route = *route;
        }
    }

    pub(super) fn hold(&mut self, envelope: &[u8], now: Instant) {
        if envelope.len() > MAX_HELD_BYTES {
            return;
        }
        if self.held.len() == MAX_HELD {
            self.held.pop_front();
        }
        self.held.push_back(Held { envelope: envelope.to_vec(), since: now });
    }

    pub(super) fn release(&mut self, now: Instant) -> impl Iterator<Item = Vec<u8>> {
        self.held.drain(..).filter(move |held| now < held.since + MAX_HOLD_TIME).map(|held| held.envelope)
    }
}
