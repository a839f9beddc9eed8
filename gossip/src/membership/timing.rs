//! The timing and cost of failure detection.
//!
//! Each member probes its successor once a second, so a dead member is probed within a second. It is suspected
//! 0.3 s later and, in a healthy cell, declared dead after another 0.8 s. Gossip starts immediately, so the total is
//! between 1.1 and 2.1 s.
//!
//! A probe and its response take about 90 bytes. With the random probes, the cost is 110 B/s per member in a calm
//! cell and otherwise 400 B/s, regardless of the cell's size.

use std::{
    num::{NonZeroU8, NonZeroUsize},
    time::Duration,
};

use foca::{Config, PeriodicParams};

/// The first datagram on a QUIC connection carries at most 1162 bytes.
pub(crate) const MAX_PACKET: usize = 1150;

/// Each member probes one random member per interval, unless the cell is calm.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// Number of ticks between the random probes of a calm cell.
pub(crate) const CALM_PROBE_TICKS: u64 = 4;
/// A cell is not calm for this long after a change of its members.
pub(crate) const ALERT_TIME: Duration = Duration::from_secs(10);
/// How long to wait for the response to a direct probe. This takes a millisecond on a LAN, and somewhat
/// longer on a busy machine. The rest of `PROBE_INTERVAL` is for indirect probes.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(120);
/// The minimum interval between rounds of gossip. Nothing is sent unless there are updates.
pub(crate) const GOSSIP_INTERVAL: Duration = Duration::from_millis(50);

/// The minimum duration of a check. Together with `PROBE_INTERVAL` it exceeds one second, so an agent that
/// pauses for a second is never declared dead. It does not grow with the cell, because the suspect is
/// notified directly.
pub const MIN_SUSPICION: Duration = Duration::from_millis(800);
/// The maximum duration of a check, as a multiple of `MIN_SUSPICION`. This is Lifeguard's β.
pub(crate) const MAX_SUSPICION_FACTOR: u32 = 6;
/// The interval between probes during a check.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Number of members that a check asks to probe the suspect.
pub(crate) const WITNESSES: usize = 3;
/// How many witnesses should confirm a suspicion. This is less than `WITNESSES`, because one of them may be
/// dead too.
pub(crate) const CONFIRMATIONS: usize = 2;
/// How long a witness's response counts as a confirmation. It spans three rounds to allow for packet loss.
pub(crate) const CONFIRMATION_LIFETIME: Duration = CHECK_INTERVAL.saturating_mul(3);
/// How long it takes for one incident of slowness to expire.
pub(crate) const SLOWNESS_LIFETIME: Duration = Duration::from_secs(10);
/// By this age, another member's check should have resolved a suspicion.
pub(crate) const OVERDUE_AFTER: Duration = MIN_SUSPICION.saturating_mul(2 * MAX_SUSPICION_FACTOR);
/// The maximum number of concurrent checks triggered by other members' claims.
pub(crate) const MAX_CHECKS: usize = 16;

/// The timeouts above suffice up to this round trip. A member beyond it is far.
pub(crate) const NEAR_ROUND_TRIP: Duration = Duration::from_millis(50);
/// A check of a far member lasts this many round trips longer: one to connect, and two through a witness.
pub(crate) const CHECK_ROUND_TRIPS: u32 = 3;
/// How long a member may be silent while its path changes. The mesh needs up to two seconds, and the sender's
/// retransmissions have backed off by then.
pub const REROUTE_TIME: Duration = Duration::from_secs(3);

/// Interval of announcements to dead members. They reunite a cell after a network partition.
const ANNOUNCE_TO_DOWN_INTERVAL: Duration = Duration::from_secs(3);
/// How long a dead member is remembered, so that an outdated message cannot revive it.
const FORGET_DOWN_AFTER: Duration = Duration::from_secs(24 * 3600);

/// If the wake-up is late by more than this, this node itself was paused.
pub(crate) const MAX_WAKE_DELAY: Duration = Duration::from_millis(100);
/// Interval of the probes of the successor, of announcements while no other member is alive, and of other checks.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of full state syncs.
pub(crate) const SYNC_INTERVAL: Duration = Duration::from_secs(10);
/// The shorter sync interval that applies after a membership change, since more changes may follow.
pub(crate) const MIN_SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Number of announcements at once while no other member is alive.
pub(crate) const MAX_ANNOUNCED: usize = 3;
/// Number of ticks between announcements to known addresses that no live member has. They may belong to a separate part
/// of the cell.
pub(crate) const PARTITION_CHECK_TICKS: u64 = 5;

/// Returns how many times each member retransmits an update. It is more than log N, to allow for packet loss.
fn repeats(members: usize) -> NonZeroU8 {
    let magnitude = (members.clamp(1, 1 << 20) as f64 + 1.0).log10();
    NonZeroU8::new(3 + (4.0 * magnitude) as u8).unwrap_or(NonZeroU8::MIN)
}

/// foca's settings for a cell with this number of members.
pub(crate) fn config(members: usize) -> Config {
    Config {
        probe_period: PROBE_INTERVAL,
        probe_rtt: PROBE_TIMEOUT,
        num_indirect_probes: NonZeroUsize::MIN.saturating_add(2),
        max_transmissions: repeats(members),
        // This value is unused, because a check ends the suspicion instead.
        suspect_to_down_after: MIN_SUSPICION,
        remove_down_after: Some(FORGET_DOWN_AFTER),
        max_packet_size: NonZeroUsize::new(MAX_PACKET).unwrap_or(NonZeroUsize::MIN),
        notify_down_members: true,
        // The state sync replaces this.
        periodic_announce: None,
        periodic_announce_to_down_members: Some(PeriodicParams {
            frequency: ANNOUNCE_TO_DOWN_INTERVAL,
            num_members: NonZeroUsize::MIN.saturating_add(1),
        }),
        periodic_gossip: None,
    }
}
