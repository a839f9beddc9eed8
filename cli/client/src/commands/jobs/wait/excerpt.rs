//! Fetches the end of a failing task's log. Nodes also keep logs from other versions and earlier jobs, which
//! are filtered out because they would mislead.

use std::{
    ops::ControlFlow,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use api::{
    JobName, Reply, calls,
    documents::{job::JobDetails, task::Task},
};
use model::task::State;
use tokio::time::timeout;

use crate::{output::printable, session::Session};

const MAX_LINES: usize = 5;
/// The timeout is short because the log is only supplementary information.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies the runs of a task that may belong to the version being waited for.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Runs {
    version: u64,
    submitted: Option<SystemTime>,
    /// The generation of the task's copy, if that copy has the version.
    generation: Option<String>,
}

impl Runs {
    pub(super) fn of(details: &JobDetails, task: Option<&Task>, version: u64) -> Runs {
        let record = details.versions.iter().find(|record| record.version == version);
        let copy = task.filter(|task| !task.state.is(State::Pending) && task.version == version);
        Runs {
            version,
            submitted: record.and_then(|record| humantime::parse_rfc3339_weak(&record.time).ok()),
            generation: copy.and_then(|task| Some(task.generation?.to_string())),
        }
    }

    /// Whether a part of a log comes from one of these runs. `run` has the form `KEY-GENERATION-NUMBER`.
    fn have_written(&self, run: &str, started_with: Option<u64>, time_ms: Option<u64>) -> bool {
        // An update in place changes the version of a copy without starting a new run.
        if let Some(generation) = &self.generation {
            return run.split('-').nth(1) == Some(generation);
        }
        // An earlier job with this name may have had the same version number.
        let is_recent =
            time_ms.is_none_or(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms)) >= self.submitted);
        started_with == Some(self.version) && is_recent
    }
}

/// Returns the last lines of the newest run, or else of the previous one, indented. Returns `None` if neither
/// run is among `runs` and has output.
pub(super) async fn last_lines(job: &JobName, index: u32, runs: &Runs, session: &Session) -> Option<String> {
    for previous in [false, true] {
        let job = job.clone();
        let tail = Some(MAX_LINES as u64);
        let mut log = String::new();
        let call = calls::Logs { job, index, follow: false, previous, tail, from: None, since_ms: None };
        let read = session.follow(call, |part, _| {
            if let Reply::Log { run, text, time_ms, version, .. } = part
                && runs.have_written(&run, version, time_ms)
            {
                log.push_str(&text);
            }
            Ok(ControlFlow::Continue(()))
        });
        // The excerpt is optional, so use whatever arrived before an error or timeout.
        let _ = timeout(TIMEOUT, read).await;
        let lines: Vec<_> = log.lines().collect();
        let skip = lines.len().saturating_sub(MAX_LINES);
        if !lines.is_empty() {
            return Some(lines[skip..].iter().map(|line| format!("\n    {}", printable(line))).collect());
        }
    }
    None
}
