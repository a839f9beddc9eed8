//! Exchange of usage profiles with the placer (PROTOCOL usage-profiles): the node reports what it has
//! measured of a job, and each offer has what all nodes have measured.

use std::collections::BTreeSet;

use estimate::{Amounts, UsualUsage};
use model::{
    ids::JobKey,
    resources::{CPU, MEMORY, Resources},
};
use wire::profile::JobProfile;

use super::estimate::DECREASE_DELAY_MS;
use crate::node::NodeCore;

/// Maximum number of profiles in a message.
const MAX_PROFILES: usize = 300;
/// A profile is sent again if its peak usage has changed by this share of the limit, in millionths.
const MIN_CHANGE: u32 = 50_000;
/// A profile is sent again if its observation time has grown by a quarter, and by at least
/// `MIN_OBSERVED_GROWTH_S`.
const OBSERVED_GROWTH_DIVISOR: u32 = 4;
const MIN_OBSERVED_GROWTH_S: u32 = 60;

/// Returns the initial usage estimate of a new task: the local profile or the one from the offer, whichever
/// was observed for longer.
pub(crate) fn usual(
    measured: Option<&estimate::JobProfile>,
    offered: Option<&JobProfile>,
    limit: Amounts,
) -> Option<UsualUsage> {
    // Received values are untrusted, so clamp them to the limit.
    let amounts = |shares: [u32; 2]| [0, 1].map(|at| (f64::from(shares[at]) / 1e6).min(1.0) * limit[at]);
    let offered = offered.map(|offered| UsualUsage {
        peak: amounts(offered.peak),
        mean: amounts(offered.mean),
        observed_ms: u64::from(offered.observed_s) * 1000,
    });
    let measured = measured.and_then(estimate::JobProfile::usual);
    [measured, offered].into_iter().flatten().max_by_key(|usual| usual.observed_ms)
}

/// Converts a profile to its wire format, which uses millionths of the limit.
fn export(job: JobKey, usual: &UsualUsage, limit: &Resources, age_ms: u64) -> JobProfile {
    let limit = [limit.get(CPU), limit.get(MEMORY)];
    let shares = |of: Amounts| [0, 1].map(|at| (of[at] / limit[at].max(1) as f64 * 1e6).min(1e6) as u32);
    let seconds = |ms: u64| u32::try_from(ms / 1000).unwrap_or(u32::MAX);
    JobProfile {
        job,
        peak: shares(usual.peak),
        mean: shares(usual.mean),
        age_s: seconds(age_ms),
        observed_s: seconds(usual.observed_ms),
    }
}

fn has_changed(sent: &JobProfile, now: &JobProfile) -> bool {
    let growth = (sent.observed_s / OBSERVED_GROWTH_DIVISOR).max(MIN_OBSERVED_GROWTH_S);
    now.observed_s > sent.observed_s.saturating_add(growth)
        || (0..2).any(|at| now.peak[at].abs_diff(sent.peak[at]) > MIN_CHANGE)
}

impl NodeCore {
    /// Queues all profiles for a new session, because the placer may not have any.
    pub(crate) fn send_all_profiles(&mut self) {
        self.estimation.profiles_to_send.clear();
        if let Some(own) = self.estimation.active.as_mut() {
            own.sent_profiles.clear();
            own.next_export_ms = self.now.mono_ms;
        }
        self.collect_profiles();
    }

    /// Once a minute, collects the profiles of the jobs here that have changed since they were sent.
    pub(crate) fn collect_profiles(&mut self) {
        let now = self.now;
        let Some(own) = self.estimation.active.as_mut().filter(|own| now.mono_ms >= own.next_export_ms)
        else {
            return;
        };
        own.next_export_ms = now.mono_ms + DECREASE_DELAY_MS;
        own.tasks_changed = false;
        let mut seen = BTreeSet::new();
        for spec in self.tasks.values().map(|task| &task.record.spec).filter(|spec| seen.insert(&spec.job)) {
            let Some(measured) = self.history.jobs().get(&spec.job.base()) else { continue };
            let Some(usual) = measured.usual() else { continue };
            let age_ms = now.wall_ms.saturating_sub(measured.last_seen_ms());
            let profile = export(spec.job.base(), &usual, &spec.request, age_ms);
            if own.sent_profiles.get(&spec.job).is_some_and(|sent| !has_changed(sent, &profile)) {
                continue;
            }
            if self.estimation.profiles_to_send.len() >= MAX_PROFILES {
                own.tasks_changed = true;
                break;
            }
            own.sent_profiles.insert(spec.job.clone(), profile.clone());
            self.estimation.profiles_to_send.push(profile);
        }
        own.sent_profiles.retain(|job, _| seen.contains(job));
    }
}
