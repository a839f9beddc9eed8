//! Simulates many memberships in virtual time over an unreliable network, from one seed.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use gossip::{
    membership::{Distance, Input, MemberState, Membership, Output},
    peer::Peer,
};
use model::ids::NodeId;
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

pub(crate) fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Faults of the network.
#[derive(Clone, Copy)]
pub(crate) struct Net {
    /// The number of datagrams lost per thousand.
    pub(crate) lost: u64,
    pub(crate) twice: u64,
    /// Maximum one-way latency.
    pub(crate) delay: Duration,
}

pub(crate) const LAN: Net = Net { lost: 0, twice: 0, delay: Duration::from_millis(1) };

/// How long the transport takes to notice that a path has become longer.
const MEASURING_TIME: Duration = Duration::from_secs(2);

/// One direction between two nodes.
#[derive(Clone, Copy, Default)]
struct Path {
    /// Half of this is added to the latency of `Net`.
    round_trip: Duration,
    /// Until this time, the sender believes that the receiver is near.
    measured_at: Duration,
    /// The duration of the handshake that the next datagram starts.
    handshake: Option<Duration>,
    connected_at: Duration,
}

enum Event {
    Wake {
        node: usize,
        epoch: u64,
    },
    Datagram {
        to: SocketAddr,
        id: Option<NodeId>,
        from: NodeId,
        bytes: Vec<u8>,
    },
    /// The second member compares and answers; the first one then sends its own state.
    Compare {
        asking: usize,
        asked: SocketAddr,
    },
    State {
        to: SocketAddr,
        seen: Vec<MemberState>,
    },
}

struct Node {
    membership: Option<Membership>,
    addr: SocketAddr,
    epoch: u64,
    /// The members according to the outputs. Must match the membership's own list.
    told: BTreeMap<NodeId, Peer>,
    wake: Option<Duration>,
    asleep_until: Duration,
    greets: Vec<SocketAddr>,
}

pub(crate) struct Sim {
    pub(crate) now: Duration,
    pub(crate) net: Net,
    /// Hash of all delivered datagrams and outputs. Equal for equal seeds.
    pub(crate) hash: u64,
    /// Total bytes of membership datagrams.
    pub(crate) bytes: u64,
    /// Which member declared which other one dead, and when.
    pub(crate) downs: Vec<(Duration, usize, NodeId)>,
    /// The nodes whose connections all lead through the mesh.
    pub(crate) rerouting: BTreeSet<usize>,
    /// The delayed paths, by sender and receiver.
    paths: BTreeMap<(usize, usize), Path>,
    nodes: Vec<Node>,
    by_addr: BTreeMap<SocketAddr, usize>,
    /// (from, to): datagrams in this direction are lost.
    cuts: BTreeSet<(usize, usize)>,
    queue: BTreeMap<(Duration, u64), Event>,
    queued: u64,
    next_host: u32,
    rng: ChaCha8Rng,
}

impl Sim {
    pub(crate) fn new(seed: u64, net: Net) -> Sim {
        Sim {
            now: Duration::ZERO,
            net,
            hash: 0xcbf2_9ce4_8422_2325,
            bytes: 0,
            downs: Vec::new(),
            rerouting: BTreeSet::new(),
            paths: BTreeMap::new(),
            nodes: Vec::new(),
            by_addr: BTreeMap::new(),
            cuts: BTreeSet::new(),
            queue: BTreeMap::new(),
            queued: 0,
            next_host: 0x0a00_0001,
            rng: ChaCha8Rng::seed_from_u64(seed),
        }
    }

    pub(crate) fn id(node: usize) -> NodeId {
        NodeId(node as u64 + 1)
    }

    /// `n` nodes that announce themselves to the first.
    pub(crate) fn start(seed: u64, net: Net, n: usize) -> Sim {
        let mut sim = Sim::new(seed, net);
        for node in 0..n {
            let addr = sim.fresh_addr();
            let first = sim.nodes.first().map_or(addr, |first| first.addr);
            sim.nodes.push(Node {
                membership: None,
                addr,
                epoch: 0,
                told: BTreeMap::new(),
                wake: None,
                asleep_until: Duration::ZERO,
                greets: vec![first],
            });
            sim.boot(node);
        }
        sim
    }

    /// Gives each node the list of all, which saves the time of joining.
    #[allow(dead_code, reason = "only the example `figures` uses it")]
    pub(crate) fn introduce_all(&mut self) {
        let all: Vec<MemberState> =
            self.nodes.iter().filter_map(|n| n.membership.as_ref()?.state().pop()).collect();
        (0..self.nodes.len()).for_each(|node| self.tell(node, Input::State(all.clone())));
    }

    fn fresh_addr(&mut self) -> SocketAddr {
        self.next_host += 1;
        (Ipv4Addr::from(self.next_host), 7946).into()
    }

    pub(crate) fn below(&mut self, n: usize) -> usize {
        (self.rng.next_u64() % n as u64) as usize
    }

    /// Starts a stopped node with the members that it last knew.
    pub(crate) fn boot(&mut self, node: usize) {
        let seed = self.rng.next_u64();
        let n = &mut self.nodes[node];
        n.epoch += 1;
        n.told.clear();
        n.wake = None;
        n.membership = Some(Membership::new(Peer::new(Sim::id(node), n.addr, n.epoch), seed, self.now));
        self.by_addr.insert(n.addr, node);
        let greets = n.greets.clone();
        self.tell(node, Input::Announce(greets));
    }

    pub(crate) fn up(&self, node: usize) -> bool {
        self.nodes[node].membership.is_some()
    }

    pub(crate) fn crash(&mut self, node: usize) {
        let n = &mut self.nodes[node];
        if let Some(membership) = n.membership.take() {
            n.greets.extend(membership.members().map(|peer| peer.addr));
            n.greets.sort();
            n.greets.dedup();
            self.by_addr.remove(&n.addr);
        }
    }

    /// Like `boot`, at a new address.
    pub(crate) fn boot_elsewhere(&mut self, node: usize) {
        self.nodes[node].addr = self.fresh_addr();
        self.boot(node);
    }

    pub(crate) fn leave(&mut self, node: usize) {
        self.tell(node, Input::Leave);
        self.crash(node);
    }

    /// Pauses a node: nothing is lost, everything is late.
    pub(crate) fn pause(&mut self, node: usize, how_long: Duration) {
        let until = &mut self.nodes[node].asleep_until;
        *until = (self.now + how_long).max(*until);
    }

    /// Sets the round trip between a node and all others.
    pub(crate) fn move_away(&mut self, node: usize, round_trip: Duration) {
        let path = Path { round_trip, measured_at: self.now + MEASURING_TIME, ..Path::default() };
        for other in 0..self.nodes.len() {
            self.paths.insert((node, other), path);
            self.paths.insert((other, node), path);
        }
    }

    /// Closes the connections on all delayed paths.
    pub(crate) fn reconnect(&mut self, handshake: Duration) {
        self.paths.values_mut().for_each(|path| path.handshake = Some(handshake));
    }

    pub(crate) fn has_suspects(&self) -> bool {
        self.nodes.iter().filter_map(|n| n.membership.as_ref()).any(|it| it.suspects().next().is_some())
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cuts.insert((from, to));
    }

    pub(crate) fn split(&mut self, one_side: &[usize]) {
        let (inside, outside): (Vec<usize>, Vec<usize>) =
            (0..self.nodes.len()).partition(|node| one_side.contains(node));
        for a in &inside {
            for b in &outside {
                self.cuts.extend([(*a, *b), (*b, *a)]);
            }
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
    }

    /// Whether all running nodes see exactly all running nodes.
    pub(crate) fn complete(&self) -> bool {
        let up: BTreeMap<NodeId, SocketAddr> =
            (0..self.nodes.len()).filter(|n| self.up(*n)).map(|n| (Sim::id(n), self.nodes[n].addr)).collect();
        let digests: BTreeSet<u64> =
            self.nodes.iter().filter_map(|n| n.membership.as_ref()).map(Membership::digest).collect();
        digests.len() <= 1
            && self.nodes.iter().enumerate().filter(|(_, n)| n.membership.is_some()).all(|(i, n)| {
                n.told.len() + 1 == up.len()
                    && n.told.iter().all(|(id, peer)| *id != Sim::id(i) && up.get(id) == Some(&peer.addr))
            })
    }

    /// Describes what is missing.
    pub(crate) fn views(&self) -> String {
        let view = |(i, n): (usize, &Node)| {
            n.membership.as_ref().map(|_| {
                format!(
                    "  {} at {}: {:?}\n",
                    Sim::id(i),
                    n.addr,
                    n.told.values().map(Peer::to_string).collect::<Vec<_>>()
                )
            })
        };
        self.nodes.iter().enumerate().filter_map(view).collect()
    }

    /// Whether all running nodes consider `node` dead.
    pub(crate) fn all_know_dead(&self, node: usize) -> bool {
        self.nodes.iter().all(|n| n.membership.is_none() || !n.told.contains_key(&Sim::id(node)))
    }

    /// Runs until `done` or for `at_most`. Returns the elapsed time if it was done.
    pub(crate) fn until(&mut self, at_most: Duration, done: impl Fn(&Sim) -> bool) -> Option<Duration> {
        let begun = self.now;
        while self.now < begun + at_most {
            self.run(ms(50));
            if done(self) {
                return Some(self.now - begun);
            }
        }
        None
    }

    pub(crate) fn run(&mut self, how_long: Duration) {
        let end = self.now + how_long;
        while let Some(first) = self.queue.first_entry()
            && first.key().0 <= end
        {
            let (at, _) = *first.key();
            let event = first.remove();
            self.now = at;
            self.deliver(event);
        }
        self.now = end;
    }

    fn push(&mut self, after: Duration, event: Event) {
        self.queued += 1;
        self.queue.insert((self.now + after, self.queued), event);
    }

    fn deliver(&mut self, event: Event) {
        let node = match &event {
            Event::Wake { node, .. } | Event::Compare { asking: node, .. } => Some(*node),
            Event::Datagram { to, .. } | Event::State { to, .. } => self.by_addr.get(to).copied(),
        };
        let Some(node) = node.filter(|n| self.up(*n)) else { return };
        let wakes = self.nodes[node].asleep_until;
        if wakes > self.now {
            return self.push(wakes - self.now, event);
        }
        match event {
            Event::Wake { node, epoch } => {
                let n = &mut self.nodes[node];
                if n.epoch == epoch {
                    n.wake = None;
                    self.tell(node, Input::Wake);
                }
            }
            Event::Datagram { id, from, bytes, .. } => {
                if id.is_none_or(|id| id == Sim::id(node)) {
                    self.mix(&bytes);
                    self.tell(node, Input::Datagram { from, bytes });
                }
            }
            Event::Compare { asking, asked } => {
                let there = self.by_addr.get(&asked).copied().filter(|there| !self.apart(asking, *there));
                if let Some(there) = there
                    && let (Some(a), Some(b)) =
                        (&self.nodes[asking].membership, &self.nodes[there].membership)
                    && a.digest() != b.digest()
                {
                    let mine = a.state();
                    let theirs = b.state();
                    let home = self.nodes[asking].addr;
                    self.push(ms(2), Event::State { to: home, seen: theirs });
                    self.push(ms(3), Event::State { to: asked, seen: mine });
                }
            }
            Event::State { seen, .. } => self.tell(node, Input::State(seen)),
        }
    }

    /// A connection needs both directions.
    fn apart(&self, a: usize, b: usize) -> bool {
        self.cuts.contains(&(a, b)) || self.cuts.contains(&(b, a))
    }

    fn mix(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn tell(&mut self, node: usize, input: Input) {
        let now = self.now;
        let Some(membership) = &mut self.nodes[node].membership else { return };
        let outputs = membership.handle(input, now);
        let wake = membership.wake_at();
        let n = &mut self.nodes[node];
        if let Some(wake) = wake
            && n.wake.is_none_or(|known| wake < known)
        {
            n.wake = Some(wake);
            let epoch = n.epoch;
            self.push(wake.saturating_sub(now), Event::Wake { node, epoch });
        }
        for output in outputs {
            self.output(node, output);
        }
    }

    fn output(&mut self, node: usize, output: Output) {
        match output {
            Output::Datagram { to, bytes } => self.send(node, to, bytes),
            Output::Up(peer) => {
                assert_ne!(peer.id, Sim::id(node), "a node is told that it is there itself");
                self.mix(&peer.id.0.to_be_bytes());
                let before = self.nodes[node].told.insert(peer.id, peer);
                assert_ne!(before, Some(peer), "told twice that {peer} is up");
            }
            Output::Down(peer) => {
                self.mix(&peer.id.0.to_le_bytes());
                self.downs.push((self.now, node, peer.id));
                let before = self.nodes[node].told.remove(&peer.id);
                assert_eq!(before, Some(peer), "{peer} is down that was not up");
            }
            Output::SyncState { with } => self.push(ms(2), Event::Compare { asking: node, asked: with.addr }),
            Output::Preconnect(_) => {}
            Output::DuplicateNode(_) => panic!("{} met itself", Sim::id(node)),
            Output::InvalidMessage(why) => panic!("{} made nonsense: {why}", Sim::id(node)),
        }
    }

    /// Tells the sender its distance to `to`, as the driver does. Returns the delay that the path adds.
    fn use_path(&mut self, node: usize, to: Peer) -> Duration {
        let Some(there) = (to.id.0 as usize).checked_sub(1) else { return Duration::ZERO };
        if let Some(handshake) = self.paths.get(&(node, there)).and_then(|path| path.handshake) {
            for direction in [(node, there), (there, node)] {
                let path = self.paths.entry(direction).or_default();
                path.handshake = None;
                path.connected_at = self.now + handshake;
            }
        }
        let path = self.paths.get(&(node, there)).copied().unwrap_or_default();
        let measured = if self.now >= path.measured_at { path.round_trip } else { Duration::ZERO };
        let may_reroute = self.rerouting.contains(&node) || self.rerouting.contains(&there);
        let distance = Distance { round_trip: Some(measured), may_reroute };
        if let Some(membership) = &mut self.nodes[node].membership {
            membership.set_distance(to.id, distance);
        }
        path.connected_at.saturating_sub(self.now) + path.round_trip / 2
    }

    fn send(&mut self, node: usize, to: Peer, bytes: Vec<u8>) {
        assert!(bytes.len() <= 1150, "a packet of {} bytes", bytes.len());
        self.bytes += bytes.len() as u64;
        let cut = self.by_addr.get(&to.addr).is_some_and(|there| self.cuts.contains(&(node, *there)));
        let path_delay = self.use_path(node, to);
        let copies = 1 + usize::from(self.below(1000) < self.net.twice as usize);
        for _ in 0..copies {
            if cut || self.below(1000) < self.net.lost as usize {
                continue;
            }
            let delay = self.net.delay.mul_f64(self.below(1000) as f64 / 1000.0) + Duration::from_micros(100);
            let id = to.known_id();
            let from = Sim::id(node);
            let bytes = bytes.clone();
            self.push(path_delay + delay, Event::Datagram { to: to.addr, id, from, bytes });
        }
    }
}
