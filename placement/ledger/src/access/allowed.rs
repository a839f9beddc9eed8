//! A job's `allow` may only name owners that exist. Otherwise a typo would admit whoever gets that name later.

use std::collections::BTreeSet;

use model::{error::Refusal, ids::JobKey, job::document::StoredJob, util::text::nearest};
use serde_json::Value;

use crate::{Ledger, ROOT};

impl Ledger {
    /// Rejects a submission that adds an unknown owner to `allow`. The owners that a job already allows are not
    /// checked, so that removing a user does not block its updates.
    pub(crate) fn check_allowed(&self, jobs: &[(&JobKey, &Value)]) -> Result<(), Refusal> {
        let mut cached = None;
        for &(job, document) in jobs {
            let before =
                self.jobs.get(job).map(|record| allowed_owners(&record.document)).unwrap_or_default();
            let now = allowed_owners(document);
            for owner in now.difference(&before).filter(|owner| **owner != job.owner) {
                let known = cached.get_or_insert_with(|| self.known_owners());
                if !known.contains(owner.as_str()) {
                    let names: Vec<&str> = known.iter().copied().collect();
                    let similar = nearest(owner, &names);
                    let guess = similar.map(|name| format!("did you mean `{name}`? ")).unwrap_or_default();
                    let hint = format!(
                        "{guess}a user is known after their first login, and a team after its first job; a stack is written as OWNER/STACK"
                    );
                    return Err(Refusal::invalid(format_args!(
                        "job {job} allows `{owner}`, but this cell has no such owner"
                    ))
                    .with_hint(&hint));
                }
            }
        }
        Ok(())
    }

    /// Returns a job that has not ended and names `owner` in its `allow`.
    pub(super) fn job_that_allows(&self, owner: &str) -> Option<&JobKey> {
        let mut live = self.jobs.iter().filter(|(_, record)| !record.is_ended());
        live.find(|(_, record)| allowed_owners(&record.document).contains(owner)).map(|(job, _)| job)
    }

    /// The users, and the teams that have a job or a quota.
    fn known_owners(&self) -> BTreeSet<&str> {
        let mut known = BTreeSet::from([ROOT]);
        known.extend(self.principals.keys().map(|user| user.0.as_str()));
        known.extend(self.quotas.keys().map(String::as_str));
        known.extend(self.jobs.keys().map(|job| job.owner.as_str()));
        known
    }
}

fn allowed_owners(document: &Value) -> BTreeSet<String> {
    StoredJob::new(document).allowed().iter().filter_map(|entry| entry.owner().map(String::from)).collect()
}
