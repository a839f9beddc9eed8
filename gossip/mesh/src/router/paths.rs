//! How datagrams reach a peer: directly, or through a relay. Sessions do not depend on the path, so it can change
//! at any time. Unlike in plain WireGuard, only probes change it, so nobody can divert traffic by resending a
//! captured packet.

mod contacts;
mod link;
mod probing;
mod size_check;
mod survey;
#[cfg(test)]
mod tests;
mod wire;

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::{Duration, Instant},
};

use ipnet::Ipv4Net;

use self::{
    contacts::{Contacts, TAG_BYTES},
    link::Link,
    survey::Survey,
    wire::{Body, Envelope, FROM_RELAY, PROBE, TO_RELAY},
};
use super::{
    Output, Rejection,
    directory::{Directory, canonical},
};
use crate::{
    keys::{PrivateKey, PublicKey},
    peers::{Peer, Peers, Reach},
    router::Router,
    status::{PathStatus, Status},
};

pub(super) use self::link::Route;

/// Timers that are closer together than this run together, because each run looks at all links.
const MIN_TICK: Duration = Duration::from_millis(50);

/// What every step needs from the router.
pub(super) struct Context<'a> {
    pub(super) directory: &'a Directory,
    pub(super) now: Instant,
    pub(super) output: &'a mut dyn Output,
}

/// What remains to be done with a received datagram.
pub(super) enum Received<'a> {
    Nothing,
    /// The route to this peer has changed.
    NewRoute(PublicKey),
    WireGuard {
        message: &'a [u8],
        relayed: Option<Relayed>,
    },
}

#[derive(Clone, Copy)]
pub(super) struct Relayed {
    pub(super) relay: PublicKey,
    /// The original sender, according to the relay.
    pub(super) sender: PublicKey,
}

pub(super) struct Paths {
    me: PublicKey,
    contacts: Contacts,
    /// Only peers with recent traffic or probes have a link.
    links: BTreeMap<PublicKey, Link>,
    by_source: BTreeMap<SocketAddr, PublicKey>,
    survey: Survey,
    next_tick: Option<Instant>,
    last_tick: Option<Instant>,
    /// Saves an allocation for each envelope.
    buffer: Vec<u8>,
}

impl Paths {
    /// `seed` must be random, so that no response to an earlier worker is valid for this one.
    pub(super) fn new(key: PrivateKey, seed: u64, directory: &Directory, now: Instant) -> Paths {
        let mut paths = Paths {
            me: key.public(),
            contacts: Contacts::new(key, seed),
            links: BTreeMap::new(),
            by_source: BTreeMap::new(),
            survey: Survey::new(now),
            next_tick: None,
            last_tick: None,
            buffer: Vec::new(),
        };
        paths.set_peers(directory, now);
        paths
    }

    pub(super) fn set_peers(&mut self, directory: &Directory, now: Instant) {
        self.contacts.retain_members(directory);
        self.by_source.retain(|_, peer| directory.peer(peer).is_some());
        self.links.retain(|key, link| {
            let Some(peer) = directory.peer(key) else { return false };
            let listed = canonical(peer.address);
            if listed != link.listed && (link.route == Route::Direct(link.listed) || !link.works(now)) {
                *link = Link::new(peer, Route::Direct(listed), now);
            }
            link.listed = listed;
            // The link may be older than the peer's report, whose outer addresses must not be probed early.
            link.is_closed |= peer.reach.is_closed;
            link.route.relay().is_none_or(|relay| directory.peer(&relay).is_some())
        });
        self.survey.set_peers(self.me, directory, now);
        self.wake_at(now);
    }

    /// Continues on the routes of the last worker, which the peers file does not contain.
    pub(super) fn resume(&mut self, last: &Status, context: &mut Context) {
        let direct = last.learned_addresses.iter().map(|(peer, address)| (*peer, Route::Direct(*address)));
        let relayed = last.paths.iter().filter_map(|(peer, path)| Some((*peer, Route::Relay(path.relay?))));
        for (peer, route) in direct.chain(relayed) {
            if let Some(link) = self.link(peer, context) {
                link.route = route;
                self.request(peer, route, Body::default(), context);
            }
        }
    }

    /// The link to a member, which is created if necessary.
    fn link(&mut self, key: PublicKey, context: &Context) -> Option<&mut Link> {
        if !self.links.contains_key(&key) {
            let peer = context.directory.peer(&key)?;
            let relays = peer.reach.relays.iter().filter(|relay| context.directory.may_relay(relay));
            let relay =
                relays.max_by_key(|relay| self.links.get(relay).is_some_and(|link| link.works(context.now)));
            let route = match relay {
                Some(relay) if peer.reach.is_closed => Route::Relay(*relay),
                _ => Route::Direct(canonical(peer.address)),
            };
            let link = Link::new(peer, route, context.now);
            self.wake_at(link.expiry());
            self.links.insert(key, link);
        }
        self.links.get_mut(&key)
    }

    /// Sends one of WireGuard's messages on the best known route.
    pub(super) fn transmit(&mut self, peer: PublicKey, message: &[u8], context: &mut Context) {
        let Some(link) = self.link(peer, context) else { return };
        let route = link.route;
        if link.mark_used(context.now) {
            // The probe goes first, because it shows the peer where to respond to a handshake.
            self.probe_round(peer, context);
        }
        self.transmit_on(route, peer, message, context);
    }

    pub(super) fn transmit_on(
        &mut self,
        route: Route,
        peer: PublicKey,
        datagram: &[u8],
        context: &mut Context,
    ) {
        match route {
            Route::Direct(address) => context.output.transmit(address, datagram),
            Route::Relay(relay) => self.send_envelope(TO_RELAY, relay, peer, datagram, context),
        }
    }

    /// Envelopes go only to addresses at which a member has responded (`member-relays`).
    fn send_envelope(
        &mut self,
        kind: u8,
        to: PublicKey,
        far_end: PublicKey,
        content: &[u8],
        context: &mut Context,
    ) {
        if self.link(to, context).is_some_and(|link| link.activate(context.now)) {
            self.probe_round(to, context);
        }
        let Some(link) = self.links.get_mut(&to) else { return };
        Envelope { kind, ticket: self.contacts.of(to).ticket, far_end: far_end.id(), content }
            .write(&mut self.buffer);
        match link.confirmed_address() {
            Some(address) => context.output.transmit(address, &self.buffer),
            None => link.hold(&self.buffer, context.now),
        }
    }

    pub(super) fn receive<'a>(
        &mut self,
        from: SocketAddr,
        datagram: &'a [u8],
        context: &mut Context,
    ) -> Result<Received<'a>, Rejection> {
        match datagram {
            [1..=4, 0, 0, 0, ..] => Ok(Received::WireGuard { message: datagram, relayed: None }),
            [PROBE, 0, 0, 0, ..] => self.receive_probe(Route::Direct(canonical(from)), datagram, context),
            [TO_RELAY, 0, 0, 0, ..] => {
                self.forward(canonical(from), datagram, context).map(|()| Received::Nothing)
            }
            [FROM_RELAY, 0, 0, 0, ..] => self.open_envelope(datagram, context),
            // These types are reserved for newer versions.
            [8..=15, 0, 0, 0, ..] => Ok(Received::Nothing),
            _ => Err(Rejection::Forged),
        }
    }

    fn forward(&mut self, from: SocketAddr, datagram: &[u8], context: &mut Context) -> Result<(), Rejection> {
        let envelope = Envelope::parse(datagram).ok_or(Rejection::NotRelayed)?;
        let sender = self.contacts.holder(envelope.ticket).ok_or(Rejection::NotRelayed)?;
        let link = self.link(sender, context).ok_or(Rejection::NotRelayed)?;
        match context.directory.key_of(envelope.far_end) {
            Some(recipient) if recipient != sender && link.has_source(from) => {
                self.send_envelope(FROM_RELAY, recipient, sender, envelope.content, context);
                Ok(())
            }
            _ if link.take_refusal(context.now) => Err(Rejection::NotRelayed),
            _ => Ok(()),
        }
    }

    /// The source address does not matter here, because the original sender has authenticated the content.
    fn open_envelope<'a>(
        &mut self,
        datagram: &'a [u8],
        context: &mut Context,
    ) -> Result<Received<'a>, Rejection> {
        let envelope = Envelope::parse(datagram).ok_or(Rejection::Forged)?;
        let relay = self.contacts.holder(envelope.ticket).filter(|relay| context.directory.may_relay(relay));
        let relay = relay.ok_or(Rejection::UnknownSender)?;
        if envelope.content.starts_with(&[PROBE]) {
            return self.receive_probe(Route::Relay(relay), envelope.content, context);
        }
        let sender = context.directory.key_of(envelope.far_end).ok_or(Rejection::UnknownSender)?;
        Ok(Received::WireGuard { message: envelope.content, relayed: Some(Relayed { relay, sender }) })
    }

    fn wake_at(&mut self, time: Instant) {
        let time = self.last_tick.map_or(time, |last| time.max(last + MIN_TICK));
        self.next_tick = Some(self.next_tick.map_or(time, |next| next.min(time)));
    }

    pub(super) fn next_tick(&self) -> Option<Instant> {
        self.next_tick
    }

    /// Runs the timers if they are due.
    pub(super) fn tick(&mut self, context: &mut Context) {
        let now = context.now;
        if self.next_tick.take_if(|due| *due <= now).is_none() {
            return;
        }
        self.last_tick = Some(now);
        self.links.retain(|_, link| now < link.expiry());
        self.by_source
            .retain(|source, peer| self.links.get(peer).is_some_and(|link| link.has_source(*source)));
        let mut due = Vec::new();
        for (peer, link) in &mut self.links {
            link.choose(now);
            if link.is_round_due(now) {
                due.push(*peer);
            }
        }
        for peer in due {
            self.probe_round(peer, context);
        }
        for request in self.survey.tick(context.directory, now) {
            self.probe_directly(request.witness, request.has_knock, context);
        }
        if let Some(next) =
            self.links.values().map(|link| link.deadline(now)).chain(self.survey.deadline()).min()
        {
            self.wake_at(next);
        }
    }

    /// The peer that has responded from `address`.
    pub(super) fn peer_at(&self, address: SocketAddr) -> Option<PublicKey> {
        self.by_source.get(&canonical(address)).copied()
    }

    pub(super) fn round_trip(&self, peer: &PublicKey) -> Option<Duration> {
        self.links.get(peer)?.round_trip()
    }

    pub(super) fn reach(&self) -> Option<Reach> {
        self.survey.reach()
    }

    pub(super) fn status(&self, peer: &PublicKey, now: Instant) -> Option<PathStatus> {
        let link = self.links.get(peer).filter(|link| link.works(now))?;
        let round_trip_us = link.round_trip().and_then(|time| time.as_micros().try_into().ok());
        Some(PathStatus { relay: link.route.relay(), round_trip_us })
    }

    /// See [`Status::learned_addresses`].
    pub(super) fn learned_addresses(&self) -> BTreeMap<PublicKey, SocketAddr> {
        self.links.iter().filter_map(|(peer, link)| Some((*peer, link.confirmed_address()?))).collect()
    }
}

// The fuzz target `mesh`. Random bytes never pass authentication, so the input instead directs three routers, and
// changes the datagrams between them.

const NODES: [u8; 3] = [0, 1, 2];
/// The only node that sends IP packets, and the only worker.
const WORKER: u8 = 1;
const MAX_STEPS: usize = 64;

/// For the fuzzer. Each step of the input has a byte for its kind, two nodes, a length, and data of that length.
pub fn fuzz(mut input: &[u8]) {
    let mut cell = Cell::new();
    for _ in 0..MAX_STEPS {
        let Some((&[kind, from, to, length], rest)) = input.split_first_chunk::<4>() else { return };
        let Some((data, rest)) = rest.split_at_checked(length.into()) else { return };
        input = rest;
        match kind % 7 {
            0 => cell.receive(address(from), to % 3, data),
            1 => cell.send_packet(to % 3, data),
            2 => cell.send_probe(from % 3, to % 3, data.first().map(|relay| relay % 3)),
            3 => cell.pass_next(data),
            4 => (0..MAX_STEPS).for_each(|_| cell.pass_next(&[])),
            5 => cell.network.datagrams.clear(),
            _ => cell.wait(Duration::from_millis(u16::from_be_bytes([from, to]).into())),
        }
    }
}

fn address(node: u8) -> SocketAddr {
    ([192, 0, node, 1], 7411).into()
}

fn blocks(node: u8) -> Vec<Ipv4Net> {
    vec![Ipv4Net::new_assert([10, 20, node, 0].into(), 24)]
}

struct Cell {
    keys: [PublicKey; 3],
    routers: [Router; 3],
    network: Network,
    now: Instant,
}

impl Cell {
    fn new() -> Cell {
        let now = Instant::now();
        let keys = NODES.map(|node| PrivateKey::derive(&[node]).public());
        let peer = |node: u8| Peer {
            address: address(node),
            epoch: 1,
            blocks: blocks(node),
            is_worker: node == WORKER,
            reach: Reach::default(),
        };
        let routers = NODES.map(|node| {
            let others = NODES.into_iter().filter(|other| *other != node);
            let peers = others.map(|other| (keys[usize::from(other)], peer(other))).collect();
            Router::new(Peers { private_key: PrivateKey::derive(&[node]), blocks: blocks(node), peers }, now)
        });
        Cell { keys, routers, network: Network::default(), now }
    }

    fn receive(&mut self, from: SocketAddr, to: u8, datagram: &[u8]) {
        self.routers[usize::from(to)].receive(from, datagram, self.now, self.network.at(to));
    }

    /// Encrypts any bytes, without the checks of an honest sender.
    fn send_packet(&mut self, to: u8, packet: &[u8]) {
        let now = self.now;
        let router = &mut self.routers[usize::from(WORKER)];
        router.with_tunnel(
            self.keys[usize::from(to)],
            now,
            self.network.at(WORKER),
            |tunnel, local, output| tunnel.send(packet, local, now, output),
        );
    }

    fn send_probe(&mut self, from: u8, to: u8, relay: Option<u8>) {
        let peer = self.keys[usize::from(to)];
        let route =
            relay.map_or(Route::Direct(address(to)), |relay| Route::Relay(self.keys[usize::from(relay)]));
        let router = &mut self.routers[usize::from(from)];
        let mut context =
            Context { directory: &router.directory, now: self.now, output: self.network.at(from) };
        if router.paths.link(peer, &context).is_some() {
            router.paths.request(
                peer,
                route,
                Body { punch: vec![address(from)], ..Body::default() },
                &mut context,
            );
        }
    }

    /// Passes the oldest datagram on, with these bits flipped. A probe is signed again, as a hostile member would do.
    fn pass_next(&mut self, flips: &[u8]) {
        let Some(Datagram { from, to, mut bytes }) = self.network.datagrams.pop_front() else { return };
        bytes.iter_mut().zip(flips).for_each(|(byte, flip)| *byte ^= flip);
        if bytes.starts_with(&[PROBE]) {
            bytes.truncate(bytes.len().saturating_sub(TAG_BYTES));
            bytes = self.routers[usize::from(from)].paths.contacts.of(self.keys[usize::from(to)]).sign(bytes);
        }
        self.receive(address(from), to, &bytes);
    }

    fn wait(&mut self, time: Duration) {
        self.now += time;
        for (node, router) in NODES.into_iter().zip(&mut self.routers) {
            router.tick(self.now, self.network.at(node));
            router.status(self.now);
        }
    }
}

struct Datagram {
    from: u8,
    to: u8,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct Network {
    /// The node whose router is running.
    node: u8,
    datagrams: VecDeque<Datagram>,
}

impl Network {
    fn at(&mut self, node: u8) -> &mut Network {
        self.node = node;
        self
    }
}

impl Output for Network {
    fn transmit(&mut self, to: SocketAddr, datagram: &[u8]) {
        if let Some(to) = NODES.into_iter().find(|node| address(*node) == to) {
            self.datagrams.push_back(Datagram { from: self.node, to, bytes: datagram.to_vec() });
        }
    }

    fn transmit_short(&mut self, _: SocketAddr, _: &[u8]) {}

    fn knock(&mut self, to: SocketAddr, datagram: &[u8]) {
        self.transmit(to, datagram);
    }

    fn deliver(&mut self, packet: &[u8]) {
        assert_eq!(packet[12..15], [10, 20, WORKER], "the source is forged");
        assert_eq!(packet[16..19], [10, 20, self.node], "the packet is for another node");
    }
}

#[cfg(test)]
mod fuzzing_tests {
    use std::{fs, io};

    #[test]
    fn the_fuzz_corpus_is_read_without_a_panic() -> io::Result<()> {
        for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../fuzz/corpus/mesh"))? {
            super::fuzz(&fs::read(entry?.path())?);
        }
        Ok(())
    }
}
