//! Chooses the tasks to evict when memory runs out.
//!
//! The lowest priority goes first. Ties go to the task furthest above its automatic request, then to the one furthest above
//! its reservation, and then to the youngest.
//!
//! As few tasks as possible are evicted, and never production tasks. This module uses no I/O and no
//! clock.

use std::collections::{BTreeMap, BTreeSet};

use model::{job::Band, obstacle::format_amount, resources::MEMORY};

use crate::event::{Eviction, RunId};

/// A killed task should have released its memory within this time. After that others are evicted too.
const MEMORY_RELEASE_TIMEOUT_MS: u64 = 1_000;

/// Memory or disk space that must be released by evictions.
#[derive(Debug, Clone, PartialEq)]
pub struct Shortage {
    /// [`MEMORY`] or [`model::resources::DISK`].
    pub resource: &'static str,
    pub needed_bytes: u64,
    /// The resource will run out in a moment. For memory, that leaves no time for a grace period.
    pub urgent: bool,
    /// Tells users which resource is short, and by how much.
    pub reason: String,
}

/// A task that may be evicted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub run: RunId,
    pub band: Band,
    pub priority: u32,
    /// Usage and reservation of the resource that is short, in bytes.
    pub used: u64,
    pub reserved: u64,
    /// How much more memory it needs than its automatic request, in bytes. 0 for a written limit.
    pub above_request: u64,
    /// Monotonic time of its start.
    pub since_ms: u64,
}

impl Candidate {
    /// Returns the usage in excess of the reservation.
    fn excess(&self) -> u64 {
        self.used.saturating_sub(self.reserved)
    }
}

#[derive(Debug)]
struct PendingEviction {
    bytes: u64,
    since_ms: u64,
    hard: bool,
}

/// Chooses the tasks, and remembers which are being evicted.
#[derive(Debug, Default)]
pub struct VictimSelector {
    going: BTreeMap<RunId, PendingEviction>,
}

impl VictimSelector {
    /// Returns the tasks to evict now. Memory held by pending evictions counts as released until they time
    /// out.
    pub fn select(&mut self, at_ms: u64, shortage: &Shortage, candidates: &[Candidate]) -> Vec<Eviction> {
        self.going.retain(|run, _| candidates.iter().any(|candidate| candidate.run == *run));
        let Shortage { resource, urgent, .. } = *shortage;
        let mut need = shortage.needed_bytes;
        let mut out = Vec::new();
        for (run, going) in &mut self.going {
            let late = going.hard && at_ms >= going.since_ms + MEMORY_RELEASE_TIMEOUT_MS;
            if urgent && !going.hard {
                going.hard = true;
                going.since_ms = at_ms;
                let reason = format!("{}: no time left for its grace period", shortage.reason);
                out.push(Eviction { run: *run, immediate: true, resource, used_bytes: going.bytes, reason });
            }
            if !late {
                need = need.saturating_sub(going.bytes);
            }
        }
        let ranks: BTreeSet<_> =
            candidates.iter().filter(|t| !t.band.is_prod()).map(|t| (t.band, t.priority)).collect();
        for (band, priority) in ranks {
            if need == 0 {
                break;
            }
            let here = candidates.iter().filter(|t| (t.band, t.priority) == (band, priority) && t.used > 0);
            let mut order: Vec<&Candidate> = here.filter(|t| !self.going.contains_key(&t.run)).collect();
            order.sort_by_key(|t| std::cmp::Reverse((t.above_request, t.excess(), t.since_ms, t.run)));
            for candidate in fewest(need, order) {
                need = need.saturating_sub(candidate.used);
                let run = candidate.run;
                let bytes = candidate.used;
                self.going.insert(run, PendingEviction { bytes, since_ms: at_ms, hard: urgent });
                let used = format_amount(resource, candidate.used);
                let over = match candidate.excess() {
                    _ if candidate.above_request > 0 => {
                        format!(
                            " and needed {} more than its request",
                            format_amount(MEMORY, candidate.above_request)
                        )
                    }
                    above if above > 0 => {
                        format!(", {} above its reservation", format_amount(MEMORY, above))
                    }
                    _ => String::new(),
                };
                let reason = format!("{}; it used {used}{over}, in band {band}", shortage.reason);
                out.push(Eviction { run, immediate: urgent, resource, used_bytes: bytes, reason });
            }
        }
        out
    }
}

/// The first candidates that together use as much as needed. Of these, tasks within their reservation are left out if the
/// others are enough.
fn fewest(need: u64, order: Vec<&Candidate>) -> Vec<&Candidate> {
    let mut sum = 0_u64;
    let mut chosen = Vec::new();
    for candidate in order {
        if sum >= need {
            break;
        }
        sum += candidate.used;
        chosen.push(candidate);
    }
    let mut by_size: Vec<&Candidate> = chosen
        .iter()
        .copied()
        .filter(|candidate| candidate.excess() == 0 && candidate.above_request == 0)
        .collect();
    by_size.sort_by_key(|candidate| candidate.used);
    for candidate in by_size {
        if sum - candidate.used >= need {
            sum -= candidate.used;
            chosen.retain(|other| other.run != candidate.run);
        }
    }
    chosen
}

#[cfg(test)]
mod tests;
