//! Counts the requests of one job. The limits apply to each job, so no job can displace another's counters.

use std::collections::BTreeMap;

use wire::observe::traffic::{BUCKETS_MS, NodeTraffic, RecentTraffic, Tally, TrafficSeries};

use super::line::Request;

/// As many as a job can have. The counters of a removed route stay until a new route needs their place.
const MAX_ROUTES: usize = 16;
/// The maximum number of combinations of version and status for one route.
pub(super) const MAX_SERIES: usize = 48;
/// The recent requests are counted in slots, which together cover five minutes.
const SLOTS: u64 = 10;
const SLOT_MS: u64 = 30_000;
const SWITCHING_PROTOCOLS: u16 = 101;

#[derive(Debug, Default)]
pub(super) struct Counters {
    routes: BTreeMap<String, Used<RouteCounters>>,
    /// All requests, including those whose series were displaced.
    pub(super) requests: u64,
}

#[derive(Debug, Default)]
struct Used<T> {
    last_ms: u64,
    value: T,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SeriesKey {
    version: Option<u64>,
    code: u16,
}

#[derive(Debug, Default)]
struct RouteCounters {
    series: BTreeMap<SeriesKey, Used<Tally>>,
    slots: [Slot; SLOTS as usize],
    /// One bit for each of the latest requests, which is set if no task responded. The lowest bit is the newest.
    bad_gateways: u32,
}

#[derive(Debug, Default)]
struct Slot {
    /// The time, divided by [`SLOT_MS`].
    number: u64,
    tally: Tally,
    errors: u64,
}

impl Counters {
    pub(super) fn count(&mut self, request: &Request) {
        self.requests += 1;
        let entry = &request.entry;
        let mut one = Tally { requests: 1, ..Tally::default() };
        // The lifetime of a WebSocket says nothing about latency.
        if let Some(duration_us) = entry.duration_us.filter(|_| entry.status != SWITCHING_PROTOCOLS) {
            one.buckets[BUCKETS_MS.partition_point(|bound| bound * 1_000 < duration_us)] = 1;
            one.sum_us = duration_us;
        }
        let key = SeriesKey { version: entry.version, code: request.code() };
        let route = touch(&mut self.routes, entry.route.clone(), MAX_ROUTES, entry.time_ms);
        touch(&mut route.series, key, MAX_SERIES, entry.time_ms).add(&one);
        route.bad_gateways = (route.bad_gateways << 1) | u32::from(request.is_bad_gateway());

        let number = entry.time_ms / SLOT_MS;
        let slot = &mut route.slots[(number % SLOTS) as usize];
        if slot.number != number {
            *slot = Slot { number, ..Slot::default() };
        }
        slot.tally.add(&one);
        slot.errors += u64::from(key.code >= 500);
    }

    pub(super) fn report(&self, now_ms: u64) -> NodeTraffic {
        let mut report = NodeTraffic::default();
        for (name, route) in &self.routes {
            report.series.extend(route.value.series.iter().map(|(key, tally)| TrafficSeries {
                route: name.clone(),
                version: key.version,
                code: key.code,
                tally: tally.value,
            }));
            let recent = route.value.recent(now_ms);
            if recent.tally.requests > 0 {
                report.recent.insert(name.clone(), recent);
            }
        }
        report
    }
}

impl RouteCounters {
    fn recent(&self, now_ms: u64) -> RecentTraffic {
        let mut recent = RecentTraffic::default();
        for slot in self.slots.iter().filter(|slot| slot.number.abs_diff(now_ms / SLOT_MS) < SLOTS) {
            recent.tally.add(&slot.tally);
            recent.errors += slot.errors;
        }
        recent.sampled = recent.tally.requests.min(u64::from(u32::BITS)) as u32;
        let sample = u64::from(self.bad_gateways) & ((1_u64 << recent.sampled) - 1);
        recent.bad_gateway = sample.count_ones();
        recent
    }
}

/// Returns the value of a key. In a full map, a new key replaces the least recently used one.
fn touch<K: Ord + Clone, T: Default>(
    map: &mut BTreeMap<K, Used<T>>,
    key: K,
    most: usize,
    now_ms: u64,
) -> &mut T {
    if map.len() >= most && !map.contains_key(&key) {
        let oldest = map.iter().min_by_key(|(_, used)| used.last_ms).map(|(key, _)| key.clone());
        if let Some(oldest) = oldest {
            map.remove(&oldest);
        }
    }
    let used = map.entry(key).or_default();
    used.last_ms = now_ms;
    &mut used.value
}
