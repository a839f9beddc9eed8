//! Divides what a tenant may use on a node among their runs.
//!
//! The kernel limits each run, and the limits of a tenant's runs add up to the tenant's. A common parent cgroup
//! cannot do this, because a tenant's runs are in the cgroups of different bands.

/// The maximum number of tasks and allocs of one tenant on a node.
pub const MAX_TASKS: usize = 250;
/// The number of processes that is always reserved for a run. Building a container takes several.
pub const MIN_PROCESSES: u64 = 8;
/// The log space that a run gets however small its owner's limit is.
const MIN_LOG_BYTES: u64 = 128 << 10;

/// The processes and threads of one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Processes {
    pub used: u64,
    /// The limit that the job asks for.
    pub wanted: u64,
}

impl Processes {
    /// The number that counts against the owner's limit.
    pub fn reserved(&self) -> u64 {
        self.used.max(MIN_PROCESSES)
    }
}

/// Returns a limit for each run: what it uses, and an equal part of what its owner has left.
pub fn divide_processes(runs: &[Processes], ceiling: u64) -> Vec<u64> {
    let mut free = ceiling.saturating_sub(runs.iter().map(Processes::reserved).sum());
    let growth = |run: &Processes| run.wanted.saturating_sub(run.reserved());
    // The runs that can grow least come first, so that the others get what they leave.
    let mut order: Vec<(usize, &Processes)> = runs.iter().enumerate().collect();
    order.sort_by_key(|(_, run)| growth(run));
    let mut limits = vec![0; runs.len()];
    for (served, (position, run)) in order.into_iter().enumerate() {
        let part = growth(run).min(free / (runs.len() - served) as u64);
        free -= part;
        limits[position] = (run.reserved() + part).min(run.wanted.max(MIN_PROCESSES));
    }
    limits
}

/// The log space that every run of a tenant gets, if all their runs together have `pool` bytes.
pub fn guaranteed_log_bytes(pool: u64) -> u64 {
    (pool / 2 / MAX_TASKS as u64).max(MIN_LOG_BYTES)
}

/// The most log space that a new run gets, given what the tenant's other runs have. A run keeps its space until
/// it ends, so half of the pool is reserved in equal parts, and a run takes only an eighth of what else is left.
pub fn available_log_bytes(pool: u64, granted: impl Iterator<Item = u64>) -> u64 {
    let guaranteed = guaranteed_log_bytes(pool);
    let taken: u64 = granted.map(|bytes| bytes.saturating_sub(guaranteed)).sum();
    guaranteed + (pool / 2).saturating_sub(taken) / 8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenants_runs_share_the_processes_that_are_left() {
        let run = |used, wanted| Processes { used, wanted };
        assert_eq!(divide_processes(&[run(1, 100)], 1000), [100]);
        assert_eq!(divide_processes(&[run(500, 4096), run(1, 20), run(100, 4096)], 1000), [690, 20, 290]);
        assert_eq!(divide_processes(&[run(900, 4096), run(200, 50)], 1000), [900, 50]);
    }

    #[test]
    fn the_logs_of_all_runs_of_a_tenant_fit_their_pool() {
        let pool = 4 << 30;
        let mut granted: Vec<u64> = Vec::new();
        for _ in 0..MAX_TASKS {
            granted.push(available_log_bytes(pool, granted.iter().copied()));
        }
        assert!(granted.iter().sum::<u64>() <= pool);
        assert!(granted[0] >= 128 << 20 && granted[MAX_TASKS - 1] >= 8 << 20);
    }
}
