//! Usage profiles of jobs: merges those of all nodes, and adds them to offers (PROTOCOL usage-profiles).

use model::{ids::JobKey, time::Now};
use wire::profile::JobProfile;

use crate::place::Active;

/// Time constant by which an old peak decays.
const PEAK_DECAY_MS: f64 = 8.0 * 86_400_000.0;

/// What the nodes have measured of a job.
#[derive(Debug)]
pub(in crate::place) struct MergedProfile {
    profile: JobProfile,
    /// Monotonic time of the last report.
    heard_ms: u64,
}

impl Active {
    /// Merges a node's profile of a job, if the ledger has the job.
    pub(in crate::place) fn import_profile(&mut self, mut profile: JobProfile, now: Now) {
        if !self.intent.jobs.contains_key(&profile.job) {
            return;
        }
        let heard_ms = now.mono_ms;
        if let Some(before) = self.profiles.get(&profile.job) {
            let left = (-(heard_ms.saturating_sub(before.heard_ms) as f64) / PEAK_DECAY_MS).exp();
            for (peak, before) in profile.peak.iter_mut().zip(before.profile.peak) {
                *peak = (*peak).max((f64::from(before) * left) as u32);
            }
            profile.observed_s = profile.observed_s.max(before.profile.observed_s);
        }
        self.profiles.insert(profile.job.clone(), MergedProfile { profile, heard_ms });
    }

    /// The profile to send with an offer.
    pub(in crate::place) fn profile_for(&self, job: &JobKey, now: Now) -> Option<JobProfile> {
        let &MergedProfile { ref profile, heard_ms } = self.profiles.get(&job.base())?;
        let since_s = u32::try_from(now.mono_ms.saturating_sub(heard_ms) / 1000).unwrap_or(u32::MAX);
        Some(JobProfile { age_s: profile.age_s.saturating_add(since_s), ..profile.clone() })
    }

    /// Drops the profile of each job in `jobs` that no longer exists.
    pub(in crate::place) fn forget_profiles(&mut self, jobs: &[JobKey]) {
        for job in jobs.iter().filter(|job| !self.intent.jobs.contains_key(job)) {
            self.profiles.remove(job);
        }
    }
}
