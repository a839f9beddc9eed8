//! The common ways in which a task fails.
//!
//! A node's reason is the only account of a failure that outlasts a move and a rollback, because failure records and
//! the ledger quote it. This module is the one place that reads such a reason. The result selects advice for users:
//! neither a node nor the placer acts on it.

use alloc::{
    format,
    string::{String, ToString},
    vec::Vec,
};

use super::STOPPING_PREFIX;
use crate::job::Check;

const LISTENS_ON: &str = "the program listens on port ";
const INSTEAD_OF: &str = " instead of ";
const LISTENS_LOCALLY: &str = "the program listens only on localhost:";
const PULL_FAILED: &str = "cannot pull the image: ";

/// What is wrong with a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Symptom {
    Crash,
    /// The program cannot be executed. `similar` is a program of the image with almost the same name.
    MissingProgram {
        program: String,
        similar: Option<String>,
    },
    OutOfMemory,
    /// `has_no_path` means that an HTTP check got the status 404.
    FailedCheck {
        check: Check,
        has_no_path: bool,
    },
    OtherPort {
        found: Vec<u16>,
        expected: u16,
    },
    OnlyLocalhost,
    FailedPull,
}

impl Symptom {
    /// Recognizes the reason that a node has given for the state of a task.
    pub fn of(reason: &str) -> Option<Symptom> {
        let cause = cause_in(reason);
        if cause.contains(PULL_FAILED) {
            return Some(Symptom::FailedPull);
        }
        if cause.contains(LISTENS_LOCALLY) {
            return Some(Symptom::OnlyLocalhost);
        }
        other_port(cause)
            .or_else(|| missing_program(cause))
            .or_else(|| failed_check(cause))
            .or_else(|| exit(cause))
    }

    /// Whether the program accepts connections, but not where the job expects them.
    pub fn listens_elsewhere(&self) -> bool {
        matches!(self, Symptom::OtherPort { .. } | Symptom::OnlyLocalhost)
    }
}

/// Returns the reason for [`Symptom::OtherPort`].
pub fn other_port_reason(found: &[u16], expected: u16) -> String {
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    format!("{LISTENS_ON}{}{INSTEAD_OF}{expected}", found.join(" and "))
}

/// Returns the reason for [`Symptom::OnlyLocalhost`].
pub fn only_localhost_reason(port: u16) -> String {
    format!("{LISTENS_LOCALLY}{port}")
}

/// Returns the reason for [`Symptom::FailedPull`].
pub fn failed_pull_reason(error: &str) -> String {
    format!("{PULL_FAILED}{error}")
}

/// Removes the task's state, its number of failures and the time of its next start from a reason.
pub fn cause_in(reason: &str) -> &str {
    let reason = reason.trim_start_matches(STOPPING_PREFIX).trim_start_matches("not ready: ");
    let reason = reason.split_once("; restarting in ").map_or(reason, |(cause, _)| cause);
    match reason.split_once(": ") {
        Some((count, cause)) if count.starts_with("failed ") && count.contains(" times") => cause,
        _ => reason,
    }
}

/// Whether a reason says that the readiness check has used up its start period and its allowed failures.
pub fn is_past_start_period(reason: &str) -> bool {
    reason.contains(&format!(" {} checks failed in a row", Check::Ready))
}

fn other_port(cause: &str) -> Option<Symptom> {
    let (_, ports) = cause.split_once(LISTENS_ON)?;
    let (found, rest) = ports.split_once(INSTEAD_OF)?;
    let found = found.split(" and ").filter_map(|port| port.parse().ok()).collect();
    let expected = rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?;
    Some(Symptom::OtherPort { found, expected })
}

fn missing_program(cause: &str) -> Option<Symptom> {
    // `run as USER` is about a user that the image lacks.
    let (program, rest) =
        cause.strip_prefix("run ").filter(|step| !step.starts_with("as "))?.split_once(": ")?;
    let question = rest.split_once("did you mean ").and_then(|(_, question)| question.split_once('?'));
    Some(Symptom::MissingProgram { program: program.into(), similar: question.map(|(name, _)| name.into()) })
}

fn failed_check(cause: &str) -> Option<Symptom> {
    let is_named = |check: &Check| {
        cause.contains(&format!(" {check} check failed"))
            || cause.contains(&format!(" {check} checks failed"))
            || cause.ends_with(&format!(" failed {check} checks"))
    };
    let check = Check::ALL.into_iter().find(is_named)?;
    Some(Symptom::FailedCheck { check, has_no_path: cause.ends_with(" 404") })
}

fn exit(cause: &str) -> Option<Symptom> {
    let status =
        cause.strip_prefix("exited with code ").or_else(|| cause.strip_prefix("killed by signal "))?;
    match status.trim_start_matches(|c: char| c.is_ascii_digit()) {
        ": it reached its memory limit" => Some(Symptom::OutOfMemory),
        rest if rest.is_empty() || rest.starts_with(',') => Some(Symptom::Crash),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::{Cause, Exit};

    #[test]
    fn only_an_exit_that_the_task_has_caused_is_a_symptom() {
        let after = |cause| {
            let exit = Exit { code: None, signal: Some(9), cause };
            Symptom::of(&format!("failed 3 times in a row: {exit}; restarting in 2s"))
        };
        assert_eq!(after(Cause::Exited), Some(Symptom::Crash));
        assert_eq!(after(Cause::OomLimit), Some(Symptom::OutOfMemory));
        assert_eq!(
            after(Cause::Unhealthy),
            Some(Symptom::FailedCheck { check: Check::Live, has_no_path: false })
        );
        for cause in [Cause::Stopped, Cause::OomHost, Cause::Reclaimed, Cause::Preempted, Cause::Shutdown] {
            assert_eq!(after(cause), None);
        }
    }

    #[test]
    fn each_reason_is_recognized_again() {
        let reason = format!("3 health checks failed in a row: {}", other_port_reason(&[3000, 9000], 80));
        assert_eq!(
            Symptom::of(&reason),
            Some(Symptom::OtherPort { found: [3000, 9000].into(), expected: 80 })
        );
        assert_eq!(Symptom::of(&only_localhost_reason(80)), Some(Symptom::OnlyLocalhost));
        assert_eq!(Symptom::of(&failed_pull_reason("timeout")), Some(Symptom::FailedPull));
        assert_eq!(Symptom::of("unpacking app:1"), None);
    }
}
