//! A database that was ready on a new image never starts an older one (PROTOCOL no-downgrade). The simulated users never ask
//! for an older one.

use std::collections::BTreeMap;

use ledger::Ledger;
use model::ids::JobKey;

use super::CheckResult;

/// The environment variable that has the format to which a program converts its data. It grows with each image.
pub(in crate::whole) const DATA_FORMAT: &str = "DATA_FORMAT";

/// For each job, the newest format with which the ledger has seen a ready task.
#[derive(Default)]
pub(super) struct NoDowngrade(BTreeMap<JobKey, u64>);

impl NoDowngrade {
    pub(super) fn ledger(&mut self, ledger: &Ledger) {
        for (job, record) in ledger.jobs.iter().filter(|(_, record)| record.stored().has_stack()) {
            let ready =
                record.versions.iter().filter(|it| it.passed || record.ready_version == Some(it.version));
            for format in ready.filter_map(|version| format_of(&version.job()?.task.env)) {
                let newest = self.0.entry(job.clone()).or_default();
                *newest = format.max(*newest);
            }
        }
    }

    pub(super) fn starts(&self, job: &JobKey, env: &BTreeMap<String, String>) -> CheckResult {
        match (format_of(env), self.0.get(job)) {
            (Some(format), Some(newest)) if format < *newest => {
                Err(format!("{job} starts with format {format}, but was ready with format {newest}").into())
            }
            _ => Ok(()),
        }
    }
}

fn format_of(env: &BTreeMap<String, String>) -> Option<u64> {
    env.get(DATA_FORMAT)?.parse().ok()
}
