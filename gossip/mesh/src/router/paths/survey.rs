//! Finds out whether this node is open, and chooses its relays (`open-nodes`).
//!
//! The node asks a few peers, its *witnesses*, to *knock*: to respond from a second port as well. A router that
//! drops unsolicited packets lets only the ordinary response through.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use ipnet::IpNet;

use super::{
    link::PROBE_INTERVAL,
    wire::{MAX_RELAYS, Openness},
};
use crate::{
    keys::PublicKey,
    peers::{Peer, Reach},
    router::directory::Directory,
};

/// The number of witnesses. Each silent one adds another, up to the maximum.
const WITNESSES: usize = 8;
const MAX_WITNESSES: usize = 32;
/// After this many responses without their knock, packet loss is no longer a plausible cause.
const MAX_MISSED_KNOCKS: u32 = 4;
/// A witness is silent after this many requests without a response.
const MAX_UNANSWERED: u32 = 6;
/// Keeps the router's hole open, and bounds the time until a relay learns the router's new address.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest pause between requests to a silent witness that could become a relay on the internet.
const PUBLIC_RETRY_INTERVAL: Duration = Duration::from_secs(5);
const REPEAT_INTERVAL: Duration = Duration::from_secs(30);
/// A working relay is replaced only by a node that is twice as near, with this margin. Each change is published.
const RELAY_MARGIN: Duration = Duration::from_millis(10);

/// What a direct response has shown.
#[derive(Clone, Copy)]
pub(super) struct Report {
    pub(super) source: SocketAddr,
    pub(super) openness: Openness,
    pub(super) round_trip: Duration,
    /// This node's address as the witness sees it, and as its peers file has it.
    pub(super) observed: SocketAddr,
    pub(super) listed: SocketAddr,
    pub(super) has_knock: bool,
}

impl Report {
    /// Whether the witness may be on this node's side of the router, so that its knock proves nothing.
    fn is_from_neighbour(&self) -> bool {
        let own = self.observed.ip();
        let subnet = IpNet::new(own, if own.is_ipv4() { 24 } else { 56 });
        is_private(own) || subnet.is_ok_and(|subnet| subnet.contains(&self.source.ip()))
    }
}

struct Witness {
    peer: Peer,
    report: Option<Report>,
    /// Whether a knock arrived in the last finished test.
    has_knocked: Option<bool>,
    /// The number of missed knocks, while a test is running.
    test: Option<u32>,
    unanswered: u32,
    next_request: Option<Instant>,
}

impl Witness {
    fn new(peer: Peer, now: Instant) -> Witness {
        Witness {
            peer,
            report: None,
            has_knocked: None,
            test: Some(0),
            unanswered: 0,
            next_request: Some(now),
        }
    }

    fn is_silent(&self) -> bool {
        self.unanswered >= MAX_UNANSWERED
    }

    fn is_blocked(&self) -> bool {
        self.has_knocked == Some(false)
    }

    fn is_outside(&self) -> bool {
        self.is_blocked() || self.report.is_some_and(|report| !report.is_from_neighbour())
    }

    /// The address, other than the listed one, at which the witness reaches this node from outside.
    fn other_address(&self) -> Option<SocketAddr> {
        let report = self.report?;
        let is_other_family = report.observed.is_ipv4() != report.listed.is_ipv4();
        (report.observed != report.listed && (self.is_outside() || is_other_family))
            .then_some(report.observed)
    }

    fn can_relay(&self) -> bool {
        let is_open = self.report.is_some_and(|report| match report.openness {
            Openness::Open => true,
            Openness::Untested => self.is_outside(),
            Openness::Closed => false,
        });
        is_open && !self.peer.is_worker
    }

    fn retry_interval(&self, is_relay: bool) -> Duration {
        let limit = if is_relay {
            KEEPALIVE_INTERVAL
        } else if is_public(&self.peer) {
            PUBLIC_RETRY_INTERVAL
        } else {
            REPEAT_INTERVAL
        };
        let factor = 2_u32.saturating_pow(self.unanswered.saturating_sub(MAX_UNANSWERED));
        PROBE_INTERVAL.saturating_mul(factor).min(limit)
    }
}

pub(super) struct Request {
    pub(super) witness: PublicKey,
    pub(super) has_knock: bool,
}

pub(super) struct Survey {
    /// The peers that may become witnesses, with the most promising relays first.
    ranking: Vec<PublicKey>,
    witnesses: BTreeMap<PublicKey, Witness>,
    pub(super) openness: Openness,
    pub(super) relays: BTreeSet<PublicKey>,
    last_start: Instant,
}

impl Survey {
    pub(super) fn new(now: Instant) -> Survey {
        Survey {
            ranking: Vec::new(),
            witnesses: BTreeMap::new(),
            openness: Openness::Untested,
            relays: BTreeSet::new(),
            last_start: now,
        }
    }

    pub(super) fn set_peers(&mut self, me: PublicKey, directory: &Directory, now: Instant) {
        let mut peers: Vec<_> = directory.peers().collect();
        // Each node begins with the keys after its own, which spreads the load over the cell.
        peers.sort_by_cached_key(|(key, peer)| {
            (!self.relays.contains(key), peer.reach.is_closed, peer.is_worker, !is_public(peer), **key < me)
        });
        self.ranking = peers.into_iter().take(MAX_WITNESSES).map(|(key, _)| *key).collect();
        self.witnesses.retain(|key, witness| {
            let Some(peer) = directory.peer(key) else { return false };
            if mem::replace(&mut witness.peer, peer.clone()) != *peer {
                witness.unanswered = witness.unanswered.min(MAX_UNANSWERED);
                witness.next_request = Some(now);
            }
            self.ranking.contains(key)
        });
        self.recruit(directory, now);
        self.conclude(now);
    }

    fn recruit(&mut self, directory: &Directory, now: Instant) {
        let silent = self.witnesses.values().filter(|witness| witness.is_silent()).count();
        for key in self.ranking.iter().take(WITNESSES + silent) {
            if let Some(peer) = directory.peer(key) {
                self.witnesses.entry(*key).or_insert_with(|| Witness::new(peer.clone(), now));
            }
        }
    }

    /// Repeats the tests, unless they are recent. The old results count until there are new ones.
    pub(super) fn repeat(&mut self, now: Instant) {
        if now < self.last_start + REPEAT_INTERVAL {
            return;
        }
        self.last_start = now;
        for witness in self.witnesses.values_mut() {
            witness.test.get_or_insert(0);
            witness.next_request = Some(now);
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let repetition = self.is_behind_router().then(|| self.last_start + REPEAT_INTERVAL);
        self.witnesses.values().filter_map(|witness| witness.next_request).chain(repetition).min()
    }

    /// Returns the requests that are due.
    pub(super) fn tick(&mut self, directory: &Directory, now: Instant) -> Vec<Request> {
        if self.is_behind_router() {
            self.repeat(now);
        }
        self.recruit(directory, now);
        let mut requests = Vec::new();
        for (key, witness) in &mut self.witnesses {
            if witness.next_request.is_some_and(|due| due <= now) {
                witness.unanswered = witness.unanswered.saturating_add(1);
                witness.next_request = Some(now + witness.retry_interval(self.relays.contains(key)));
                requests.push(Request { witness: *key, has_knock: witness.test.is_some() });
            }
        }
        self.conclude(now);
        requests
    }

    pub(super) fn knock_received(&mut self, peer: PublicKey, now: Instant) {
        let Some(witness) = self.witnesses.get_mut(&peer) else { return };
        witness.has_knocked = Some(true);
        witness.test = None;
        self.conclude(now);
    }

    pub(super) fn response_received(&mut self, peer: PublicKey, report: Report, now: Instant) {
        let Some(witness) = self.witnesses.get_mut(&peer) else { return };
        if witness.report.replace(report).is_some_and(|last| last.observed != report.observed) {
            witness.test = Some(0);
        }
        witness.unanswered = 0;
        witness.test = witness.test.map(|missed| missed + u32::from(report.has_knock));
        if witness.test.take_if(|missed| *missed >= MAX_MISSED_KNOCKS).is_some() {
            witness.has_knocked = Some(false);
        }
        let soon = now + PROBE_INTERVAL;
        witness.next_request = witness.test.map(|_| witness.next_request.map_or(soon, |due| due.min(soon)));
        self.conclude(now);
    }

    /// Even a node that counts as open needs keep-alives then, because some routers admit every port of a machine
    /// that they have recently sent to.
    fn is_behind_router(&self) -> bool {
        self.witnesses.values().any(|witness| witness.is_blocked() || witness.other_address().is_some())
    }

    fn conclude(&mut self, now: Instant) {
        let outside = self.witnesses.values().filter(|witness| witness.is_outside() && !witness.is_silent());
        // Workers are less trusted, so they cannot outvote a full node.
        let has_full_node =
            outside.clone().any(|witness| !witness.peer.is_worker && witness.has_knocked.is_some());
        let counted = outside.filter(|witness| !(has_full_node && witness.peer.is_worker));
        let results: Vec<bool> = counted.filter_map(|witness| witness.has_knocked).collect();
        let knocks = results.iter().filter(|has_knocked| **has_knocked).count();
        if !results.is_empty() {
            self.openness = if 2 * knocks >= results.len() { Openness::Open } else { Openness::Closed };
        } else if !self.witnesses.values().any(Witness::is_outside) {
            self.openness = Openness::Untested;
        }
        self.relays = if self.is_behind_router() { self.nearest_relays() } else { BTreeSet::new() };
        for relay in &self.relays {
            if let Some(witness) = self.witnesses.get_mut(relay) {
                witness.next_request.get_or_insert(now + KEEPALIVE_INTERVAL);
            }
        }
    }

    /// A silent relay stays until there is a replacement, because the fault may be on this node's side.
    fn nearest_relays(&self) -> BTreeSet<PublicKey> {
        let mut able: Vec<_> = self.witnesses.iter().filter(|(_, witness)| witness.can_relay()).collect();
        able.sort_by_key(|(key, witness)| {
            let round_trip = witness.report.map(|report| report.round_trip).unwrap_or_default();
            let cost = if self.relays.contains(key) { round_trip } else { 2 * round_trip + RELAY_MARGIN };
            (witness.is_silent(), cost)
        });
        able.into_iter().take(MAX_RELAYS).map(|(key, _)| *key).collect()
    }

    /// The peers to try as relays when the usual ones do not help.
    pub(super) fn spare_relays(&self) -> impl Iterator<Item = PublicKey> {
        let spare = self.witnesses.iter().filter(|(_, witness)| {
            let is_closed = witness
                .report
                .map_or(witness.peer.reach.is_closed, |report| report.openness == Openness::Closed);
            !is_closed && !witness.peer.is_worker && !witness.is_silent()
        });
        spare.map(|(key, _)| *key)
    }

    /// The reports of the relays that respond, or the last reports if none does.
    fn relay_reports(&self) -> Vec<Report> {
        let relays = self.relays.iter().filter_map(|relay| self.witnesses.get(relay));
        let are_all_silent = relays.clone().all(Witness::is_silent);
        relays.filter(|relay| are_all_silent || !relay.is_silent()).filter_map(|relay| relay.report).collect()
    }

    pub(super) fn outer_addresses(&self) -> Vec<SocketAddr> {
        let addresses: BTreeSet<_> = if self.openness == Openness::Closed {
            self.relay_reports().iter().map(|report| report.observed).collect()
        } else {
            self.witnesses.values().filter_map(Witness::other_address).collect()
        };
        addresses.into_iter().take(MAX_RELAYS).collect()
    }

    /// With a single relay, the only sign is that the router has not kept the node's own port.
    fn has_random_ports(&self) -> bool {
        match self.relay_reports().as_slice() {
            [one, two] if one.observed.ip() == two.observed.ip() => one.observed != two.observed,
            reports => reports.iter().any(|report| report.observed.port() != report.listed.port()),
        }
    }

    pub(super) fn reach(&self) -> Option<Reach> {
        let is_tested = |witness: &Witness| witness.has_knocked.is_some() && witness.report.is_some();
        let is_finished = self.witnesses.values().any(is_tested)
            && self.witnesses.values().all(|witness| is_tested(witness) || witness.is_silent());
        let is_closed = self.openness == Openness::Closed;
        (is_finished || self.openness != Openness::Untested).then(|| Reach {
            is_closed,
            outer_addresses: self.outer_addresses(),
            relays: self.relays.iter().copied().collect(),
            has_random_ports: is_closed && self.has_random_ports(),
        })
    }
}

fn is_public(peer: &Peer) -> bool {
    let mut addresses = peer.reach.outer_addresses.iter().chain([&peer.address]);
    !peer.reach.is_closed && addresses.any(|address| !is_private(address.ip()))
}

fn is_private(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let is_carrier_nat = matches!(ip.octets(), [100, 64..128, ..]);
            ip.is_private() || ip.is_loopback() || ip.is_link_local() || is_carrier_nat
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback() || ip.is_unicast_link_local(),
    }
}
