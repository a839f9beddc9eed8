//! The common ways in which a task fails.
//!
//! A node reports a symptom beside the reason for a task's state. Failure records and the ledger keep a copy, so it
//! outlasts a move and a rollback. A symptom selects advice for users: neither a node nor the placer acts on it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Cause, Exit};
use crate::{
    job::{Check, Probe},
    util::text::truncate,
};

/// The maximum number of ports in [`SymptomKind::OtherPort`].
pub const MAX_FOUND_PORTS: usize = 4;
const MAX_TEXT_BYTES: usize = 1_000;

/// What a node has observed about a task that does not work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Symptom {
    pub kind: SymptomKind,
    /// Describes the failure, without the task's state or the time of its next start.
    pub cause: String,
    /// The command of a failed check, and its last line of output. They may contain passwords, so only users who may read
    /// the job see them. The ledger stores this only from the level of 2.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// The task keeps running, and has used up its time to become ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overdue: bool,
}

/// What is wrong with a task. The ledger stores it, so a new variant needs a new ledger level.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SymptomKind {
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
        /// The ledger stores this only from the level of 2.2.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        how: Option<CheckFailure>,
    },
    OtherPort {
        found: Vec<u16>,
        expected: u16,
    },
    OnlyLocalhost,
    /// `image` belongs to the task or to one of its volumes.
    FailedPull {
        image: String,
        failure: PullFailure,
    },
}

/// A way in which a check fails that has its own fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CheckFailure {
    Timeout,
    /// The image lacks the program of the check's command.
    NoProgram,
}

/// Why a node cannot get an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PullFailure {
    /// The registry is down, or responds with errors.
    Unavailable,
    /// The registry no longer has the content to which the job is pinned.
    Deleted,
    NeedsLogin {
        registry: String,
    },
    /// No node has the image, and it has no registry.
    NoSource,
    Other,
}

impl Symptom {
    /// Returns a symptom of limited size. It is boxed because most reports have none.
    pub fn new(kind: SymptomKind, cause: &str) -> Box<Symptom> {
        let mut symptom = Box::new(Symptom { kind, cause: cause.into(), output: None, overdue: false });
        symptom.truncate(MAX_TEXT_BYTES);
        symptom
    }

    /// Sets or removes the output, and limits its size.
    pub fn set_output(&mut self, output: Option<&str>) {
        self.output = output.map(|text| truncate(text.to_owned(), MAX_TEXT_BYTES));
    }

    /// Describes an exit, if the task has caused it.
    pub fn of_exit(exit: &Exit) -> Option<Box<Symptom>> {
        Some(Symptom::new(SymptomKind::of_exit(exit)?, &exit.to_string()))
    }

    /// Limits each text to `max_bytes`, and the ports to [`MAX_FOUND_PORTS`].
    pub fn truncate(&mut self, max_bytes: usize) {
        let shorten = |text: &mut String| *text = truncate(std::mem::take(text), max_bytes);
        shorten(&mut self.cause);
        if let Some(output) = &mut self.output {
            shorten(output);
        }
        match &mut self.kind {
            SymptomKind::MissingProgram { program, similar } => {
                shorten(program);
                *similar = similar.take().filter(|name| name.len() <= max_bytes);
            }
            SymptomKind::OtherPort { found, .. } => found.truncate(MAX_FOUND_PORTS),
            SymptomKind::FailedPull { image, failure } => {
                shorten(image);
                if let PullFailure::NeedsLogin { registry } = failure {
                    shorten(registry);
                }
            }
            SymptomKind::Crash
            | SymptomKind::OutOfMemory
            | SymptomKind::FailedCheck { .. }
            | SymptomKind::OnlyLocalhost => {}
        }
    }
}

impl SymptomKind {
    /// Classifies an exit, if the task has caused it.
    pub fn of_exit(exit: &Exit) -> Option<SymptomKind> {
        match exit.cause {
            Cause::Exited if exit.code.is_some() || exit.signal.is_some() => Some(SymptomKind::Crash),
            Cause::OomLimit => Some(SymptomKind::OutOfMemory),
            Cause::Unhealthy => {
                Some(SymptomKind::FailedCheck { check: Check::Live, has_no_path: false, how: None })
            }
            _ => None,
        }
    }

    /// How a check has failed, if that is known.
    pub fn check_failure(&self) -> Option<CheckFailure> {
        if let SymptomKind::FailedCheck { how, .. } = self { *how } else { None }
    }

    /// Returns what all users may learn of a failed HTTP check, as the end of a sentence, or `None` for any other symptom.
    /// The URL may contain a key, and the response may contain anything.
    pub fn public_http_failure(&self, probe: &Probe) -> Option<&'static str> {
        let (SymptomKind::FailedCheck { how, .. }, Probe::Http { .. }) = (self, probe) else { return None };
        Some(if *how == Some(CheckFailure::Timeout) {
            ": the program did not answer within the timeout"
        } else {
            ""
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exit_that_the_task_has_caused_is_a_symptom() {
        let after = |cause| SymptomKind::of_exit(&Exit { code: None, signal: Some(9), cause });
        assert_eq!(after(Cause::Exited), Some(SymptomKind::Crash));
        assert_eq!(after(Cause::OomLimit), Some(SymptomKind::OutOfMemory));
        assert_eq!(
            after(Cause::Unhealthy),
            Some(SymptomKind::FailedCheck { check: Check::Live, has_no_path: false, how: None })
        );
        for cause in [Cause::Stopped, Cause::OomHost, Cause::Reclaimed, Cause::Preempted, Cause::Shutdown] {
            assert_eq!(after(cause), None);
        }
    }

    #[test]
    fn the_format_of_each_kind_is_stable() {
        let stored = serde_json::json!([
            "crash",
            "out_of_memory",
            "only_localhost",
            {"missing_program": {"program": "htpd", "similar": "httpd"}},
            {"failed_check": {"check": "live", "has_no_path": true}},
            {"other_port": {"found": [3000], "expected": 80}},
            {"failed_pull": {"image": "app:1", "failure": {"needs_login": {"registry": "docker.io"}}}},
        ]);
        let kinds: Option<Vec<SymptomKind>> = serde_json::from_value(stored.clone()).ok();
        assert_eq!(serde_json::json!(kinds), stored);
    }

    #[test]
    fn the_url_of_a_failed_check_is_not_public() {
        let http = Probe::Http { http: "/up?key=s3cret".into(), port: "http".into(), host: None };
        let failed = |how| SymptomKind::FailedCheck { check: Check::Ready, has_no_path: false, how };
        assert_eq!(failed(None).public_http_failure(&http), Some(""));
        assert_eq!(
            failed(Some(CheckFailure::Timeout)).public_http_failure(&http),
            Some(": the program did not answer within the timeout")
        );
        assert_eq!(failed(None).public_http_failure(&Probe::Tcp { tcp: "http".into() }), None);
    }
}
