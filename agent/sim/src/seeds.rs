//! Selects the seeds to run, and runs them in parallel.

use std::{fmt, ops::Range, sync::Mutex};

/// Describes an invariant that a run has broken, or a condition that does not hold yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation(pub(crate) String);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl From<String> for Violation {
    fn from(text: String) -> Self {
        Violation(text)
    }
}

impl From<&str> for Violation {
    fn from(text: &str) -> Self {
        Violation(text.to_owned())
    }
}

/// Returns the seeds to run: only seed N with `SEED=N`, the first N with `SEEDS=N`, and otherwise the first
/// `usual`.
pub(crate) fn seeds(usual: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    match (number("SEED"), number("SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(count)) => 0..count,
        (None, None) => 0..usual,
    }
}

/// Runs the seeds on all CPUs until one fails. Returns the failing seed and its error.
pub(crate) fn run_seeds(
    seeds: Range<u64>,
    run: impl Fn(u64) -> Result<(), Violation> + Sync,
) -> Option<(u64, Violation)> {
    let next = Mutex::new(seeds);
    let failed = Mutex::new(None);
    let threads = std::thread::available_parallelism().unwrap().get();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while failed.lock().unwrap().is_none()
                    && let Some(seed) = { next.lock().unwrap().next() }
                {
                    if let Err(violation) = run(seed) {
                        failed.lock().unwrap().get_or_insert((seed, violation));
                    }
                }
            });
        }
    });
    failed.into_inner().unwrap()
}
