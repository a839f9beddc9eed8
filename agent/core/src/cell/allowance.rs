//! The time that is added to a timeout for a distant node or a slow disk (PROTOCOL request-allowance).

use std::time::Duration;

/// The base timeouts already cover round trips and flushes that are shorter than this.
const LONG_ROUND_TRIP: Duration = Duration::from_millis(25);
const LONG_FLUSH: Duration = Duration::from_millis(200);
/// A request may need one round trip for a handshake, one for itself, and two to recover a lost packet.
/// A write may need two flushes, and wait for another write first.
const STEPS: u32 = 4;
/// A node can fake its distance, so it must not be able to make others wait for long. This limit also keeps
/// the timeout of a change below that of the client.
const MAX_ALLOWANCE: Duration = Duration::from_secs(4);

/// The allowance for a request to a node at this distance.
pub fn for_round_trip(round_trip: Duration) -> Duration {
    for_write(round_trip, Duration::ZERO)
}

/// The allowance for a request that also waits for a flush or a commit, which usually takes `write`.
pub fn for_write(round_trip: Duration, write: Duration) -> Duration {
    let network = if is_distant(round_trip) { round_trip } else { Duration::ZERO };
    let disk = if write >= LONG_FLUSH { write } else { Duration::ZERO };
    let allowance = network.saturating_add(disk).saturating_mul(STEPS).min(MAX_ALLOWANCE);
    // Error messages print the timeout.
    Duration::from_millis(allowance.as_millis() as u64)
}

/// Whether a round trip is longer than those of a LAN.
pub fn is_distant(round_trip: Duration) -> bool {
    round_trip >= LONG_ROUND_TRIP
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lan_with_ordinary_disks_gets_no_allowance() {
        assert_eq!(for_write(Duration::from_millis(5), Duration::from_millis(80)), Duration::ZERO);
    }

    #[test]
    fn the_allowance_follows_the_round_trip_and_the_flush_up_to_a_limit() {
        assert_eq!(for_round_trip(Duration::from_millis(300)), Duration::from_millis(1_200));
        assert_eq!(for_write(Duration::ZERO, Duration::from_millis(500)), Duration::from_secs(2));
        assert_eq!(for_write(Duration::MAX, Duration::MAX), MAX_ALLOWANCE);
    }
}
