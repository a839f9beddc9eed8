//! The jobs that this node has parsed for requests, kept until their entries are applied.

use std::{collections::VecDeque, sync::Arc};

use model::job::{Job, document::memory_bytes};
use parking_lot::Mutex;
use serde_json::Value;

/// Limits the estimated memory of the list. A refused submission may stay in it until newer ones push it out.
const MAX_BYTES: usize = 1 << 20;

/// Recently submitted jobs, oldest first. The ledger parses any document that it does not find here.
#[derive(Debug, Default)]
pub(crate) struct ParsedJobs(Mutex<VecDeque<ParsedJob>>);

#[derive(Debug)]
struct ParsedJob {
    /// The document as JSON text, which is smaller than a `Value` and faster to compare.
    text: String,
    job: Arc<Job>,
    bytes: usize,
}

impl ParsedJobs {
    /// Adds the job that was parsed from `document`, and drops the oldest jobs to make room for it.
    pub(crate) fn insert(&self, document: &Value, job: Arc<Job>) {
        let text = document.to_string();
        let bytes = text.len() + size_of::<Job>() + memory_bytes(document);
        let mut jobs = self.0.lock();
        if bytes > MAX_BYTES || jobs.iter().any(|known| known.text == text) {
            return;
        }
        jobs.push_back(ParsedJob { text, job, bytes });
        let mut total: usize = jobs.iter().map(|known| known.bytes).sum();
        while total > MAX_BYTES
            && let Some(oldest) = jobs.pop_front()
        {
            total -= oldest.bytes;
        }
    }

    /// Removes and returns the job that was parsed from an identical document.
    pub(crate) fn take(&self, document: &Value) -> Option<Arc<Job>> {
        let mut jobs = self.0.lock();
        if jobs.is_empty() {
            return None;
        }
        let text = document.to_string();
        let position = jobs.iter().position(|known| known.text == text)?;
        jobs.remove(position).map(|known| known.job)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use ledger::{Command, Entry, Expect};
    use model::ids::{CellId, JobKey, NodeId};
    use serde_json::json;

    use super::*;
    use crate::LedgerHandle;

    #[tokio::test]
    async fn the_ledger_shares_the_job_that_was_parsed_for_the_request() {
        let temp = tempfile::tempdir().unwrap();
        let handle = LedgerHandle::open(&temp.path().join("ledger.redb"), NodeId(1)).await.unwrap();
        let create = Command::CreateCell { cell: CellId("c".into()), name: "lab".into(), generation: 1 };
        handle.initialize(vec![Entry::new(None, 0, create)]).await.unwrap();

        let document = json!({"name": "web", "task": {"image": "a"}});
        let parsed = Arc::new(Job::from_submission(&document).unwrap());
        assert_eq!(*parsed, Job::from_document(&document).unwrap());
        // A leader that receives the request itself shares the job twice.
        handle.share_job(&document, parsed.clone());
        handle.share_job(&document, parsed.clone());
        assert!(handle.view.parsed_jobs.take(&json!({"name": "web", "task": {"image": "b"}})).is_none());

        let key = JobKey { owner: "ann".into(), name: "web".into() };
        let images = [("a".into(), "digest".into())].into();
        let submit = Command::submit(key.clone(), document, images, Expect::Any);
        handle.propose(&Entry::new(None, 1, submit)).await.unwrap();
        assert!(Arc::ptr_eq(&parsed, &handle.state().jobs[&key].job().unwrap()));
        assert!(handle.view.parsed_jobs.0.lock().is_empty());
        handle.shutdown().await;
    }
}
