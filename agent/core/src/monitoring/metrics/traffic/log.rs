//! The latest requests of each job. When the memory is used up, the owner with the largest logs loses entries.

use std::collections::{BTreeMap, VecDeque};

use api::observe::traffic::{AccessEntry, MAX_ACCESS_ENTRIES};
use model::ids::JobKey;
use wire::observe::traffic::{AccessPage, AccessQuery};

/// The maximum size of all entries on a node.
pub(super) const MAX_BYTES: usize = 16 << 20;

#[derive(Debug, Default)]
pub(super) struct Log {
    jobs: BTreeMap<JobKey, JobLog>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct JobLog {
    entries: VecDeque<Stored>,
    bytes: usize,
}

#[derive(Debug)]
struct Stored {
    /// Grows with each entry. It is derived from the time, so a reader's position survives a restart of the agent.
    position: u64,
    entry: AccessEntry,
}

fn size(entry: &AccessEntry) -> usize {
    let texts = [&entry.client, &entry.route, &entry.method, &entry.path, &entry.user_agent];
    size_of::<Stored>() + texts.into_iter().chain(&entry.upstream).map(|text| text.capacity()).sum::<usize>()
}

impl JobLog {
    fn end(&self) -> u64 {
        self.entries.back().map_or(0, |stored| stored.position)
    }

    /// Returns the number of bytes that were freed.
    fn drop_oldest(&mut self, count: usize) -> usize {
        let freed: usize = self.entries.drain(..count).map(|stored| size(&stored.entry)).sum();
        self.bytes -= freed;
        freed
    }
}

impl Log {
    pub(super) fn push(&mut self, job: JobKey, entry: AccessEntry) {
        let log = self.jobs.entry(job).or_default();
        if log.entries.len() >= MAX_ACCESS_ENTRIES {
            self.bytes -= log.drop_oldest(1);
        }
        let bytes = size(&entry);
        self.bytes += bytes;
        log.bytes += bytes;
        let position = entry.time_ms.saturating_mul(1_000).max(log.end().saturating_add(1));
        log.entries.push_back(Stored { position, entry });
    }

    /// Enforces [`MAX_BYTES`]. Each step drops a quarter of a log, so that few searches are needed.
    pub(super) fn trim(&mut self) {
        while self.bytes > MAX_BYTES {
            let Some(job) = self.largest_job_of_largest_owner() else { return };
            let Some(log) = self.jobs.get_mut(&job) else { return };
            let count = log.entries.len().div_ceil(4);
            self.bytes -= log.drop_oldest(count);
            log.entries.shrink_to_fit();
            if log.entries.is_empty() {
                self.jobs.remove(&job);
            }
        }
    }

    fn largest_job_of_largest_owner(&self) -> Option<JobKey> {
        let mut owners: BTreeMap<&str, usize> = BTreeMap::new();
        for (job, log) in &self.jobs {
            *owners.entry(job.owner.as_str()).or_default() += log.bytes;
        }
        let (owner, _) = owners.into_iter().max_by_key(|(_, bytes)| *bytes)?;
        let own = self.jobs.iter().filter(|(job, _)| job.owner == owner);
        own.max_by_key(|(_, log)| log.bytes).map(|(job, _)| job.clone())
    }

    pub(super) fn page(&self, job: &JobKey, query: AccessQuery) -> AccessPage {
        let Some(log) = self.jobs.get(job) else { return AccessPage::default() };
        let unread = log.entries.iter().rev().take_while(|stored| stored.position > query.after);
        let wanted = unread.filter(|stored| stored.entry.time_ms >= query.since_ms).take(query.tail as usize);
        let mut entries: Vec<AccessEntry> = wanted.map(|stored| stored.entry.clone()).collect();
        entries.reverse();
        AccessPage { entries, end: log.end() }
    }
}
