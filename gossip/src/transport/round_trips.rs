//! Measures the round-trip time to each member (PROTOCOL round-trip).
//!
//! QUIC's own estimates do not suit timeouts: its average rises whenever an agent pauses, and its minimum never
//! follows a path that gets longer. The average therefore serves only as a hint. When it disagrees with the known
//! value, this node measures the path with echo datagrams. A stable path costs no traffic and no timer.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use model::ids::NodeId;
use parking_lot::Mutex;
use quinn::Connection;

use super::Transport;

/// The prefixes of echo datagrams, which end with a one-byte number. All membership datagrams are longer.
const REQUEST: &[u8] = b"\0echo?";
const RESPONSE: &[u8] = b"\0echo!";
/// An echo that takes longer counts as lost.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(2);
/// Differences of this size are caused by scheduling and by the resolution of timers.
const NOISE: Duration = Duration::from_millis(5);
/// The value rises only after this many slow echoes in a row. Each is sent when the previous one has returned, so
/// a pause delays only one of them.
const RISE_ECHOES: u32 = 3;
/// The slow echoes must also span this time, which outlasts a burst of load.
const RISE_TIME: Duration = Duration::from_millis(500);
/// The minimum interval between measurements of one member.
const MEMBER_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between any two measurements. On an overloaded voter, thousands of hints rise at once.
const OVERALL_INTERVAL: Duration = Duration::from_millis(10);
/// Beyond this number, a member is forgotten until its next connection.
const MAX_MEMBERS: usize = 1 << 15;

#[derive(Default)]
pub(super) struct RoundTrips(Mutex<Table>);

#[derive(Default)]
struct Table {
    estimates: BTreeMap<NodeId, Estimate>,
    next_measurement: Duration,
}

/// The round-trip time to one member. Times count from the start of the transport.
#[derive(Default)]
struct Estimate {
    value: Duration,
    /// The number of the last echo.
    number: u8,
    /// When the last echo was sent, unless it has returned.
    sent: Option<Duration>,
    rise: Option<Rise>,
    /// Whether no measurement has finished yet. Agents are busiest when they first connect, so a long first value
    /// needs as much evidence as a rise.
    is_provisional: bool,
    next_measurement: Duration,
}

/// Consecutive echoes that took longer than the known value.
struct Rise {
    since: Duration,
    echoes: u32,
    fastest: Duration,
}

impl Estimate {
    fn agrees_with(&self, other: Duration) -> bool {
        self.value.abs_diff(other) <= NOISE + self.value / 8
    }

    /// Starts a measurement, and returns the number of its first echo.
    fn measure(&mut self, now: Duration) -> u8 {
        self.rise = None;
        self.next_echo(now)
    }

    fn next_echo(&mut self, now: Duration) -> u8 {
        self.number = self.number.wrapping_add(1);
        self.sent = Some(now);
        self.next_measurement = now + MAX_ROUND_TRIP;
        self.number
    }

    /// Records a response. Returns the number of the next echo if the measurement needs another.
    fn note_response(&mut self, number: u8, now: Duration) -> Option<u8> {
        if number != self.number {
            return None;
        }
        let sample = now.saturating_sub(self.sent.take()?).min(MAX_ROUND_TRIP);
        self.next_measurement = now + MEMBER_INTERVAL;
        self.value = self.value.min(sample);
        self.is_provisional &= self.value >= 2 * NOISE;
        if self.agrees_with(sample) && !self.is_provisional {
            return None;
        }
        let rise = self.rise.get_or_insert(Rise { since: now, echoes: 0, fastest: sample });
        rise.echoes += 1;
        rise.fastest = rise.fastest.min(sample);
        if rise.echoes < RISE_ECHOES || now < rise.since + RISE_TIME {
            return Some(self.next_echo(now));
        }
        self.value = rise.fastest;
        self.is_provisional = false;
        None
    }
}

impl Table {
    /// Records a new connection. Returns the number of an echo to send.
    fn note_handshake(&mut self, node: NodeId, sample: Duration, now: Duration) -> Option<u8> {
        if self.estimates.len() >= MAX_MEMBERS && !self.estimates.contains_key(&node) {
            self.estimates.pop_first();
        }
        let first = Estimate { value: MAX_ROUND_TRIP, is_provisional: true, ..Estimate::default() };
        let estimate = self.estimates.entry(node).or_insert(first);
        estimate.value = estimate.value.min(sample);
        // A slow handshake may have been waiting for a processor.
        (sample > NOISE).then(|| estimate.measure(now))
    }

    /// Compares QUIC's average with the known value. Returns the number of an echo to send.
    fn note_hint(&mut self, node: NodeId, hint: Duration, now: Duration) -> Option<u8> {
        let estimate = self.estimates.get_mut(&node)?;
        if estimate.agrees_with(hint) || now < estimate.next_measurement.max(self.next_measurement) {
            return None;
        }
        self.next_measurement = now + OVERALL_INTERVAL;
        Some(estimate.measure(now))
    }
}

impl Transport {
    /// The recent round-trip time of the network path to a node, or `None` if it has not been measured. A pause of
    /// either agent does not raise it, and it is still known after the connection has ended. Cheap to call.
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        if let Some(connection) = self.shared.links.last(node).filter(|it| it.close_reason().is_none()) {
            let hint = connection.rtt();
            let echo = self.shared.round_trips.0.lock().note_hint(node, hint, self.uptime());
            send_echo(&connection, REQUEST, echo);
        }
        self.shared.round_trips.0.lock().estimates.get(&node).map(|estimate| estimate.value)
    }

    /// Takes the first sample from a new connection to a member.
    pub(super) fn measure_handshake(&self, node: NodeId, connection: &Connection) {
        let sample = connection.stats().path.min_rtt;
        let echo = self.shared.round_trips.0.lock().note_handshake(node, sample, self.uptime());
        send_echo(connection, REQUEST, echo);
    }

    /// Handles a datagram if it is an echo, and returns whether it was.
    pub(super) fn handle_echo(&self, node: NodeId, connection: &Connection, bytes: &[u8]) -> bool {
        let Some((&number, prefix)) = bytes.split_last() else { return false };
        match prefix {
            REQUEST => send_echo(connection, RESPONSE, Some(number)),
            RESPONSE => {
                let now = self.uptime();
                let mut table = self.shared.round_trips.0.lock();
                let next = table.estimates.get_mut(&node).and_then(|it| it.note_response(number, now));
                drop(table);
                send_echo(connection, REQUEST, next);
            }
            _ => return false,
        }
        true
    }
}

fn send_echo(connection: &Connection, prefix: &[u8], number: Option<u8>) {
    let Some(number) = number else { return };
    let mut bytes = prefix.to_vec();
    bytes.push(number);
    // If the echo is lost, the next hint starts another measurement.
    let _ = connection.send_datagram(Bytes::from(bytes));
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns the value after a measurement that needs exactly these echoes.
    fn measured(known_ms: u64, echoes_ms: &[u64]) -> Duration {
        let mut estimate = Estimate { value: ms(known_ms), ..Estimate::default() };
        let mut now = Duration::ZERO;
        let mut echo = Some(estimate.measure(now));
        for took in echoes_ms {
            now += ms(*took);
            echo = estimate.note_response(echo.unwrap(), now);
        }
        assert_eq!(echo, None);
        estimate.value
    }

    #[test]
    fn pauses_and_bursts_of_load_do_not_raise_the_round_trip() {
        assert_eq!(measured(1, &[5_000, 900, 2]), ms(1));
        assert_eq!(measured(1, &[40, 60, 30, 80, 50, 2]), ms(1));
    }

    #[test]
    fn one_slow_echo_does_not_confirm_a_slow_handshake() {
        let mut table = Table::default();
        assert_eq!(table.note_handshake(NodeId(1), ms(60), ms(0)), Some(1));
        let estimate = table.estimates.get_mut(&NodeId(1)).unwrap();
        assert_eq!(estimate.note_response(1, ms(55)), Some(2));
        assert_eq!(estimate.note_response(2, ms(57)), None);
        assert_eq!(estimate.value, ms(2));
    }

    #[test]
    fn the_round_trip_follows_a_change_of_the_path() {
        assert_eq!(measured(1, &[320, 300, 310]), ms(300));
        assert_eq!(measured(300, &[1]), ms(1));
    }

    #[test]
    fn only_a_changed_path_is_measured_and_a_lost_echo_is_repeated() {
        let node = NodeId(1);
        let mut table = Table::default();
        assert_eq!(table.note_handshake(node, ms(1), ms(0)), None);
        assert_eq!(table.note_hint(node, ms(3), ms(5_000)), None);
        assert_eq!(table.note_hint(node, ms(40), ms(6_000)), Some(1));
        assert_eq!(table.note_hint(node, ms(70), ms(7_000)), None);
        assert_eq!(table.note_hint(node, ms(99), ms(8_000)), Some(2));
    }
}
