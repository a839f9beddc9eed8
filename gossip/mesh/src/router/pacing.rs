//! Limits the CPU time that the mesh spends on *background* packets, which preemptible tasks have sent or asked for
//! (PROTOCOL background-traffic).
//!
//! The worker runs ahead of production, so the kernel's scheduler cannot do that. Instead, the worker measures what
//! a packet costs, and derives a rate that applies to each peer in each direction. It announces that rate to the
//! peers that send to it, because a packet has already cost most of its time once it is decrypted.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use crate::keys::PublicKey;

/// The part of the CPU time that production leaves unused, which background packets may take.
const SPARE_CPU_PART: f64 = 0.25;
/// The share of a core that background packets get even on a busy node.
const MIN_SHARE: f64 = 0.04;
/// Background packets fill the worker's core only up to this share, so that no queue builds up in its socket.
const MAX_WORKER_SHARE: f64 = 0.75;

/// Packets per second until the cost has been measured. With full packets, this is 200 Mbit/s.
const INITIAL_RATE: u32 = 20_000;
/// Neither a measurement nor a peer can reduce a rate any further.
const MIN_RATE: u32 = 500;
/// How long a rate applies unless it is renewed.
const RATE_LIFETIME: Duration = Duration::from_secs(1);
/// A link may catch up by this much, because the worker's timer counts in whole milliseconds.
const MAX_BURST: Duration = Duration::from_millis(2);
/// Limits the wait of the other packets in a queue.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// The use of the CPU since the last review.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) elapsed: Duration,
    /// The share of a core that the worker has used.
    pub(crate) worker_share: f64,
    /// The number of cores that production has left unused.
    pub(crate) spare_cores: f64,
}

/// Tells a peer how many background packets it may send in a second. It travels in the tunnel, in place of an IP
/// packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RateNotice(u32);

impl RateNotice {
    /// No IP packet begins like this, because its first four bits hold the IP version.
    const TAG: [u8; 4] = [1, 0, 0, 0];

    pub(super) fn encode(self) -> Vec<u8> {
        [Self::TAG, self.0.to_be_bytes()].concat()
    }

    pub(super) fn parse(packet: &[u8]) -> Option<RateNotice> {
        let rate = packet.strip_prefix(&Self::TAG)?.first_chunk()?;
        Some(RateNotice(u32::from_be_bytes(*rate)))
    }
}

/// Packets per second.
#[derive(Clone, Copy, Default)]
struct Rate {
    per_second: u32,
    expiry: Option<Instant>,
}

impl Rate {
    fn new(per_second: u32, now: Instant) -> Rate {
        Rate { per_second: per_second.max(MIN_RATE), expiry: Some(now + RATE_LIFETIME) }
    }

    fn is_valid(self, now: Instant) -> bool {
        self.expiry.is_some_and(|expiry| now < expiry)
    }

    fn at(self, now: Instant) -> u32 {
        if self.is_valid(now) { self.per_second } else { INITIAL_RATE }
    }
}

/// The background traffic with one peer. The counters start anew with each review.
#[derive(Default)]
struct Link {
    sent: u64,
    received: u64,
    /// The rate that the peer accepts.
    rate: Rate,
    /// When the packets that were sent so far would have left at an even pace.
    busy_until: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Pacer {
    /// The peers with recent background traffic.
    links: BTreeMap<PublicKey, Link>,
    /// The rate that this node can afford for each link.
    rate: Rate,
    /// The packets of all kinds since the last review.
    packets: u64,
}

impl Pacer {
    /// Counts a packet of any kind that the router handles.
    pub(super) fn count_packet(&mut self) {
        self.packets += 1;
    }

    /// Records a background packet for `peer`, and returns the earliest time for the next one.
    pub(super) fn record_sent(&mut self, peer: PublicKey, now: Instant) -> Instant {
        let link = self.links.entry(peer).or_default();
        link.sent += 1;
        let interval = Duration::from_secs(1) / self.rate.at(now).min(link.rate.at(now));
        let earliest = now.checked_sub(MAX_BURST).unwrap_or(now);
        let start = link.busy_until.map_or(earliest, |until| until.max(earliest));
        *link.busy_until.insert((start + interval).min(now + MAX_PAUSE))
    }

    /// Records a background packet from `peer`.
    pub(super) fn record_received(&mut self, peer: PublicKey) {
        self.links.entry(peer).or_default().received += 1;
    }

    pub(super) fn obey(&mut self, peer: PublicKey, notice: RateNotice, now: Instant) {
        self.links.entry(peer).or_default().rate = Rate::new(notice.0, now);
    }

    /// Adapts the rate to the load, and returns the notices to send.
    pub(super) fn review(&mut self, load: Load, now: Instant) -> Vec<(PublicKey, RateNotice)> {
        if let Some(affordable) = self.affordable_rate(load, now) {
            self.rate = Rate::new(affordable, now);
        }
        self.packets = 0;
        let notice = RateNotice(self.rate.at(now));
        // A peer that sends less than this stays well below any rate.
        let negligible = f64::from(MIN_RATE / 4) * load.elapsed.as_secs_f64();
        let mut notices = Vec::new();
        self.links.retain(|peer, link| {
            if mem::take(&mut link.received) as f64 > negligible {
                notices.push((*peer, notice));
            }
            mem::take(&mut link.sent) > 0 || link.rate.is_valid(now)
        });
        notices
    }

    /// Scales the rate of the busiest link by the ratio of the allowed to the used CPU time. Repeating this leads to
    /// max-min fairness: light links keep their rates, and the others share the rest equally. Returns `None` if
    /// there was no background traffic.
    fn affordable_rate(&self, load: Load, now: Instant) -> Option<u32> {
        let counts = self.links.values().flat_map(|link| [link.sent, link.received]);
        let busiest = counts.clone().max().filter(|count| *count > 0)?;
        let used = load.worker_share * counts.sum::<u64>() as f64 / self.packets as f64;
        let left_in_worker = MAX_WORKER_SHARE - (load.worker_share - used);
        let allowed = (load.spare_cores * SPARE_CPU_PART).min(left_in_worker).max(MIN_SHARE);
        let scaled = (busiest as f64 / load.elapsed.as_secs_f64() * allowed / used) as u32;
        if used > allowed {
            return Some(scaled);
        }
        // Sparse packets look expensive, because each of them wakes the worker. That is no reason to slow them down.
        Some(scaled.max(self.rate.at(now).min(INITIAL_RATE)))
    }
}

#[cfg(test)]
mod tests;
