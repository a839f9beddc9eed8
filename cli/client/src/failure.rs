//! Command errors, with their messages, hints and JSON documents.

use std::{
    fmt::Display,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use gossip::{client::ClientError, frame::FrameError};
use model::error::{ErrorCode, Refusal};
use serde_json::{Value, json};

use crate::{
    context::{
        ContextError,
        endpoint::{Endpoint, SendError},
        token::TokenError,
    },
    jobfile::JobFileError,
    printable::printable,
    prose::relative_times,
};

const NO_AGENT_HINT: &str =
    "log in to a cell with `covey login`, or set one up with `covey init`, `covey join` or `covey dev`";
const NO_NODE_HINT: &str =
    "check the addresses with `covey cell context`, or name another node with --node HOST:PORT";
const LOST_HINT: &str = "read the agent's log; repeat the command once the agent runs again";

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Arguments(String),
    #[error(transparent)]
    JobFile(#[from] JobFileError),
    /// The errors in a configuration, in order.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Configuration(Vec<JobFileError>),
    /// Errors that values for these variables would resolve.
    #[error("{errors}")]
    Unset { errors: Box<Failure>, variables: Vec<String> },
    /// No agent was reached on the socket.
    #[error("{}", connect_error(socket, source))]
    Connect { socket: PathBuf, source: io::Error },
    /// No node of the context accepted the request.
    #[error("no node of the cell answers: {0}")]
    NoNodeAnswers(String),
    /// The connection broke after the agent had been reached.
    #[error("{}", lost_error(place, why, *waited_s))]
    ConnectionLost { place: String, why: String, waited_s: u64 },
    #[error(transparent)]
    Context(#[from] ContextError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
    #[error("{message}")]
    Unsettled { message: String, hint: String },
    /// The command has already printed its result, which shows a problem. `message` only sums it up.
    #[error("{message}")]
    Reported { code: ErrorCode, message: String },
    /// `covey job render --test` had failures and has already printed them.
    #[error("{failed} test{} failed", if *failed == 1 { "" } else { "s" })]
    TestsFailed { failed: usize },
    #[error(transparent)]
    Copy(#[from] oci_copy::Error),
    /// `covey exec` ran a command that failed. Nothing is printed, the exit code is passed on.
    #[error("the command exited with code {0}")]
    CommandExited(u8),
    #[error("interrupted: {goes_on}")]
    Interrupted { goes_on: String, hint: String },
    /// Any other client-side error that no code needs to match on.
    #[error("{message}")]
    Other { code: ErrorCode, message: String, hint: Option<String> },
}

/// Describes a lost connection. `waited_s` is how long the client tried to reconnect, or 0 if the request
/// cannot be retried.
fn lost_error(place: &str, why: &str, waited_s: u64) -> String {
    match waited_s {
        0 => format!("the connection to {place} broke: {why}"),
        _ => format!("the connection to {place} broke ({why}) and could not be restored within {waited_s} s"),
    }
}

/// Why the socket of the agent cannot be used.
fn connect_error(socket: &Path, source: &io::Error) -> String {
    let socket = socket.display();
    match source.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
            format!("no agent is running on this machine (nothing listens on {socket})")
        }
        ErrorKind::PermissionDenied => format!("no permission to use the agent's socket {socket}"),
        _ => format!("cannot connect to the agent on {socket}: {source}"),
    }
}

impl Failure {
    /// Adds `-c` to the commands that an unfinished wait suggests, which would otherwise go to another cell.
    pub(crate) fn in_context(mut self, context: &str) -> Self {
        if let Failure::Unsettled { message, .. } = &mut self {
            // A diagnosis has each of its commands on a line of its own.
            *message = message.replace("\n  covey ", &format!("\n  covey -c {context} "));
        }
        if let Failure::Unsettled { hint, .. } | Failure::Interrupted { hint, .. } = &mut self {
            *hint = hint.replace("`covey ", &format!("`covey -c {context} "));
        }
        self
    }

    /// Replaces the advice to start an agent, which the standalone client cannot do.
    pub(crate) fn for_standalone_client(self) -> Self {
        let is_absent =
            |error: &io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused);
        if !matches!(&self, Failure::Connect { source, .. } if is_absent(source)) {
            return self;
        }
        let hint = "log in to a cell with `covey login`, or set one up with `covey init USER@HOST`";
        Failure::new(ErrorCode::NoAgent, self.to_string(), Some(hint))
    }

    pub fn new(code: ErrorCode, message: impl Into<String>, hint: Option<&str>) -> Self {
        Failure::Other { code, message: message.into(), hint: hint.map(String::from) }
    }

    pub(crate) fn conflict(message: impl Into<String>, hint: &str) -> Self {
        Failure::new(ErrorCode::Conflict, message, Some(hint))
    }

    pub(crate) fn not_found(message: impl Into<String>, hint: &str) -> Self {
        Failure::new(ErrorCode::NotFound, message, Some(hint))
    }

    /// Whether something that the command names does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(
            self,
            Failure::Refused(Refusal { code: ErrorCode::NotFound, .. })
                | Failure::Other { code: ErrorCode::NotFound, .. }
        )
    }

    /// Returns a `map_err` adapter for system errors. `what` completes "cannot …".
    pub fn system(what: &'static str) -> impl Fn(io::Error) -> Failure + Copy {
        move |source| Failure::new(ErrorCode::Io, format!("cannot {what}: {source}"), None)
    }

    /// Returns a `map_err` adapter for file errors. `verb` names the operation that failed.
    pub(crate) fn file(verb: &str, path: &Path) -> impl Fn(io::Error) -> Failure + Copy {
        move |source| Failure::new(ErrorCode::Io, format!("cannot {verb} {}: {source}", path.display()), None)
    }

    /// Returns the error for a command that works only on the node itself, but would have been sent to
    /// another machine.
    pub(crate) fn local_only(message: &str) -> Self {
        let hint = "run the command on the node itself, after `covey cell context local`";
        Failure::new(ErrorCode::Invalid, message, Some(hint))
    }

    /// Sums up the errors of several jobs, which have already been printed.
    pub(crate) fn jobs_not_changed(count: usize) -> Self {
        let jobs = if count == 1 { "job was" } else { "jobs were" };
        Failure::Reported { code: ErrorCode::Refused, message: format!("{count} {jobs} not changed") }
    }

    pub(crate) fn invalid_answer(place: &str, what: impl Display) -> Self {
        let message =
            format!("{place} sent a response that this version of covey does not understand: {what}");
        let hint = concat!(
            "this client is covey ",
            env!("CARGO_PKG_VERSION"),
            "; install the version that the cell runs, which `covey node ls --json` shows"
        );
        Failure::new(ErrorCode::Protocol, message, Some(hint))
    }

    /// Returns the error for a connection that broke in the middle of a stream.
    pub(crate) fn stream_broke(why: impl Display) -> Self {
        Failure::ConnectionLost { place: "the node".to_owned(), why: why.to_string(), waited_s: 0 }
    }

    /// Groups the errors of a request by what a user can do about them.
    pub(crate) fn from_send_error(endpoint: &Endpoint, why: SendError) -> Self {
        let place = endpoint.to_string();
        let why = match why {
            SendError::Client(why) => why,
            SendError::NoNodeAnswers(tried) => return Failure::NoNodeAnswers(tried),
        };
        match (endpoint, why) {
            (_, ClientError::Refused(refusal)) => Failure::Refused(refusal),
            (Endpoint::Socket(socket), ClientError::Connect { source, .. }) => {
                Failure::Connect { socket: socket.clone(), source }
            }
            (_, ClientError::Frame(FrameError::Malformed(why))) => Failure::invalid_answer(&place, why),
            (_, ClientError::Frame(why @ FrameError::TooLong(_))) => Failure::invalid_answer(&place, why),
            (_, why) => Failure::ConnectionLost { place, why: why.to_string(), waited_s: 0 },
        }
    }

    /// The code, message and hint, as the HTTP API sends them.
    pub(crate) fn refusal(&self) -> Refusal {
        let (code, hint) = match self {
            Failure::Refused(refusal) => return refusal.clone(),
            Failure::Unset { errors, variables } => {
                return errors.refusal().with_cause(|cause| cause.variables.clone_from(variables));
            }
            Failure::Other { code, hint, .. } => (code.clone(), hint.as_deref()),
            Failure::JobFile(why) => (ErrorCode::Invalid, why.hint()),
            Failure::Configuration(errors) => {
                (ErrorCode::Invalid, errors.first().and_then(JobFileError::hint))
            }
            // Their messages already say what to do.
            Failure::Arguments(_) => (ErrorCode::Invalid, None),
            Failure::Context(_) | Failure::Token(_) => (ErrorCode::Invalid, None),
            Failure::Connect { source, .. } => match source.kind() {
                ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                    (ErrorCode::NoAgent, Some(NO_AGENT_HINT))
                }
                ErrorKind::PermissionDenied => (
                    ErrorCode::Denied,
                    Some("only root may use it: try again with sudo, or log in with `covey login`"),
                ),
                _ => (ErrorCode::NoAgent, None),
            },
            Failure::NoNodeAnswers(_) => (ErrorCode::NoAgent, Some(NO_NODE_HINT)),
            Failure::ConnectionLost { .. } => (ErrorCode::NoAgent, Some(LOST_HINT)),
            Failure::Output(_) | Failure::Copy(_) => (ErrorCode::Io, None),
            Failure::CommandExited(_) => (ErrorCode::Ended, None),
            Failure::Unsettled { hint, .. } => (ErrorCode::Unsettled, Some(hint.as_str())),
            Failure::Reported { code, .. } => (code.clone(), None),
            Failure::TestsFailed { .. } => (ErrorCode::Failed, None),
            Failure::Interrupted { hint, .. } => (ErrorCode::Interrupted, Some(hint.as_str())),
        };
        Refusal { code, message: self.to_string(), hint: hint.map(String::from), cause: None }
    }

    /// Returns the human-readable text, which says what was attempted, why it failed and what to do. `action`
    /// completes "cannot …".
    pub(crate) fn explain(&self, action: &str) -> String {
        let mut text = match self {
            Failure::Unset { errors, .. } => return errors.explain(action),
            Failure::JobFile(why) if why.excerpt().is_some() => return why.explain(),
            Failure::Configuration(errors) => {
                return errors.iter().map(JobFileError::explain).collect::<Vec<_>>().join("\n");
            }
            Failure::JobFile(JobFileError::Read { file, source }) => {
                format!("covey: cannot read {}: {source}", printable(file))
            }
            // This program built the message, so it is safe. `printable` would join its lines.
            Failure::Unsettled { message, .. } => format!("covey: {message}"),
            Failure::Interrupted { .. } | Failure::Reported { .. } => format!("covey: {self}"),
            _ => format!("covey: cannot {action}: {}", relative_times(&printable(&self.to_string()))),
        };
        if let Some(hint) = self.refusal().hint {
            text.push_str(&format!("\n  hint: {}", printable(&hint)));
        }
        text
    }

    /// The JSON document for programs.
    pub(crate) fn document(&self) -> Value {
        let mut error = json!(self.refusal());
        let first = match if let Failure::Unset { errors, .. } = self { errors } else { self } {
            Failure::JobFile(why) => Some(why),
            Failure::Configuration(errors) => errors.first(),
            _ => None,
        };
        if let Some(JobFileError::InText { file, excerpt, .. }) = first {
            error["file"] = json!(file);
            error["line"] = json!(excerpt.line);
            error["column"] = json!(excerpt.column);
        }
        json!({ "error": error })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_name_the_context() {
        let failure = Failure::Unsettled {
            message: "try:\n  covey job history web".into(),
            hint: "`covey why web` shows this again".into(),
        };
        assert_eq!(
            failure.in_context("west").explain("run web"),
            "covey: try:\n  covey -c west job history web\n  hint: `covey -c west why web` shows this again"
        );
    }
}
