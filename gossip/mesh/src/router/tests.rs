//! Two routers that are wired together.
#![allow(clippy::unwrap_used)]

use ipnet::Ipv4Net;

use super::{
    gate::MAX_HANDSHAKES,
    tunnel::{IDLE_TIMEOUT, MAX_QUEUED, RETRY_INTERVAL, SILENCE_TIMEOUT, UNANSWERED_TIME},
    *,
};
use crate::{
    keys::PrivateKey,
    peers::{Peer, Reach},
};

pub(super) const TEXT: &[u8] = b"plain text";

#[derive(Default)]
pub(super) struct Recorded {
    pub(super) sent: Vec<Vec<u8>>,
    delivered: Vec<Vec<u8>>,
}

impl Output for Recorded {
    fn transmit(&mut self, _: SocketAddr, datagram: &[u8]) {
        self.sent.push(datagram.to_vec());
    }

    fn transmit_short(&mut self, _: SocketAddr, _: &[u8]) {}

    fn knock(&mut self, to: SocketAddr, datagram: &[u8]) {
        self.transmit(to, datagram);
    }

    fn deliver(&mut self, packet: &[u8]) {
        self.delivered.push(packet.to_vec());
    }
}

struct Node {
    number: u8,
    router: Router,
    output: Recorded,
    now: Instant,
}

pub(super) fn key(node: u8) -> PublicKey {
    PrivateKey::derive(&[node]).public()
}

pub(super) fn address(node: u8) -> SocketAddr {
    ([192, 0, 2, node], 7411).into()
}

pub(super) fn peers(node: u8, others: &[u8], epoch: u64) -> Peers {
    let blocks = |node| vec![Ipv4Net::new_assert([10, 20, node, 0].into(), 24)];
    let peer = |&other: &u8| {
        (
            key(other),
            Peer {
                address: address(other),
                epoch,
                blocks: blocks(other),
                is_worker: false,
                reach: Reach::default(),
            },
        )
    };
    Peers {
        private_key: PrivateKey::derive(&[node]),
        blocks: blocks(node),
        peers: others.iter().map(peer).collect(),
    }
}

pub(super) fn packet(from: u8, to: u8) -> Vec<u8> {
    let start = [0x45, 0, 0, (IPV4_HEADER_BYTES + TEXT.len()) as u8, 0, 0, 0, 0, 64, 17, 0, 0];
    [&start[..], &[10, 20, from, 2], &[10, 20, to, 2], TEXT].concat()
}

impl Node {
    fn new(number: u8, others: &[u8]) -> Node {
        let now = Instant::now();
        Node { number, router: Router::new(peers(number, others, 1), now), output: Recorded::default(), now }
    }

    fn set_peers(&mut self, peers: Peers) {
        self.router.set_peers(peers, self.now, &mut self.output);
    }

    fn send(&mut self, packet: &[u8]) {
        self.router.send(packet, self.now, &mut self.output);
    }

    /// Returns the datagram that a packet for the node `to` causes.
    fn datagram_for(&mut self, to: u8) -> Vec<u8> {
        self.send(&packet(self.number, to));
        self.output.sent.pop().unwrap()
    }

    fn receive(&mut self, from: u8, datagram: &[u8]) {
        self.router.receive(address(from), datagram, self.now, &mut self.output);
    }

    fn wait(&mut self, time: Duration) {
        self.now += time;
        self.router.tick(self.now, &mut self.output);
    }

    fn pass_to(&mut self, other: &mut Node) {
        self.output.sent.drain(..).for_each(|datagram| other.receive(self.number, &datagram));
    }
}

/// Passes datagrams until there are none, and returns the packets that `two` has delivered.
fn exchange(one: &mut Node, two: &mut Node) -> Vec<Vec<u8>> {
    while !one.output.sent.is_empty() || !two.output.sent.is_empty() {
        one.pass_to(two);
        two.pass_to(one);
    }
    mem::take(&mut two.output.delivered)
}

fn connected() -> [Node; 2] {
    let mut one = Node::new(1, &[2]);
    let mut two = Node::new(2, &[1, 3]);
    one.send(&packet(1, 2));
    assert_eq!(exchange(&mut one, &mut two), [packet(1, 2)]);
    [one, two]
}

#[test]
fn a_packet_is_encrypted_and_delivered_only_once() {
    let [mut one, mut two] = connected();
    let datagram = one.datagram_for(2);
    assert!(!datagram.windows(TEXT.len()).any(|part| part == TEXT));
    two.receive(1, &datagram);
    two.receive(1, &datagram);
    assert_eq!(two.output.delivered, [packet(1, 2)]);
    assert_eq!(two.router.rejected, Rejected { replayed: 1, ..Rejected::default() });
}

#[test]
fn changed_and_truncated_datagrams_are_rejected() {
    let [mut one, mut two] = connected();
    for datagram in [one.datagram_for(2), Node::new(1, &[2]).datagram_for(2)] {
        for position in 0..datagram.len() {
            let mut changed = datagram.clone();
            changed[position] ^= 0x80;
            two.receive(9, &changed);
            two.receive(9, &datagram[..position]);
        }
    }
    assert!(two.output.delivered.is_empty() && two.router.rejected.forged > 0);
    one.send(&packet(1, 2));
    assert_eq!(exchange(&mut one, &mut two), [packet(1, 2)]);
}

#[test]
fn a_peer_sends_only_from_its_blocks_to_ours() {
    let [mut one, mut two] = connected();
    let mut wrong = peers(1, &[2], 1);
    wrong.peers.get_mut(&key(2)).unwrap().blocks.push("10.20.3.0/24".parse().unwrap());
    one.set_peers(wrong);
    for packet in [packet(3, 2), packet(2, 2), packet(9, 2), packet(1, 3)] {
        one.send(&packet);
    }
    assert!(exchange(&mut one, &mut two).is_empty());
    assert_eq!(two.router.rejected.wrong_address, 4);
}

#[test]
fn a_removed_peer_loses_its_session_and_gets_no_new_one() {
    let [mut one, mut two] = connected();
    two.set_peers(peers(2, &[3], 1));
    two.receive(1, &one.datagram_for(2));
    two.receive(1, &Node::new(1, &[2]).datagram_for(2));
    two.send(&packet(2, 1));
    assert!(two.output.delivered.is_empty() && two.output.sent.is_empty());
    assert_eq!(two.router.rejected.unknown_sender, 2);
}

#[test]
fn rejected_packets_are_forgotten_after_their_sender_has_stopped() {
    let mut two = Node::new(2, &[3]);
    two.receive(1, &Node::new(1, &[2]).datagram_for(2));
    assert_eq!(two.router.rejected.unknown_sender, 1);
    two.wait(REPORT_TIME);
    assert_eq!(two.router.rejected, Rejected::default());
}

#[test]
fn an_old_timestamp_is_accepted_only_after_the_epoch_has_risen() {
    let mut rebooted = Node::new(1, &[2]);
    let old_initiation = rebooted.datagram_for(2);
    let [_, mut two] = connected();
    two.receive(1, &old_initiation);
    assert!(two.output.sent.is_empty());
    two.set_peers(peers(2, &[1], 2));
    two.output.sent.clear();
    two.receive(1, &old_initiation);
    assert_eq!(exchange(&mut rebooted, &mut two), [packet(1, 2)]);
    two.receive(1, &old_initiation);
    assert_eq!(two.router.rejected.replayed, 2);
}

#[test]
fn the_restart_of_a_peers_agent_loses_no_packet() {
    let [mut one, mut two] = connected();
    one.send(&packet(1, 2));
    two.set_peers(peers(2, &[1], 2));
    assert_eq!(exchange(&mut one, &mut two), [packet(1, 2)]);
}

#[test]
fn a_node_that_has_lost_its_sessions_responds_to_data_with_a_handshake() {
    let [mut one, _] = connected();
    let mut two = Node::new(2, &[1]);
    one.send(&packet(1, 2));
    assert!(exchange(&mut one, &mut two).is_empty());
    one.send(&packet(1, 2));
    assert_eq!(exchange(&mut one, &mut two), [packet(1, 2)]);
}

#[test]
fn a_replayed_initiation_does_not_capture_the_traffic_of_a_new_tunnel() {
    let mut one = Node::new(1, &[2]);
    one.receive(2, &Node::new(2, &[1]).datagram_for(1));
    one.output.sent.clear();
    one.send(&packet(1, 2));
    assert_eq!(exchange(&mut one, &mut Node::new(2, &[1])), [packet(1, 2)]);
}

#[test]
fn handshakes_that_cross_lose_no_packet() {
    let mut one = Node::new(1, &[2]);
    let mut two = Node::new(2, &[1]);
    one.send(&packet(1, 2));
    two.send(&packet(2, 1));
    assert_eq!(exchange(&mut one, &mut two), [packet(1, 2)]);
    assert_eq!(one.output.delivered, [packet(2, 1)]);
}

#[test]
fn a_bounded_queue_waits_until_the_peer_knows_our_key() {
    let mut one = Node::new(1, &[2]);
    let mut two = Node::new(2, &[3]);
    (0..2 * MAX_QUEUED).for_each(|_| one.send(&packet(1, 2)));
    assert_eq!(one.output.sent.len(), 2, "one probe and one handshake");
    assert!(exchange(&mut one, &mut two).is_empty());
    two.set_peers(peers(2, &[1], 1));
    one.wait(RETRY_INTERVAL);
    assert_eq!(exchange(&mut one, &mut two).len(), MAX_QUEUED);
}

#[test]
fn a_peer_is_reported_while_it_ignores_handshakes() {
    let mut one = Node::new(1, &[2]);
    one.datagram_for(2);
    one.wait(UNANSWERED_TIME);
    assert_eq!(one.router.status(one.now).unanswered, [key(2)].into());
    exchange(&mut one, &mut Node::new(2, &[1]));
    assert!(one.router.status(one.now).unanswered.is_empty());
}

#[test]
fn handshakes_with_a_silent_peer_slow_down_until_there_is_traffic() {
    let initiations = |node: &Node| node.output.sent.iter().filter(|sent| sent[0] == 1).count();
    let mut one = Node::new(1, &[2]);
    one.datagram_for(2);
    one.wait(UNANSWERED_TIME);
    let before = initiations(&one);
    one.wait(RETRY_INTERVAL);
    assert_eq!(initiations(&one), before);
    one.send(&packet(1, 2));
    assert_eq!(initiations(&one), before + 1);
}

/// A node with `count` peers, whose first handshakes with 20 of them were lost.
fn with_silent_peers(count: u8) -> Node {
    let mut one = Node::new(1, &(2..2 + count).collect::<Vec<_>>());
    (2..22).for_each(|to| one.send(&packet(1, to)));
    one.output.sent.clear();
    one
}

#[test]
fn only_a_large_cell_gives_up_early_on_many_silent_peers() {
    for (count, expected) in [(100, 20), (101, 0)] {
        let mut one = with_silent_peers(count);
        one.wait(RETRY_INTERVAL);
        assert_eq!(one.output.sent.iter().filter(|sent| sent[0] == 1).count(), expected);
        one.wait(SILENCE_TIMEOUT);
        assert_eq!(one.router.tunnels.len(), expected);
    }
}

#[test]
fn a_peer_that_responds_to_probes_is_not_throttled() {
    let mut one = with_silent_peers(101);
    let mut two = Node::new(2, &[1]);
    let mut delivered = Vec::new();
    for _ in 0..2 {
        one.wait(RETRY_INTERVAL);
        delivered.extend(exchange(&mut one, &mut two));
    }
    assert_eq!(delivered, [packet(1, 2)]);
}

#[test]
fn a_flood_of_handshakes_is_limited_and_does_not_lock_out_peers() {
    let mut one = Node::new(1, &[2]);
    let mut two = Node::new(2, &[1]);
    let initiation = Node::new(9, &[2]).datagram_for(2);
    (10..210).for_each(|from| two.receive(from, &initiation));
    assert_eq!(two.router.rejected.rate_limited, 200 - MAX_HANDSHAKES);
    one.send(&packet(1, 2));
    assert_eq!(exchange(&mut one, &mut two), [packet(1, 2)]);
}

#[test]
fn a_relayed_handshake_counts_against_its_sender_and_not_its_relay() {
    let mut two = Node::new(2, &[1, 3, 4]);
    let initiation = Node::new(4, &[2]).datagram_for(2);
    for from in (10..210).map(address) {
        let _ = two.router.gate.admit(from, Some(key(3)), &initiation, two.now, |_| {});
    }
    for (sender, is_accepted) in [(3, false), (4, true)] {
        let relayed = Some(Relayed { relay: key(1), sender: key(sender) });
        let result = two.router.accept_message(address(1), relayed, &initiation, two.now, &mut two.output);
        assert_eq!(result.is_ok(), is_accepted);
    }
}

#[test]
fn an_idle_router_has_no_tunnel_and_no_timer() {
    let [mut one, mut two] = connected();
    // The node finds out that it is open.
    one.wait(Duration::ZERO);
    exchange(&mut one, &mut two);
    one.wait(IDLE_TIMEOUT);
    assert!(one.router.tunnels.is_empty() && one.router.next_tick().is_none());
    one.send(&packet(1, 2));
    assert_eq!(exchange(&mut one, &mut two), [packet(1, 2)]);
}

#[test]
fn a_busy_receiver_slows_down_only_the_background_packets_of_its_peer() {
    let [mut one, mut two] = connected();
    let mut background = packet(1, 2);
    background[1] = BACKGROUND_DSCPS[0] << 2;
    let pause_after_burst = |node: &mut Node| {
        let pauses = (0..100).filter_map(|_| node.router.send(&background, node.now, &mut node.output));
        pauses.max().unwrap() - node.now
    };
    assert_eq!(pause_after_burst(&mut one), Duration::from_millis(3));
    assert_eq!(exchange(&mut one, &mut two).len(), 100);

    let elapsed = Duration::from_millis(100);
    one.wait(elapsed);
    two.router.review_load(Load { elapsed, worker_share: 0.5, spare_cores: 0.0 }, two.now, &mut two.output);
    assert!(exchange(&mut two, &mut one).is_empty(), "the notice must not reach the kernel");
    assert_eq!(one.router.rejected, Rejected::default());
    assert_eq!(pause_after_burst(&mut one), Duration::from_millis(198));
    assert_eq!(one.router.send(&packet(1, 2), one.now, &mut one.output), None);
}
