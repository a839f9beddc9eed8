//! Timers for periodic checks. They expire together, so that an idle agent wakes up once for all of them (timer coalescing).

use std::{sync::LazyLock, time::Duration};

use tokio::time::{Instant, sleep_until};

static FIRST: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The next multiple of `interval` in this process that is more than half an interval away.
pub fn next_tick(interval: Duration) -> Instant {
    *FIRST + next_multiple(FIRST.elapsed(), interval)
}

/// Sleeps until [`next_tick`]. A loop that calls it runs once in each interval.
pub async fn tick(interval: Duration) {
    sleep_until(next_tick(interval)).await;
}

/// Converts a monotonic time to an `Instant`. A time in the past becomes the current instant.
pub fn instant_at(mono_ms: u64) -> Instant {
    let wait = Duration::from_millis(mono_ms.saturating_sub(crate::clock::now().mono_ms));
    Instant::now() + wait
}

fn next_multiple(now: Duration, interval: Duration) -> Duration {
    let earliest = now + interval / 2;
    let past_ns = earliest.as_nanos().checked_rem(interval.as_nanos()).unwrap_or(0);
    earliest + interval - Duration::from_nanos(past_ns as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_expire_together_and_never_twice_in_half_an_interval() {
        let next = |now, interval| next_multiple(Duration::from_millis(now), Duration::from_millis(interval));
        assert_eq!([next(1_003, 1_000), next(1_750, 250), next(40, 2_000)], [Duration::from_secs(2); 3]);
        assert_eq!(next(1_900, 1_000), Duration::from_secs(3));
        assert_eq!(next(7, 0), Duration::from_millis(7));
    }
}
