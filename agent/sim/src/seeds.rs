//! Selects the seeds to run, and runs them in parallel.

use std::{ops::Range, sync::Mutex};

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
    run: impl Fn(u64) -> Result<(), String> + Sync,
) -> Option<(u64, String)> {
    let next = Mutex::new(seeds);
    let failed = Mutex::new(None);
    let threads = std::thread::available_parallelism().unwrap().get();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while failed.lock().unwrap().is_none()
                    && let Some(seed) = { next.lock().unwrap().next() }
                {
                    if let Err(text) = run(seed) {
                        failed.lock().unwrap().get_or_insert((seed, text));
                    }
                }
            });
        }
    });
    failed.into_inner().unwrap()
}
