//! A simulated internet with home routers that behave like Linux's NAT.
#![allow(clippy::unwrap_used)]

mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use super::{
    Output, Router,
    tests::{TEXT, key, packet, peers},
};
use crate::{peers::Peers, status::Status};

const PORT: u16 = 7411;
const KNOCK_PORT: u16 = 50_000;
const STEP: Duration = Duration::from_millis(10);
const FLOW_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Nat {
    /// Keeps the port if it is free, and drops unsolicited packets.
    Keep,
    /// Also tracks unsolicited packets, which then occupy the port.
    Lax,
    Random,
}

/// Where a node is connected. Nodes are numbered by their position in a list of these.
#[derive(Clone, Copy)]
enum Site {
    Open,
    OnlyIpv6,
    DualStack,
    Home(u8, Nat),
}

struct Flow {
    /// `None` for a flow that ends at the router itself.
    node: Option<u8>,
    inner_port: u16,
    outer_port: u16,
    remote: SocketAddr,
    last_use: Instant,
}

struct Home {
    nat: Nat,
    ip: IpAddr,
    flows: Vec<Flow>,
    last_port: u16,
}

impl Home {
    fn outbound(&mut self, node: u8, sent: &Sent, now: Instant) -> SocketAddr {
        let same = |flow: &&mut Flow| {
            flow.node == Some(node) && flow.inner_port == sent.port && flow.remote == sent.to
        };
        if let Some(flow) = self.flows.iter_mut().find(same) {
            flow.last_use = now;
            return SocketAddr::new(self.ip, flow.outer_port);
        }
        let is_taken = self.flows.iter().any(|flow| flow.outer_port == sent.port && flow.remote == sent.to);
        self.last_port += 1;
        let outer_port = if is_taken || self.nat == Nat::Random { self.last_port } else { sent.port };
        self.flows.push(Flow {
            node: Some(node),
            inner_port: sent.port,
            outer_port,
            remote: sent.to,
            last_use: now,
        });
        SocketAddr::new(self.ip, outer_port)
    }

    fn inbound(&mut self, remote: SocketAddr, port: u16, now: Instant) -> Option<u8> {
        if let Some(flow) =
            self.flows.iter_mut().find(|flow| flow.outer_port == port && flow.remote == remote)
        {
            flow.last_use = now;
            return flow.node;
        }
        if self.nat == Nat::Lax {
            self.flows.push(Flow { node: None, inner_port: port, outer_port: port, remote, last_use: now });
        }
        None
    }
}

#[derive(Clone)]
struct Sent {
    port: u16,
    to: SocketAddr,
    is_short: bool,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct Recorded {
    sent: Vec<Sent>,
    delivered: Vec<Vec<u8>>,
}

impl Output for Recorded {
    fn transmit(&mut self, to: SocketAddr, datagram: &[u8]) {
        self.sent.push(Sent { port: PORT, to, is_short: false, bytes: datagram.to_vec() });
    }

    fn transmit_short(&mut self, to: SocketAddr, datagram: &[u8]) {
        self.sent.push(Sent { port: PORT, to, is_short: true, bytes: datagram.to_vec() });
    }

    fn knock(&mut self, to: SocketAddr, datagram: &[u8]) {
        self.sent.push(Sent { port: KNOCK_PORT, to, is_short: false, bytes: datagram.to_vec() });
    }

    fn deliver(&mut self, packet: &[u8]) {
        self.delivered.push(packet.to_vec());
    }
}

struct Node {
    /// The first address is the listed one.
    ips: Vec<IpAddr>,
    home: Option<u8>,
    /// The time that the node's datagrams take.
    delay: Duration,
    file: Peers,
    router: Router,
    output: Recorded,
}

#[derive(Clone)]
struct Flight {
    sender: u8,
    from: SocketAddr,
    sent: Sent,
    arrival: Instant,
}

struct Network {
    nodes: BTreeMap<u8, Node>,
    homes: BTreeMap<u8, Home>,
    /// The senders and receivers between which datagrams are dropped.
    cuts: BTreeSet<[u8; 2]>,
    /// Every datagram whose number is a multiple of this is lost.
    loss_period: usize,
    /// Larger datagrams are dropped without notice.
    max_datagram_bytes: usize,
    flights: Vec<Flight>,
    log: Vec<Flight>,
    now: Instant,
}

impl Network {
    fn new(sites: &[Site]) -> Network {
        let now = Instant::now();
        let mut nodes = BTreeMap::<u8, Node>::new();
        let mut homes = BTreeMap::new();
        for (number, site) in (0..).zip(sites) {
            let ipv4 = IpAddr::from([198, 18, number, 2]);
            let ipv6 = IpAddr::from([0x2001, 0xdb8, number.into(), 0, 0, 0, 0, 2]);
            let mut home = None;
            let ips = match *site {
                Site::Open => vec![ipv4],
                Site::OnlyIpv6 => vec![ipv6],
                Site::DualStack => vec![ipv4, ipv6],
                Site::Home(id, nat) => {
                    home = Some(id);
                    homes.insert(id, Home { nat, ip: ipv4, flows: Vec::new(), last_port: 20_000 });
                    let neighbours = nodes.values().filter(|node| node.home == home).count();
                    vec![[192, 168, 1, 2 + neighbours as u8].into()]
                }
            };
            let others: Vec<_> = (0..sites.len() as u8).filter(|other| *other != number).collect();
            let file = peers(number, &others, 1);
            let router = Router::new(file.clone(), now);
            nodes.insert(number, Node { ips, home, delay: STEP, file, router, output: Recorded::default() });
        }
        let cuts = BTreeSet::new();
        let mut network = Network {
            nodes,
            homes,
            cuts,
            loss_period: usize::MAX,
            max_datagram_bytes: usize::MAX,
            flights: Vec::new(),
            log: Vec::new(),
            now,
        };
        network.publish();
        network
    }

    /// A network whose nodes know their own reach, but have not published it.
    fn settled(sites: &[Site]) -> Network {
        let mut network = Network::new(sites);
        network.run(4_000);
        network
    }

    fn node(&mut self, number: u8) -> &mut Node {
        self.nodes.get_mut(&number).unwrap()
    }

    fn status(&self, number: u8) -> Status {
        self.nodes[&number].router.status(self.now)
    }

    /// The relay of a path that must be working.
    fn relay(&self, from: u8, to: u8) -> Option<u8> {
        let relay = self.status(from).paths[&key(to)].relay?;
        self.nodes.keys().copied().find(|number| key(*number) == relay)
    }

    /// Plays the part of the agents and the ledger.
    fn publish(&mut self) {
        for number in self.nodes.keys().copied().collect::<Vec<_>>() {
            let key = key(number);
            let address = SocketAddr::new(self.nodes[&number].ips[0], PORT);
            let reach = self.status(number).reach.unwrap_or_default();
            for peer in self.nodes.values_mut().filter_map(|node| node.file.peers.get_mut(&key)) {
                peer.address = address;
                peer.reach = reach.clone();
            }
        }
        for node in self.nodes.values_mut() {
            node.router.set_peers(node.file.clone(), self.now, &mut node.output);
        }
    }

    fn restart_worker(&mut self, number: u8) {
        let last = self.status(number);
        let node = self.nodes.get_mut(&number).unwrap();
        node.router = Router::new(node.file.clone(), self.now);
        node.router.resume(&last, self.now, &mut node.output);
    }

    /// Hands a datagram to a node, and returns how many the node sends because of it.
    fn inject(&mut self, number: u8, from: SocketAddr, datagram: &[u8]) -> usize {
        let node = self.nodes.get_mut(&number).unwrap();
        let before = node.output.sent.len();
        node.router.receive(from, datagram, self.now, &mut node.output);
        node.output.sent.len() - before
    }

    fn send(&mut self, from: u8, to: u8) {
        let node = self.nodes.get_mut(&from).unwrap();
        node.router.send(&packet(from, to), self.now, &mut node.output);
    }

    /// Sends a request each 100 ms, and returns the longest time without a response in milliseconds.
    fn talk(&mut self, client: u8, server: u8, milliseconds: u32) -> u128 {
        let mut last_response = self.now;
        let mut longest = Duration::ZERO;
        for step in 0..milliseconds / 10 {
            if step % 10 == 0 {
                self.send(client, server);
            }
            self.run(10);
            longest = longest.max(self.now - last_response);
            if mem::take(&mut self.node(server).output.delivered).contains(&packet(client, server)) {
                self.send(server, client);
            }
            if mem::take(&mut self.node(client).output.delivered).contains(&packet(server, client)) {
                last_response = self.now;
            }
        }
        longest.as_millis()
    }

    fn run(&mut self, milliseconds: u64) {
        let end = self.now + Duration::from_millis(milliseconds);
        while self.now < end {
            self.depart();
            self.now += STEP;
            for home in self.homes.values_mut() {
                home.flows.retain(|flow| self.now < flow.last_use + FLOW_LIFETIME);
            }
            let arrived: Vec<_> = self.flights.extract_if(.., |flight| flight.arrival <= self.now).collect();
            for flight in arrived {
                if let Some(receiver) = self.receiver(&flight)
                    && flight.sent.bytes.len() <= self.max_datagram_bytes
                    && !self.cuts.contains(&[flight.sender, receiver])
                {
                    self.inject(receiver, flight.from, &flight.sent.bytes);
                }
            }
        }
    }

    fn depart(&mut self) {
        for (number, node) in &mut self.nodes {
            if node.router.next_tick().is_some_and(|due| due <= self.now) {
                node.router.tick(self.now, &mut node.output);
            }
            for sent in node.output.sent.drain(..) {
                assert!(!sent.bytes.windows(TEXT.len()).any(|part| part == TEXT));
                let Some(ip) = node.ips.iter().find(|ip| ip.is_ipv4() == sent.to.is_ipv4()) else { continue };
                let from = match node.home.filter(|_| !is_private(sent.to)) {
                    Some(home) => self.homes.get_mut(&home).unwrap().outbound(*number, &sent, self.now),
                    None => SocketAddr::new(*ip, sent.port),
                };
                let flight = Flight { sender: *number, from, sent, arrival: self.now + node.delay };
                self.log.push(flight.clone());
                if !flight.sent.is_short && !self.log.len().is_multiple_of(self.loss_period) {
                    self.flights.push(flight);
                }
            }
        }
    }

    fn receiver(&mut self, flight: &Flight) -> Option<u8> {
        let to = flight.sent.to;
        if let Some(home) = self.homes.values_mut().find(|home| home.ip == to.ip()) {
            return home.inbound(flight.from, to.port(), self.now);
        }
        let home = self.nodes.get(&flight.sender)?.home.filter(|_| is_private(to));
        let found = self.nodes.iter().find(|(_, node)| node.home == home && node.ips.contains(&to.ip()));
        found.map(|(number, _)| *number)
    }
}

fn is_private(address: SocketAddr) -> bool {
    matches!(address.ip(), IpAddr::V4(ip) if ip.is_private())
}
