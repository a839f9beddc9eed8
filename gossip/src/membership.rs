//! Cell membership, based on foca's implementation of SWIM. The module is pure: time is passed in, and
//! actions are returned.
//!
//! It extends SWIM in these ways:
//!
//! - A node announces itself every second until a member responds, including to members known from earlier
//!   runs.
//! - A node does a full state sync with one member every ten seconds (`reunion`). Gossip alone leaves views
//!   incomplete for minutes after many nodes have joined.
//! - Updates are gossiped as soon as they occur.
//! - A node that was paused does not blame the others for missed probes.
//! - Verdicts take the health of both sides into account (`verdict`, `suspicion`).
//! - Timeouts follow each member's round trip (`distance`).
//! - Each member probes its successor in a ring, and a calm cell has few random probes (`calm`).

mod calm;
mod distance;
mod packet;
mod seen;
mod suspicion;
mod timing;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::SocketAddr,
    time::Duration,
};

use foca::{
    AccumulatingRuntime, Foca, Header, Member, Message, NoCustomBroadcast, OwnedNotification, PostcardCodec,
    State, Timer,
};
use model::{ids::NodeId, util::fnv::fnv1a};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};

use self::{
    calm::Calm,
    distance::{ProbeTimeout, Probes},
    packet::Packet,
    suspicion::{Check, Suspicions},
};
use crate::peer::Peer;

pub use distance::Distance;
pub use seen::{Health, MemberState, StateSync};
pub use timing::{MIN_SUSPICION, REROUTE_TIME};

/// Time since an arbitrary fixed moment, on a monotonic clock.
pub type Now = Duration;

/// Inputs of a membership.
#[derive(Debug, Clone)]
pub enum Input {
    /// The time of `wake_at()` has come.
    Wake,
    /// A datagram from the node `from`, as authenticated by its certificate.
    Datagram { from: NodeId, bytes: Vec<u8> },
    /// Addresses of current or former members, replacing any given earlier. Announcements are sent to them
    /// until one responds.
    Announce(Vec<SocketAddr>),
    /// An operator says that a member is at this address. One announcement is sent there.
    AnnounceTo(SocketAddr),
    /// Another member's `state()`.
    State(Vec<MemberState>),
    /// A datagram from a worker, whose claims about other members are trusted less.
    WorkerDatagram { from: NodeId, bytes: Vec<u8> },
    /// A worker's `state()`, which is trusted less than a full node's.
    WorkerState(Vec<MemberState>),
    /// The given duplicate of this node's id is absent or started later, so this node takes a higher epoch.
    Supersede(Peer),
    /// This node leaves the cell. The others are told, and nothing more is done.
    Leave,
}

/// Actions and events of a membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a datagram, which may be lost. If `to.known_id()` is `None`, it is meant for whichever node
    /// listens at that address.
    Datagram { to: Peer, bytes: Vec<u8> },
    /// A member is alive, or its address or epoch has changed.
    Up(Peer),
    /// A member is dead or has left.
    Down(Peer),
    /// Compare `digest()`s with this member over a stream, and if they differ exchange `state()`s.
    SyncState { with: Peer },
    /// This member will be probed next. Opening a connection now saves the handshake then.
    Preconnect(Peer),
    /// Other members know this node's id with a higher epoch. Either a copy of its data directory is running
    /// elsewhere, or the directory was restored from a backup. Each duplicate is reported once.
    DuplicateNode(Peer),
    /// An invalid datagram or state was dropped.
    InvalidMessage(InvalidMessage),
}

/// Why a message was dropped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMessage {
    #[error("invalid membership message of {0} bytes from {1}: {2}")]
    Datagram(usize, NodeId, String),
    #[error("a membership message from {from} claims to be from {claimed}")]
    Forged { from: NodeId, claimed: NodeId },
    #[error("a list of {0} members cannot be applied: {1}")]
    State(usize, String),
}

/// Scheduled work.
enum Due {
    Foca(Timer<Peer>),
    Tick,
    Gossip,
    Probe(ProbeTimeout),
    /// The next round of the check that began at `since`.
    Check {
        suspect: NodeId,
        since: Duration,
    },
}

/// One node's view of the membership.
pub struct Membership {
    foca: MyFoca,
    rng: ChaCha8Rng,
    /// Scheduled work, ordered by time and then by the order of scheduling.
    due: BTreeMap<(Duration, u64), Due>,
    asked: u64,
    ticks: u64,
    /// The total time for which this node has been paused. `own_time` excludes it.
    paused: Duration,
    seeds: Vec<SocketAddr>,
    alive: BTreeMap<NodeId, Peer>,
    active: bool,
    left: bool,
    /// The last reported duplicate.
    duplicate: Option<Peer>,
    sync_at: Duration,
    configured_for: usize,
    suspicions: Suspicions,
    /// The distances to the live members to which this node has sent something.
    distances: BTreeMap<NodeId, Distance>,
    probes: Probes,
    calm: Calm,
    /// The identity and incarnation in which this node was last suspected.
    refuted: Option<(Peer, u16)>,
    /// The earliest time for the next round of gossip, or `None` if one is already scheduled.
    gossip_at: Option<Duration>,
    /// The outputs for the input that is being handled.
    out: Vec<Output>,
}

impl Membership {
    /// Creates a membership. `me` is the identity that other members see, and `seed` seeds the random
    /// choices.
    pub fn new(me: Peer, seed: u64, now: Now) -> Membership {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let foca = Foca::new(me, timing::config(1), ChaCha8Rng::seed_from_u64(rng.next_u64()), PostcardCodec);
        let mut new = Membership {
            foca,
            rng,
            due: BTreeMap::new(),
            asked: 0,
            ticks: 0,
            paused: Duration::ZERO,
            seeds: Vec::new(),
            alive: BTreeMap::new(),
            active: false,
            left: false,
            duplicate: None,
            sync_at: now,
            configured_for: 1,
            suspicions: Suspicions::default(),
            distances: BTreeMap::new(),
            probes: Probes::default(),
            calm: Calm::default(),
            refuted: None,
            gossip_at: Some(now),
            out: Vec::new(),
        };
        // Nodes that start at the same time should not tick at the same time.
        let phase = timing::TICK_INTERVAL.mul_f64(new.below(1000) as f64 / 1000.0);
        new.schedule(now + phase, Due::Tick);
        new
    }

    /// This node's present identity.
    pub fn me(&self) -> Peer {
        *self.foca.identity()
    }

    /// All other live members, by id. The caller stores them and passes them as seeds at the next start.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Peer> {
        self.alive.values()
    }

    /// Returns the live members that have missed a probe and not yet refuted the suspicion.
    pub fn suspects(&self) -> impl Iterator<Item = &NodeId> {
        self.suspicions.open.keys()
    }

    /// Returns a hash of the live members. Two nodes with the same view have the same digest.
    pub fn digest(&self) -> u64 {
        let me = self.me();
        let mut all = self.alive.clone();
        all.insert(me.id, me);
        // A collision does no harm: the next sync has another partner.
        let numbers = all.values().flat_map(|peer| [peer.id.0, peer.epoch, u64::from(peer.rejoins)]);
        fnv1a(numbers.flat_map(u64::to_be_bytes))
    }

    /// All known members, including dead ones, for another member's `Input::State`.
    pub fn state(&self) -> Vec<MemberState> {
        let me = MemberState { peer: self.me(), incarnation: 0, health: Health::Alive };
        self.foca.iter_membership_state().map(MemberState::from).chain([me]).collect()
    }

    /// When the next `Input::Wake` is due.
    pub fn wake_at(&self) -> Option<Now> {
        self.due.first_key_value().map(|((at, _), _)| *at + self.paused)
    }

    /// Handles an input. If messages have arrived and `Wake` is due, handle the messages first.
    pub fn handle(&mut self, input: Input, now: Now) -> Vec<Output> {
        if self.left {
            return Vec::new();
        }
        let now = self.own_time(now);
        match input {
            Input::Wake => {}
            Input::Datagram { from, bytes } => self.datagram(from, false, &bytes, now),
            Input::WorkerDatagram { from, bytes } => self.datagram(from, true, &bytes, now),
            Input::WorkerState(seen) => self.apply_workers_state(seen, now),
            Input::Announce(addrs) => {
                self.seeds = addrs;
                self.announce(now);
            }
            Input::AnnounceTo(addr) => {
                // The caller repeats this until the member is alive.
                let _ = self.call_foca(now, |foca, effects| foca.announce(Peer::unknown_at(addr), effects));
            }
            Input::State(seen) => self.apply_state(seen, now),
            Input::Supersede(later) if later.order() > self.me().order() && later.id == self.me().id => {
                let me = Peer { epoch: later.epoch.saturating_add(1), rejoins: 0, ..self.me() };
                // The new identity differs from the old one, so only encoding could fail.
                let _ = self.call_foca(now, |foca, effects| foca.change_identity(me, effects));
                // Announce the new identity, because members ignore this node's messages until they know the
                // new epoch.
                self.active = false;
                self.announce(now);
            }
            Input::Supersede(_) => {}
            Input::Leave => {
                // If the others are not told, they detect the departure as a failure.
                let _ = self.call_foca(now, |foca, effects| foca.leave_cluster(effects));
                self.left = true;
                self.due.clear();
                return mem::take(&mut self.out);
            }
        }
        while let Some(first) = self.due.first_entry()
            && first.key().0 <= now
        {
            match first.remove() {
                Due::Tick => self.tick(now),
                Due::Probe(probe) => self.probe_timed_out(probe, now),
                Due::Foca(timer @ Timer::ProbeRandomMember(_)) if self.is_calm(now) => {
                    self.calm.postponed = Some(timer)
                }
                Due::Foca(timer) => self.timer(timer, now),
                Due::Check { suspect, since } => self.check_round(suspect, since, now),
                Due::Gossip => {
                    self.gossip_at = Some(now + timing::GOSSIP_INTERVAL);
                    let has_news = self.foca.updates_backlog() > 0;
                    if has_news {
                        // A failed round is like lost datagrams, which SWIM tolerates.
                        let _ = self.call_foca(now, |foca, effects| foca.gossip(effects));
                    }
                }
            }
        }
        if self.calm.postponed.is_some() && !self.is_calm(now) {
            self.resume_random_probes(now);
        }
        mem::take(&mut self.out)
    }

    /// Returns the current time minus the time for which this node was paused. Otherwise a paused machine
    /// would find all its probes unanswered and declare the whole cell dead.
    fn own_time(&mut self, now: Now) -> Duration {
        let own = now.saturating_sub(self.paused);
        let Some(((next, _), _)) = self.due.first_key_value() else { return own };
        let late = own.saturating_sub(*next);
        if late <= timing::MAX_WAKE_DELAY {
            return own;
        }
        // Leaves some time to handle messages that have arrived meanwhile.
        self.paused += late + timing::MAX_WAKE_DELAY;
        let own = now.saturating_sub(self.paused);
        self.suspicions.note_slow(self.me().id, own);
        own
    }

    fn datagram(&mut self, from: NodeId, is_worker: bool, bytes: &[u8], now: Duration) {
        let garbled = |why: String| Output::InvalidMessage(InvalidMessage::Datagram(bytes.len(), from, why));
        if bytes.len() > timing::MAX_PACKET {
            return self.out.push(garbled("it is too long".to_string()));
        }
        let mut packet = match Packet::decode(bytes) {
            Ok(packet) => packet,
            Err(why) => return self.out.push(garbled(why)),
        };
        let sender = packet.header.src;
        if sender.id != from {
            return self
                .out
                .push(Output::InvalidMessage(InvalidMessage::Forged { from, claimed: sender.id }));
        }
        if from == self.me().id {
            return self.report_duplicate(sender);
        }
        if packet.header.dst.known_id().is_none() && packet.header.message == Message::Announce {
            // The sender knew only this node's address.
            packet.header.dst = self.me();
        }
        if is_worker {
            self.take_hearsay(from, &mut packet);
        }
        // A member that leaves reports its own death.
        let doubted = packet.updates.extract_if(.., |one| one.id().id != from && self.is_doubtful(one, now));
        let doubtful: Vec<_> = doubted.collect();
        if let Err(error) = self.call_foca(now, |foca, effects| foca.handle_data(&packet.encode(), effects)) {
            self.out.push(garbled(error.to_string()));
        } else if packet.header.dst == self.me() && self.alive.get(&from) == Some(&sender) {
            self.note_packet(&packet, now);
            self.verify(&doubtful, now);
        }
        self.detect_duplicate();
    }

    /// Reports a duplicate if foca knows this node's id with a higher epoch. foca keeps the highest epoch of
    /// every id, and stores such an entry for this node as dead, whatever other members say.
    fn detect_duplicate(&mut self) {
        let me = self.me();
        let own = self.foca.iter_membership_state().map(|member| *member.id()).find(|peer| peer.id == me.id);
        if let Some(later) = own.filter(|peer| peer.order() > me.order()) {
            self.report_duplicate(later);
        }
    }

    fn report_duplicate(&mut self, duplicate: Peer) {
        if self.duplicate.replace(duplicate) != Some(duplicate) {
            self.out.push(Output::DuplicateNode(duplicate));
        }
    }

    fn timer(&mut self, timer: Timer<Peer>, now: Duration) {
        if matches!(timer, Timer::SendIndirectProbe { .. }) {
            self.take_over_far_probe(now);
        }
        let probes = matches!(timer, Timer::ProbeRandomMember(_));
        let sent = self.out.len();
        // An error means that the timer is obsolete or that a probe was cut short. In that case foca has
        // already started the next probe.
        let _ = self.call_foca(now, |foca, effects| foca.handle_timer(timer, effects));
        if probes
            && let Some(Output::Datagram { to, bytes }) = self.out.get(sent..).unwrap_or_default().last()
        {
            self.probes.note_start(*to, bytes);
            let next = self.probed_after(to.id);
            self.out.extend(next.map(Output::Preconnect));
        }
    }

    /// Returns the member that foca will probe after `probed`. foca goes through its list in order and
    /// shuffles it at the end, so the last member's successor is unknown.
    fn probed_after(&self, probed: NodeId) -> Option<Peer> {
        let mut list = self.foca.iter_membership_state().skip_while(|m| m.id().id != probed).skip(1);
        list.find(|member| member.state() != State::Down).map(|member| *member.id())
    }

    fn tick(&mut self, now: Duration) {
        self.schedule(now + timing::TICK_INTERVAL, Due::Tick);
        self.ticks += 1;
        self.check_overdue(now);
        if !self.active {
            self.announce(now);
        } else {
            self.probe_successor(now);
            if self.ticks.is_multiple_of(timing::CALM_PROBE_TICKS) {
                self.resume_random_probes(now);
            }
            if self.ticks.is_multiple_of(timing::PARTITION_CHECK_TICKS) {
                self.announce_to_partition(now);
            }
            if self.sync_at <= now {
                self.sync_state(now);
            }
        }
    }

    /// Calls foca and applies the effects that it requests.
    fn call_foca(
        &mut self,
        now: Duration,
        call: impl FnOnce(&mut MyFoca, &mut AccumulatingRuntime<Peer>) -> Result<(), foca::Error>,
    ) -> Result<(), foca::Error> {
        let mut effects = AccumulatingRuntime::new();
        let result = call(&mut self.foca, &mut effects);
        // foca stores earlier epochs of this node as dead members, and would send announcements to them.
        let me = self.me().id;
        let others = std::iter::from_fn(|| effects.to_send()).filter(|(to, _)| to.id != me);
        self.out.extend(others.map(|(to, bytes)| Output::Datagram { to, bytes: bytes.into() }));
        while let Some(event) = effects.to_notify() {
            self.event(event, now);
        }
        self.update_suspicions(now);
        while let Some((after, timer)) = effects.to_schedule() {
            match timer {
                // A probe sent by this node has failed.
                Timer::ChangeSuspectToDown { member_id, .. } => self.check(member_id.id, now),
                timer => self.schedule(now + after, Due::Foca(timer)),
            }
        }
        // foca's own rounds of gossip would wake an idle node ten times a second.
        if self.foca.updates_backlog() > 0
            && !self.alive.is_empty()
            && let Some(earliest) = self.gossip_at.take()
        {
            self.schedule(earliest.max(now), Due::Gossip);
        }
        if self.alive.len() + 1 != self.configured_for {
            self.configured_for = self.alive.len() + 1;
            // Only `max_transmissions` changes, which foca allows at run time.
            let _ = self.foca.set_config(timing::config(self.configured_for));
        }
        result
    }

    fn event(&mut self, event: OwnedNotification<Peer>, now: Duration) {
        self.note_change(now);
        match event {
            OwnedNotification::MemberUp(peer) => {
                if self.alive.insert(peer.id, peer) != Some(peer) {
                    self.out.push(Output::Up(peer));
                    self.sync_soon(now);
                }
                if peer.rejoins > 0 {
                    // The member was wrongly declared dead.
                    self.suspicions.note_slow(peer.id, now);
                }
            }
            OwnedNotification::Rename(_, peer) => {
                if let Some(known) = self.alive.get_mut(&peer.id) {
                    *known = peer;
                    self.out.push(Output::Up(peer));
                }
            }
            OwnedNotification::MemberDown(peer) => {
                self.distances.remove(&peer.id);
                if let Some(known) = self.alive.remove(&peer.id) {
                    self.out.push(Output::Down(known));
                }
            }
            OwnedNotification::Active => {
                self.active = true;
                self.sync_state(now);
            }
            OwnedNotification::Idle | OwnedNotification::Rejoin(_) | OwnedNotification::Defunct => {
                self.active = false;
                // The fault was probably this node's.
                self.suspicions.open.clear();
                self.probes = Probes::default();
            }
        }
    }

    fn schedule(&mut self, at: Duration, due: Due) {
        self.asked += 1;
        self.due.insert((at, self.asked), due);
    }

    /// A random number below `n`, which must not be 0.
    fn below(&mut self, n: usize) -> usize {
        (self.rng.next_u64() % n.max(1) as u64) as usize
    }
}

type MyFoca = Foca<Peer, PostcardCodec, ChaCha8Rng, NoCustomBroadcast>;

// Handles a worker's claims about other members. A higher epoch permanently replaces a member's address, so
// a new identity reported by a worker is accepted only once that member has responded under it
// (PROTOCOL worker-allowlist).

impl Membership {
    /// Applies a worker's `state()`.
    fn apply_workers_state(&mut self, seen: Vec<MemberState>, now: Duration) {
        let (known, new): (Vec<_>, Vec<_>) = seen.into_iter().partition(|one| self.knows(&one.peer));
        self.probe_hearsay(new.iter().filter(|one| one.health != Health::Dead).map(|one| one.peer));
        self.apply_state(known, now);
    }

    /// Removes the unverified claims from a packet sent by the worker `from`, and probes the members that
    /// they name.
    fn take_hearsay(&mut self, from: NodeId, packet: &mut Packet) {
        let new: Vec<_> =
            packet.updates.extract_if(.., |one| one.id().id != from && !self.knows(one.id())).collect();
        self.probe_hearsay(new.iter().filter(|one| one.state() != State::Down).map(|one| *one.id()));
    }

    /// Returns whether a worker's update about `peer` is accepted. `peer` must exactly match this node or a
    /// known live member.
    fn knows(&self, peer: &Peer) -> bool {
        *peer == self.me() || self.alive.get(&peer.id) == Some(peer)
    }

    /// Probes identities that a worker reports as alive, if they are newer than the known ones.
    fn probe_hearsay(&mut self, peers: impl Iterator<Item = Peer>) {
        let me = self.me();
        let is_news = |peer: &Peer| {
            let mut known = self.foca.iter_membership_state().map(|member| member.id());
            peer.id != me.id
                && peer.known_id().is_some()
                && !known.any(|old| old.id == peer.id && old.order() >= peer.order())
        };
        let news: Vec<Peer> = peers.take(timing::MAX_CHECKS).filter(is_news).collect();
        for peer in news {
            self.send_probe(peer, Message::Ping(0));
        }
    }
}

// Announcements and state syncs, by which members find each other and complete their member lists.

impl Membership {
    /// Announces this node to a few random known or former members.
    fn announce(&mut self, now: Duration) {
        let mut who: Vec<Peer> = self.foca.iter_membership_state().map(|m| *m.id()).collect();
        who.extend(self.seeds.iter().map(|addr| Peer::unknown_at(*addr)));
        let me = self.me();
        who.retain(|peer| peer.addr != me.addr && peer.id != me.id);
        for _ in 0..timing::MAX_ANNOUNCED.min(who.len()) {
            let to = who.swap_remove(self.below(who.len()));
            // Announcements are repeated on every tick until a member responds.
            let _ = self.call_foca(now, |foca, effects| foca.announce(to, effects));
        }
    }

    /// Announces this node to a known address that no live member has. After a full restart, the cell may be
    /// split into groups that do not know each other.
    fn announce_to_partition(&mut self, now: Duration) {
        let taken = |addr| addr == self.me().addr || self.alive.values().any(|peer| peer.addr == addr);
        let free: Vec<SocketAddr> = self.seeds.iter().copied().filter(|addr| !taken(*addr)).collect();
        if !free.is_empty() {
            let to = Peer::unknown_at(free[self.below(free.len())]);
            // A failed announcement is retried at a later partition check.
            let _ = self.call_foca(now, |foca, effects| foca.announce(to, effects));
        }
    }

    fn sync_state(&mut self, now: Duration) {
        if self.alive.is_empty() {
            return;
        }
        let nth = self.below(self.alive.len());
        self.out.extend(self.alive.values().nth(nth).map(|with| Output::SyncState { with: *with }));
        self.sync_at = now + timing::SYNC_INTERVAL;
    }

    /// Brings the next sync forward, because members often join in groups and gossip misses some of them.
    fn sync_soon(&mut self, now: Duration) {
        let soon = now + timing::MIN_SYNC_INTERVAL.mul_f64(1.0 + self.below(1000) as f64 / 1000.0);
        self.sync_at = self.sync_at.min(soon);
    }

    /// Merges another member's list.
    fn apply_state(&mut self, mut seen: Vec<MemberState>, now: Duration) {
        let many = seen.len();
        let me = self.me();
        let before = self.digest();
        seen.retain(|one| one.peer.known_id().is_some());
        for one in seen.iter_mut().filter(|one| one.health == Health::Suspect && one.peer != me) {
            // Do not adopt the suspicion. The suspect would not hear of it, and so could not refute it.
            one.health = Health::Alive;
        }
        self.announce_to_survivors(&seen, now);
        let (doubtful, members): (Vec<_>, Vec<_>) =
            seen.into_iter().map(Member::from).partition(|update| self.is_doubtful(update, now));
        // Do not gossip these updates, because a burst would crowd out others. The other members run their
        // own syncs.
        let result = self.call_foca(now, |foca, e| foca.apply_many(members.into_iter(), false, e));
        if let Err(error) = result {
            self.out.push(Output::InvalidMessage(InvalidMessage::State(many, error.to_string())));
        }
        self.verify(&doubtful, now);
        self.detect_duplicate();
        if self.digest() != before {
            self.sync_soon(now);
        }
    }

    /// Announces this node to members that are dead here but alive in `seen`. If they respond, foca tells
    /// them to rejoin.
    fn announce_to_survivors(&mut self, seen: &[MemberState], now: Duration) {
        let dead = self.foca.iter_membership_state().filter(|member| member.state() == State::Down);
        let dead: BTreeSet<Peer> = dead.map(|member| *member.id()).collect();
        let survivors = seen.iter().filter(|one| one.health == Health::Alive && dead.contains(&one.peer));
        for one in survivors.take(timing::MAX_CHECKS) {
            // A failed announcement is retried after the next sync.
            let _ = self.call_foca(now, |foca, effects| foca.announce(one.peer, effects));
            self.sync_soon(now);
        }
    }
}

// Decides whether a member is dead after a failed probe, by checking it directly and through witnesses
// (PROTOCOL suspicion). This replaces foca's fixed timeout.

impl Membership {
    /// Updates the suspicions after foca's member list may have changed.
    fn update_suspicions(&mut self, now: Duration) {
        let suspects = self.foca.iter_membership_state().filter(|member| member.state() == State::Suspect);
        let suspects = suspects.map(|member| (*member.id(), member.incarnation())).collect();
        self.suspicions.update(&suspects, |peer| self.alive.get(&peer.id) == Some(peer), now);
    }

    /// Starts checking a suspect, unless this node is already doing so.
    fn check(&mut self, suspect: NodeId, now: Duration) {
        if self.suspicions.open.get(&suspect).is_none_or(|one| one.check.is_some()) {
            return;
        }
        let witnesses = self.choose_witnesses(suspect).into_iter().map(|peer| (peer, None)).collect();
        if let Some(suspicion) = self.suspicions.open.get_mut(&suspect) {
            suspicion.check = Some(Check { since: now, witnesses });
        }
        self.schedule(now, Due::Check { suspect, since: now });
    }

    /// Chooses random members that probe `target` on behalf of this node.
    fn choose_witnesses(&mut self, target: NodeId) -> Vec<Peer> {
        let mut others: Vec<Peer> = self.alive.values().filter(|peer| peer.id != target).copied().collect();
        (0..timing::WITNESSES.min(others.len()))
            .map(|_| others.swap_remove(self.below(others.len())))
            .collect()
    }

    /// Runs one round of the check that began at `since`. It either declares the suspect dead or sends more
    /// probes.
    fn check_round(&mut self, id: NodeId, since: Duration, now: Duration) {
        let Some(suspicion) = self.suspicions.open.get(&id) else { return };
        let Some(check) = suspicion.check.as_ref().filter(|check| check.since == since) else { return };
        let me = self.me();
        let suspect = suspicion.peer;
        let incarnation = suspicion.incarnation;
        if now >= since + self.suspicions.timeout(me.id, id, check, now) + self.allowance(id) {
            return self.declare(Member::new(suspect, incarnation, State::Down), now);
        }
        // Each message names the suspicion, so that the suspect need not wait for gossip to refute it.
        let mut send = |to: Peer, message| {
            let header = Header { src: me, src_incarnation: 0, dst: to, message };
            let updates = vec![Member::new(suspect, incarnation, State::Suspect)];
            self.out.push(Output::Datagram { to, bytes: Packet { header, updates }.encode() });
        };
        send(suspect, Message::Ping(0));
        for (witness, _) in &check.witnesses {
            send(*witness, Message::PingReq { target: suspect, probe_number: 0 });
            // SWIM has no negative acknowledgement for a ping request. The response to this ping serves as
            // one.
            send(*witness, Message::Ping(0));
        }
        self.schedule(now + timing::CHECK_INTERVAL, Due::Check { suspect: id, since });
    }

    /// Records what a packet from a live member implies for this node and its checks.
    fn note_packet(&mut self, packet: &Packet, now: Duration) {
        self.end_answered_probes(packet);
        self.suspicions.note_message(packet.header.src.id, now);
        if let Message::ForwardedAck { origin, .. } = packet.header.message
            && let Some(suspicion) = self.suspicions.open.get_mut(&origin.id)
        {
            // The suspect has responded to a witness. Its refutation will arrive by gossip.
            suspicion.since = now;
            suspicion.check = None;
        }
        let me = self.me();
        for own in packet.updates.iter().filter(|one| *one.id() == me && one.state() == State::Suspect) {
            if self.refuted < Some((me, own.incarnation())) {
                self.refuted = Some((me, own.incarnation()));
                self.suspicions.note_slow(me.id, now);
            }
        }
    }

    /// Returns whether an update is another member's verdict that this node must verify first. After a
    /// partition, each side reports the other as dead.
    fn is_doubtful(&self, update: &Member<Peer>, now: Duration) -> bool {
        let peer = update.id();
        update.state() == State::Down
            && self.alive.get(&peer.id) == Some(peer)
            && !self.suspicions.believes_dead(peer.id, self.allowance(peer.id), now)
    }

    /// Suspects and checks the members that another member reports as dead. Any beyond `MAX_CHECKS` are left
    /// for later messages.
    fn verify(&mut self, doubtful: &[Member<Peer>], now: Duration) {
        for peer in doubtful.iter().map(Member::id) {
            if self.suspicions.checks() >= timing::MAX_CHECKS {
                return;
            }
            self.suspect(*peer, now);
        }
    }

    /// Suspects and checks a member, unless it has died or restarted.
    fn suspect(&mut self, peer: Peer, now: Duration) {
        let known = self.foca.iter_members().find(|member| *member.id() == peer);
        if let Some(incarnation) = known.map(Member::incarnation) {
            self.declare(Member::new(peer, incarnation, State::Suspect), now);
            self.check(peer.id, now);
        }
    }

    /// Checks the suspects whose verdict or refutation has not arrived here.
    fn check_overdue(&mut self, now: Duration) {
        let unchecked = self.suspicions.open.values().filter(|one| one.check.is_none());
        let overdue = unchecked.filter(|one| now >= one.since + timing::OVERDUE_AFTER).map(|one| one.peer.id);
        let room = timing::MAX_CHECKS.saturating_sub(self.suspicions.checks());
        for suspect in overdue.take(room).collect::<Vec<_>>() {
            self.check(suspect, now);
        }
    }

    /// Applies an update and gossips it.
    fn declare(&mut self, update: Member<Peer>, now: Duration) {
        // Only the encoding could fail.
        let _ = self.call_foca(now, |foca, e| foca.apply_many([update].into_iter(), true, e));
    }
}
