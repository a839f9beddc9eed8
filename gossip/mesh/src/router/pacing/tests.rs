use super::*;
use crate::router::tests::key;

const WINDOW: Duration = Duration::from_millis(100);
const WINDOWS_PER_SECOND: u32 = 10;
/// The number of packets per second that occupy a whole core.
const PACKETS_PER_CORE: f64 = 100_000.0;
const FLOOD: u32 = u32::MAX;

/// Simulates peers that want to send at the `offered` rates and obey their notices, beside foreground packets.
/// Returns the rates after two seconds, in thousands of packets per second.
fn settled_rates(offered: &[u32], foreground: u32, spare_cores: f64) -> Vec<u32> {
    let peers: Vec<PublicKey> = (1..).take(offered.len()).map(key).collect();
    let mut rates: Vec<u32> = offered.iter().map(|rate| INITIAL_RATE.min(*rate)).collect();
    let mut pacer = Pacer::default();
    let mut now = Instant::now();
    for _ in 0..2 * WINDOWS_PER_SECOND {
        now += WINDOW;
        let total = foreground + rates.iter().sum::<u32>();
        (0..total / WINDOWS_PER_SECOND).for_each(|_| pacer.count_packet());
        for (peer, rate) in peers.iter().zip(&rates) {
            (0..rate / WINDOWS_PER_SECOND).for_each(|_| pacer.record_received(*peer));
        }
        let load = Load { elapsed: WINDOW, worker_share: f64::from(total) / PACKETS_PER_CORE, spare_cores };
        let notices = BTreeMap::from_iter(pacer.review(load, now));
        rates = peers.iter().zip(offered).map(|(peer, offered)| notices[peer].0.min(*offered)).collect();
    }
    rates.iter().map(|rate| (rate + 500) / 1000).collect()
}

/// The number of packets that may be sent to a peer at once.
fn burst(pacer: &mut Pacer, peer: u8, now: Instant) -> usize {
    let peer = key(peer);
    (0..1000).take_while(|_| pacer.record_sent(peer, now) <= now).count()
}

#[test]
fn a_flood_gets_a_quarter_of_the_spare_cpu_but_never_nothing() {
    assert_eq!(settled_rates(&[FLOOD], 0, 2.0), [50]);
    assert_eq!(settled_rates(&[FLOOD], 0, 0.4), [10]);
    assert_eq!(settled_rates(&[FLOOD], 0, 0.0), [4]);
}

#[test]
fn a_flood_leaves_room_in_the_worker_for_foreground_packets() {
    assert_eq!(settled_rates(&[FLOOD], 0, 64.0), [75]);
    assert_eq!(settled_rates(&[FLOOD], 60_000, 64.0), [15]);
}

#[test]
fn floods_share_what_a_light_sender_leaves() {
    assert_eq!(settled_rates(&[FLOOD, 6_000, FLOOD], 0, 2.0), [22, 6, 22]);
}

#[test]
fn a_notice_applies_only_to_its_sender_and_expires() {
    let mut pacer = Pacer::default();
    let now = Instant::now();
    pacer.obey(key(1), RateNotice(5_000), now);
    assert_eq!(burst(&mut pacer, 1, now), 10);
    assert_eq!(burst(&mut pacer, 2, now), 40);
    assert_eq!(burst(&mut pacer, 1, now + RATE_LIFETIME), 40);
}

#[test]
fn a_hostile_peer_can_neither_stop_a_queue_nor_lift_the_senders_own_limit() {
    let mut pacer = Pacer::default();
    let now = Instant::now();
    let slow = key(1);
    pacer.obey(slow, RateNotice(0), now);
    assert_eq!((0..1000).map(|_| pacer.record_sent(slow, now)).last(), Some(now + MAX_PAUSE));
    pacer.obey(key(2), RateNotice(u32::MAX), now);
    assert_eq!(burst(&mut pacer, 2, now), 40);
}

#[test]
fn a_single_expensive_packet_changes_no_rate_and_leaves_no_state() {
    let mut pacer = Pacer::default();
    let now = Instant::now();
    pacer.count_packet();
    pacer.record_received(key(1));
    assert_eq!(pacer.review(Load { elapsed: WINDOW, worker_share: 0.02, spare_cores: 0.0 }, now), []);
    assert_eq!(pacer.rate.at(now), INITIAL_RATE);
    assert!(pacer.links.is_empty());
}

#[test]
fn a_notice_has_a_stable_format_that_later_versions_may_extend() {
    let bytes = [1, 0, 0, 0, 0, 0, 0x4e, 0x20, 0xff];
    assert_eq!(RateNotice(20_000).encode(), bytes[..8]);
    for length in 0..=bytes.len() {
        assert_eq!(RateNotice::parse(&bytes[..length]), (length >= 8).then_some(RateNotice(20_000)));
    }
}
