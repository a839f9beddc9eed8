//! Steers the kernel's OOM killer, which acts when the agent is stopped or too slow.
//!
//! The kernel kills the process with the highest score: its share of the machine's memory in thousandths, plus its
//! `oom_score_adj`. For production, the adjustment subtracts the share that the task has requested. What remains of the score
//! is how far the task is above its request, so a large database is not killed for a small leak.

use model::job::Band;

/// Returns the `oom_score_adj` of a task. It is positive, because an agent may be unable to set a lower score than its own.
pub fn oom_score(band: Band, is_automatic: bool, request_bytes: u64, machine_bytes: u64) -> i32 {
    let requested = (request_bytes.saturating_mul(1000) / machine_bytes.max(1)).min(1000) as i32;
    let score = match band {
        Band::Free if is_automatic => 1000,
        Band::Free => 975,
        Band::Batch if is_automatic => 925,
        Band::Batch => 850,
        Band::Production if is_automatic => 600 - requested,
        Band::Production => 400 - requested,
        Band::Monitoring if is_automatic => 300 - requested,
        Band::Monitoring => 200 - requested,
    };
    score.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_leak_scores_above_a_large_task_within_its_request_and_below_batch_work() {
        let score = |band, is_automatic, request, used| used + oom_score(band, is_automatic, request, 1000);
        let leak = score(Band::Production, true, 100, 150);
        assert!(leak > score(Band::Production, true, 500, 500));
        assert!(leak > score(Band::Production, false, 600, 600));
        assert!(leak < score(Band::Batch, false, 100, 1));
    }
}
