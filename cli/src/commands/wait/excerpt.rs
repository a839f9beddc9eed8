//! The end of a failing task's log. Nodes also keep the logs of other versions and of earlier jobs, which would mislead.

use std::{
    ops::ControlFlow,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use placement::task::State;
use tokio::time::timeout;
use wire::{
    Call, JobName, Reply,
    documents::{job::JobDetails, task::Task},
};

use crate::{output::printable, session::Session};

const MAX_LINES: usize = 5;
/// The log is only additional information, so the command does not wait longer for it.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The runs of a task that can be of the version for which the command waits.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Runs {
    submitted: Option<SystemTime>,
    /// The generation of the task's copy, and whether it has that version.
    copy: Option<(String, bool)>,
}

impl Runs {
    pub(super) fn of(details: &JobDetails, task: Option<&Task>, version: u64) -> Runs {
        let record = details.versions.iter().find(|record| record.version == version);
        let placed = task.filter(|task| !task.state.is(State::Pending));
        Runs {
            submitted: record.and_then(|record| humantime::parse_rfc3339_weak(&record.time).ok()),
            copy: placed.and_then(|task| Some((task.generation?.to_string(), task.version == version))),
        }
    }

    /// `run`: `KEY-GENERATION-NUMBER`. `previous`: it is not the task's newest one.
    fn have_written(&self, run: &str, previous: bool, time_ms: Option<u64>) -> bool {
        let is_recent =
            time_ms.is_none_or(|ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms)) >= self.submitted);
        let is_of = |generation: &str| run.split('-').nth(1) == Some(generation);
        match &self.copy {
            Some((generation, true)) => is_of(generation),
            // An update in place keeps the generation, also when it goes back.
            Some((generation, false)) => is_recent && (previous || !is_of(generation)),
            None => is_recent,
        }
    }
}

/// The last lines of the newest run, or else of the one before; indented. None: neither is among `runs` and has written something.
pub(super) async fn last_lines(job: &JobName, index: u32, runs: &Runs, session: &Session) -> Option<String> {
    for previous in [false, true] {
        let (job, tail, mut log) = (job.clone(), Some(MAX_LINES as u64), String::new());
        let call = Call::Logs { job, index, follow: false, previous, tail, from: None, since_ms: None };
        let read = session.follow(call, |part, _| {
            if let Reply::Log { run, text, time_ms, .. } = part
                && runs.have_written(&run, previous, time_ms)
            {
                log.push_str(&text);
            }
            Ok(ControlFlow::Continue(()))
        });
        let _ = timeout(TIMEOUT, read).await;
        let lines: Vec<_> = log.lines().collect();
        let skip = lines.len().saturating_sub(MAX_LINES);
        if !lines.is_empty() {
            return Some(lines[skip..].iter().map(|line| format!("\n    {}", printable(line))).collect());
        }
    }
    None
}
