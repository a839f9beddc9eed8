//! The error that a client or another node receives: a code for programs, and a message and a hint for people.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ids::JobKey, job::DocumentError, util::text::truncate};

/// The longest message or hint. Messages quote their input, which can be much longer.
pub const MAX_REFUSAL_BYTES: usize = 600;

/// The kind of an error. It is the only part of a [`Refusal`] on which a decision may depend.
///
/// JSON has the name in snake case, such as `not_found`. These words are part of the HTTP API and of `--json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ErrorCode {
    /// The request or one of its arguments is malformed.
    Invalid,
    /// The HTTP request has no valid key.
    Unauthenticated,
    /// The caller lacks a right.
    Denied,
    /// The request needs a browser that has signed in more recently.
    SignInAgain,
    /// The job, task, node or other object does not exist.
    NotFound,
    /// The HTTP route exists, but not with this method.
    WrongMethod,
    /// The current state does not allow the request. This has many causes, so no retry may depend on it.
    Conflict,
    /// The request is risky, and is carried out only if it is repeated with a confirmation. The message is the question.
    Unconfirmed,
    /// The node was removed from the cell.
    Removed,
    /// A majority of the voters is reachable, so the cell needs no recovery.
    HasMajority,
    /// Copying the volumes would freeze their task for longer than its job's `backup.max_pause`.
    LongPause,
    /// The request or its response exceeds a size limit.
    TooLarge,
    /// The request was valid, but carrying it out failed.
    Failed,
    /// The request needs a newer version or a higher ledger level.
    Unsupported,
    /// The request exceeds a quota or another limit of its owner.
    OverQuota,
    /// The node is handling too many requests of this kind.
    Busy,
    /// The agent has hit an unexpected error.
    Internal,
    /// No placer or no majority of the voters responded. A change may still have been committed.
    NoQuorum,
    /// Another node, a registry or the backup store did not respond.
    Unreachable,
    /// The request exceeded its time limit.
    Timeout,
    /// The sender or the receiver is a worker, which may not take part in this request.
    Worker,
    /// The agent is running, but could not start its node.
    NotStarted,
    /// Only between nodes: the placer does not know yet that the task runs on the node that asks for its secret.
    UnknownTask,
    /// Only between nodes: a task or its container still uses the volume. Clients get `conflict`.
    VolumeInUse,
    /// The client could not reach any agent.
    NoAgent,
    /// The agent that the command runs has ended with an error.
    Agent,
    /// The client does not understand the agent's response.
    Protocol,
    /// Reading or writing a file or stream failed.
    Io,
    /// The command was interrupted before it finished.
    Interrupted,
    /// The job did not reach the state that the command waited for.
    Unsettled,
    /// `covey cell doctor` found problems.
    Unwell,
    /// Some of the selected jobs were not changed.
    Refused,
    /// The program that the command ran in a task exited with an error.
    Ended,
    /// A code of a later version. It is passed on unchanged.
    #[serde(untagged)]
    #[strum(transparent)]
    Unknown(String),
}

/// A refusal, shown to the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error, JsonSchema)]
#[error("{message}")]
pub struct Refusal {
    /// One of the documented error codes: `no_quorum`, `conflict`, `denied`, `invalid`, `not_found`, `over_quota`, …
    #[schemars(with = "String")]
    pub code: ErrorCode,
    pub message: String,
    pub hint: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Box<Cause>>,
}

/// What a refusal is about. Programs read this instead of the message.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "RefusalCause")]
pub struct Cause {
    /// The name of the submitted job.
    pub job: Option<String>,
    /// One of the job's routes, as `NAME[/PATH]`.
    pub route: Option<String>,
    /// A key of the route or of the job. Without a job, it is a field of the request or a setting of the cell.
    pub key: Option<String>,
    /// A port that the job publishes.
    pub port: Option<u16>,
    /// The rights that are missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rights: Vec<String>,
    /// The variables that have no value.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub variables: Vec<String>,
}

impl Refusal {
    /// The request was valid, but carrying it out has failed.
    pub fn failed(message: impl fmt::Display) -> Self {
        Refusal::new(ErrorCode::Failed, message, None)
    }

    /// Creates a refusal. Long texts are truncated.
    pub fn new(code: ErrorCode, message: impl fmt::Display, hint: Option<&str>) -> Self {
        Refusal {
            code,
            message: truncate(message.to_string(), MAX_REFUSAL_BYTES),
            hint: hint.map(|hint| truncate(hint.to_string(), MAX_REFUSAL_BYTES)),
            cause: None,
        }
    }

    /// Creates a refusal with [`ErrorCode::Conflict`].
    pub fn conflict(message: impl fmt::Display, hint: &str) -> Self {
        Refusal::new(ErrorCode::Conflict, message, Some(hint))
    }

    /// Creates a refusal with [`ErrorCode::Denied`].
    pub fn denied(message: impl fmt::Display, hint: &str) -> Self {
        Refusal::new(ErrorCode::Denied, message, Some(hint))
    }

    /// Creates a refusal with [`ErrorCode::NotFound`].
    pub fn not_found(message: impl fmt::Display, hint: &str) -> Self {
        Refusal::new(ErrorCode::NotFound, message, Some(hint))
    }

    /// Creates a refusal with [`ErrorCode::OverQuota`].
    pub fn over_quota(message: impl fmt::Display, hint: &str) -> Self {
        Refusal::new(ErrorCode::OverQuota, message, Some(hint))
    }

    /// Creates a refusal with [`ErrorCode::Unreachable`].
    pub fn unreachable(message: impl fmt::Display, hint: &str) -> Self {
        Refusal::new(ErrorCode::Unreachable, message, Some(hint))
    }

    /// Creates a refusal with [`ErrorCode::Invalid`].
    pub fn invalid(message: impl fmt::Display) -> Self {
        Refusal::new(ErrorCode::Invalid, message, None)
    }

    /// Replaces the hint, which tells the user what to do next.
    pub fn with_hint(self, hint: &str) -> Self {
        Refusal { hint: Some(truncate(hint.to_string(), MAX_REFUSAL_BYTES)), ..self }
    }

    /// Names the submitted job that has caused the refusal.
    pub fn of_job(self, job: &str) -> Self {
        self.with_cause(|cause| cause.job = Some(job.to_owned()))
    }

    /// Names the route that has caused the refusal.
    pub fn of_route(self, job: &JobKey, route: &impl fmt::Display) -> Self {
        self.of_job(&job.name).with_cause(|cause| cause.route = Some(route.to_string()))
    }

    /// Names the published port that has caused the refusal.
    pub fn of_port(self, job: &JobKey, port: u16) -> Self {
        self.of_job(&job.name).with_cause(|cause| cause.port = Some(port))
    }

    /// Names the key that has caused the refusal.
    pub fn of_key(self, key: &str) -> Self {
        self.with_cause(|cause| cause.key = Some(key.to_owned()))
    }

    /// Sets fields of the cause.
    pub fn with_cause(mut self, set: impl FnOnce(&mut Cause)) -> Self {
        set(self.cause.get_or_insert_default());
        self
    }

    /// Appends the hint to the message, for a place that shows only one text.
    pub fn with_inline_hint(mut self) -> Self {
        self.message.extend(self.hint.take().map(|hint| format!("; {hint}")));
        self
    }

    /// There is no such job.
    pub fn no_job(key: &JobKey) -> Self {
        Refusal::not_found(format_args!("there is no job {key}"), "`covey ps` lists the jobs")
    }

    /// The secret does not exist.
    pub fn no_secret(key: &JobKey) -> Refusal {
        let hint = format!("`covey secret set {key} < FILE` creates it");
        Refusal::not_found(format_args!("there is no secret {key}"), &hint)
    }
}

impl From<DocumentError> for Refusal {
    fn from(error: DocumentError) -> Self {
        Refusal::new(ErrorCode::Invalid, &error.message, error.hint.as_deref())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn known_and_unknown_codes_are_plain_words() {
        for (word, code) in [
            ("no_quorum", ErrorCode::NoQuorum),
            ("from_the_future", ErrorCode::Unknown("from_the_future".into())),
        ] {
            assert_eq!(serde_json::from_value::<ErrorCode>(json!(word)).unwrap(), code);
            assert_eq!(json!(code), word);
            assert_eq!(code.to_string(), word);
        }
    }
}
