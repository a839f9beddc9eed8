//! Fetches the end of a failing task's log. Nodes also keep logs from other versions and earlier jobs, which
//! are filtered out because they would mislead.

use std::{
    ops::ControlFlow,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anstream::adapter::strip_str;
use api::{
    JobName, Reply, calls,
    documents::{job::JobDetails, task::Task},
};
use model::task::State;
use tokio::time::timeout;

use crate::{output::printable, session::Session};

/// How many lines are shown of a log without a stack trace.
const MIN_LINES: usize = 5;
/// How many lines are fetched, so that the beginning of a long stack trace is among them.
const FETCHED_LINES: usize = 300;
/// A stack trace is shown if it is within this many lines of the end, after its frames have been folded.
const TRACE_DISTANCE: usize = 30;
/// The lines before the first frame of a stack trace, which have its message.
const LINES_BEFORE_TRACE: usize = 4;
/// How many frames are kept at each end of a stack trace.
const KEPT_FRAMES: usize = 2;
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
        let tail = Some(FETCHED_LINES as u64);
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
        let lines = select_lines(&log);
        if !lines.is_empty() {
            return Some(lines.iter().map(|line| format!("\n    {}", printable(line))).collect());
        }
    }
    None
}

/// Returns the end of a log without colour codes. If a stack trace is near the end, the lines begin with its message.
fn select_lines(log: &str) -> Vec<String> {
    // Nearly all languages indent the frames of a stack trace.
    let is_frame = |line: &String| line.starts_with("  ");
    let plain: Vec<String> =
        log.lines().map(|line| strip_str(&line.replace('\t', "    ")).to_string()).collect();
    let mut lines = Vec::new();
    for group in plain.chunk_by(|one, next| is_frame(one) && is_frame(next)) {
        let folded = group.len().saturating_sub(2 * KEPT_FRAMES);
        if folded > 1 {
            lines.extend_from_slice(&group[..KEPT_FRAMES]);
            lines.push(format!("    ({folded} more lines)"));
            lines.extend_from_slice(&group[KEPT_FRAMES + folded..]);
        } else {
            lines.extend_from_slice(group);
        }
    }
    let mut nearby = lines.len().saturating_sub(TRACE_DISTANCE)..lines.len();
    let first_frame = nearby.find(|position| is_frame(&lines[*position]));
    let trace = first_frame.map_or(usize::MAX, |position| position.saturating_sub(LINES_BEFORE_TRACE));
    let start = trace.min(lines.len().saturating_sub(MIN_LINES));
    lines.split_off(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_line_of_a_long_stack_trace_is_shown_without_colours() {
        let frames = "\tat Shop.start(Shop.java:1)\n".repeat(60);
        let noise = "starting\n".repeat(50);
        let log =
            format!("{noise}\x1b[31mException: no key\x1b[0m\n{frames}Caused by: no file\n{frames}bye\n");
        let lines = select_lines(&log);
        for expected in ["Exception: no key", "    (56 more lines)", "Caused by: no file", "bye"] {
            assert!(lines.iter().any(|line| line == expected), "{lines:?}");
        }
        assert!(lines.len() < 20, "{lines:?}");
        assert_eq!(select_lines(&noise).len(), MIN_LINES);
    }
}
