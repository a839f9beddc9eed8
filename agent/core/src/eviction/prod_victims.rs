//! Chooses the production task to kill when memory runs out and evicting the lower bands is not enough.
//!
//! Automatic limits can add up to more than the node has, but requests cannot. The victim is therefore the task furthest above
//! its automatic request, with monitoring last. This module uses no I/O and no clock.

use std::cmp::Reverse;

use model::{obstacle::format_amount, resources::MEMORY};

use super::snapshot::Protected;
use crate::event::{Eviction, RunId};

/// The shortest time between two kills.
const MIN_PAUSE_MS: u64 = 250;
/// How long a victim that has not exited holds up the next kill.
const EXIT_TIMEOUT_MS: u64 = 5_000;

/// A production or monitoring task with its present use.
#[derive(Debug, Clone)]
pub struct ProdUsage {
    pub task: Protected,
    /// Its memory without any page cache, in bytes.
    pub used: u64,
}

impl ProdUsage {
    /// Returns how far the task is above its request, or 0 if it must not be killed.
    fn excess(&self, all: &[ProdUsage]) -> u64 {
        let own = self.above_request();
        let Some(alloc) = self.task.alloc else { return own };
        let together: u64 =
            all.iter().filter(|other| other.task.alloc == Some(alloc)).map(|other| other.used).sum();
        own.min(together.saturating_sub(alloc.bytes))
    }

    fn above_request(&self) -> u64 {
        self.task.automatic_request.map_or(0, |request| self.used.saturating_sub(request))
    }
}

#[derive(Debug)]
struct Kill {
    run: RunId,
    request: u64,
    at_ms: u64,
}

/// Chooses one victim at a time.
#[derive(Debug, Default)]
pub struct ProdVictims {
    last: Option<Kill>,
}

impl ProdVictims {
    /// Returns the task to kill at the monotonic time `at_ms`, if any.
    pub fn select(&mut self, at_ms: u64, tasks: &[ProdUsage]) -> Option<Eviction> {
        if let Some(last) = &self.last {
            // If the request has risen since, the snapshot was stale, and the node may have spared the task.
            let is_dying = tasks
                .iter()
                .any(|it| it.task.run == last.run && it.task.automatic_request == Some(last.request));
            let pause_ms = if is_dying { EXIT_TIMEOUT_MS } else { MIN_PAUSE_MS };
            if at_ms < last.at_ms + pause_ms {
                return None;
            }
        }
        let eligible = tasks.iter().filter(|it| it.excess(tasks) > 0);
        let victim =
            eligible.max_by_key(|it| (Reverse(it.task.band), it.excess(tasks), it.above_request()))?;
        let run = victim.task.run;
        let request = victim.task.automatic_request?;
        self.last = Some(Kill { run, request, at_ms });
        let used = format_amount(MEMORY, victim.used);
        let requested = format_amount(MEMORY, request);
        let reason =
            format!("this task was the furthest above its request ({used} used, {requested} requested)");
        Some(Eviction { run, immediate: true, resource: MEMORY, used_bytes: victim.used, reason })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::job::Band;

    use super::*;
    use crate::eviction::snapshot::AllocMemory;

    fn task(index: u32, used: u64, automatic_request: Option<u64>) -> ProdUsage {
        let run = format!("1.7.{index}-1.2.3-0").parse().unwrap();
        ProdUsage {
            task: Protected { run, band: Band::Production, memory: 0, automatic_request, alloc: None },
            used,
        }
    }

    fn victim(tasks: &[ProdUsage]) -> Option<u32> {
        ProdVictims::default().select(0, tasks).map(|kill| kill.run.key.index)
    }

    #[test]
    fn the_task_furthest_above_its_request_is_killed_and_monitoring_last() {
        let mut tasks = [task(0, 900, Some(890)), task(1, 200, Some(100))];
        assert_eq!(victim(&tasks), Some(1));
        tasks[1].task.band = Band::Monitoring;
        assert_eq!(victim(&tasks), Some(0));
    }

    #[test]
    fn a_task_within_a_written_limit_or_its_request_is_never_killed() {
        assert_eq!(victim(&[task(0, 900, None), task(1, 500, Some(500))]), None);
    }

    #[test]
    fn a_task_is_safe_while_its_alloc_is_within_its_size() {
        let mut tasks = [task(0, 300, Some(100)), task(1, 200, Some(100))];
        let alloc = AllocMemory { id: task(9, 0, None).task.run.copy(), bytes: 500 };
        tasks.iter_mut().for_each(|it| it.task.alloc = Some(alloc));
        assert_eq!(victim(&tasks), None);
        tasks[1].used += 1;
        assert_eq!(victim(&tasks), Some(0));
    }

    #[test]
    fn no_second_task_is_killed_while_the_first_is_dying() {
        let mut tasks = [task(0, 110, Some(100)), task(1, 500, Some(100))];
        let mut victims = ProdVictims::default();
        assert!(victims.select(0, &tasks).is_some());
        tasks[1].used = 50;
        assert_eq!(victims.select(100, &tasks[..1]), None);
        assert_eq!(victims.select(2_000, &tasks), None);
        assert!(victims.select(2_000, &tasks[..1]).is_some());
    }
}
