//! The errors of commands: their exit texts, hints, and JSON documents.

use std::{
    io::{self, ErrorKind},
    path::PathBuf,
};

use agent::daemon::AgentError;
use gossip::{client::ClientError, frame::FrameError};
use placement::ledger::Refusal;
use serde_json::{Value, json};

use crate::{
    cell_files::CellFileError,
    context::ContextError,
    endpoint::{Endpoint, FailedAttempts, SendError},
    jobfile::JobFileError,
    printable::printable,
    token::{TOKEN_VARIABLE, TokenError},
    trace::TraceFileError,
};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Arguments(String),
    #[error(transparent)]
    JobFile(#[from] JobFileError),
    /// Errors in a configuration, the first ones first.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Configuration(Vec<JobFileError>),
    /// In the options or the configuration file of the agent.
    #[error(transparent)]
    Config(#[from] Box<ConfigError>),
    #[error(transparent)]
    Trace(#[from] TraceFileError),
    #[error(transparent)]
    CellFile(#[from] CellFileError),
    #[error(transparent)]
    Agent(#[from] Box<AgentError>),
    /// No agent was reached on the socket.
    #[error("{}", connect_error(socket, source))]
    Connect { socket: PathBuf, source: io::Error },
    /// No node of the context accepted the request.
    #[error("no node of the cell answers: {0}")]
    NoNodeAnswers(FailedAttempts),
    /// The connection broke after the agent had been reached.
    #[error("{}", lost_error(place, why, *waited_s))]
    ConnectionLost { place: String, why: String, waited_s: u64 },
    #[error("{place} sent an answer that this version of covey does not understand: {what}")]
    InvalidAnswer { place: String, what: String },
    #[error(transparent)]
    Context(#[from] ContextError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("cannot create a private key: {source}")]
    Key { source: gossip::tls::TlsError },
    #[error("no credentials for {0}: log in first")]
    NoCredentials(String),
    /// The command only works on the node itself, and the request would have gone to another machine.
    #[error("{0}")]
    LocalOnly(&'static str),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
    #[error("cannot {what}: {source}")]
    System { what: &'static str, source: io::Error },
    #[error("{message}")]
    Unsettled { message: String, hint: String },
    /// `covey doctor` has printed them.
    #[error("the cell has {wrong} problem{}", if *wrong == 1 { "" } else { "s" })]
    ProblemsFound { wrong: usize },
    /// The error of each is printed.
    #[error("{wrong} job{} not changed", if *wrong == 1 { " was" } else { "s were" })]
    JobsNotChanged { wrong: usize },
    /// `covey render --test` has printed them.
    #[error("{failed} test{} failed", if *failed == 1 { "" } else { "s" })]
    TestsFailed { failed: usize },
    #[error(transparent)]
    Copy(oci::copy::Error),
    #[error("{}", listen_error(*port, source))]
    Listen { port: u16, source: io::Error },
    /// `covey exec` ran a command that failed. Nothing is printed, the exit code is passed on.
    #[error("the command exited with code {0}")]
    CommandExited(u8),
    #[error("interrupted: {goes_on}")]
    Interrupted { goes_on: String, hint: String },
}

/// Why the agent's configuration is not valid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
    #[error("{path}: {why}")]
    Syntax { path: PathBuf, why: toml::de::Error },
    #[error("{path}: {why}")]
    Value { path: PathBuf, why: String },
    #[error("no data directory: give --data DIR, or data = \"DIR\" in {path}")]
    NoData { path: PathBuf },
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(
        "joining a cell needs a token (--token TOKEN, --token @FILE or {TOKEN_VARIABLE}): create one with `covey token` on a node of the cell"
    )]
    NoToken,
    #[error("--token is only used to join a cell: name one of its nodes with --join HOST:PORT")]
    NoJoin,
}

/// `waited_s`: how long the client tried to reconnect; 0 if the request cannot be repeated.
fn lost_error(place: &str, why: &str, waited_s: u64) -> String {
    match waited_s {
        0 => format!("the connection to {place} broke: {why}"),
        _ => format!("the connection to {place} broke ({why}) and could not be restored within {waited_s} s"),
    }
}

/// Why a local port cannot be opened.
fn listen_error(port: u16, source: &io::Error) -> String {
    match source.kind() {
        ErrorKind::AddrInUse => format!("port {port} is already in use on this machine"),
        ErrorKind::PermissionDenied => format!("only root may listen on port {port}"),
        _ => format!("cannot listen on port {port}: {source}"),
    }
}

/// Why the socket of the agent cannot be used.
fn connect_error(socket: &std::path::Path, source: &io::Error) -> String {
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
    /// For `map_err`. `what` completes "cannot …".
    pub(crate) fn system(what: &'static str) -> impl Fn(io::Error) -> Failure + Copy {
        move |source| Failure::System { what, source }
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
            (_, ClientError::Frame(FrameError::Malformed(why))) => {
                Failure::InvalidAnswer { place, what: why.to_string() }
            }
            (_, ClientError::Frame(why @ FrameError::TooLong(_))) => {
                Failure::InvalidAnswer { place, what: why.to_string() }
            }
            (_, why) => Failure::ConnectionLost { place, why: why.to_string(), waited_s: 0 },
        }
    }

    /// The same error for the HTTP API.
    pub(crate) fn refusal(&self) -> Refusal {
        Refusal { code: self.code().into(), message: self.to_string(), hint: self.hint() }
    }

    fn code(&self) -> &str {
        match self {
            Failure::Arguments(_) | Failure::JobFile(_) | Failure::Config(_) => "invalid",
            Failure::Configuration(_) => "invalid",
            Failure::Context(_) | Failure::Token(_) | Failure::LocalOnly(_) => "invalid",
            Failure::NoCredentials(_) => "denied",
            Failure::Key { .. } => "io",
            Failure::Connect { source, .. } if source.kind() == ErrorKind::PermissionDenied => "denied",
            Failure::Connect { .. } | Failure::ConnectionLost { .. } | Failure::NoNodeAnswers(_) => {
                "no_agent"
            }
            Failure::Agent(_) => "agent",
            Failure::InvalidAnswer { .. } => "protocol",
            Failure::Refused(refusal) => &refusal.code,
            Failure::Trace(TraceFileError::Read { .. } | TraceFileError::Write { .. }) => "io",
            Failure::CellFile(CellFileError::Io { .. }) => "io",
            Failure::Trace(_) | Failure::CellFile(_) => "invalid",
            Failure::Output(_) | Failure::System { .. } => "io",
            Failure::Copy(_) | Failure::Listen { .. } => "io",
            Failure::CommandExited(_) => "ended",
            Failure::Unsettled { .. } => "unsettled",
            Failure::ProblemsFound { .. } => "unwell",
            Failure::JobsNotChanged { .. } => "refused",
            Failure::TestsFailed { .. } => "failed",
            Failure::Interrupted { .. } => "interrupted",
        }
    }

    fn hint(&self) -> Option<String> {
        match self {
            Failure::JobFile(why) => why.hint(),
            Failure::Refused(refusal) => refusal.hint.clone(),
            Failure::Connect { source, .. } => match source.kind() {
                ErrorKind::NotFound | ErrorKind::ConnectionRefused => Some(
                    "start one with `covey init`, `covey join` or `covey dev`, or name its socket with --socket"
                        .into(),
                ),
                ErrorKind::PermissionDenied => Some("only root may use it: try again with sudo".into()),
                _ => None,
            },
            Failure::NoNodeAnswers(_) => Some(
                "check the addresses with `covey context ls`, or name another node with --node HOST:PORT"
                    .into(),
            ),
            Failure::NoCredentials(node) => Some(format!(
                "create a token on a node with `covey token --role user --name NAME`, then run `covey login --node {node} \
                 --token TOKEN`"
            )),
            Failure::LocalOnly(_) => {
                Some("run the command on the node itself, after `covey context use local`".into())
            }
            Failure::Trace(TraceFileError::Write { .. }) | Failure::CellFile(CellFileError::Io { .. }) => None,
            Failure::CellFile(_) => Some("`covey simulate placement --help` describes the CSV files".into()),
            Failure::Trace(_) => {
                Some("`covey simulate overcommit --help` describes the CSV file of a trace".into())
            }
            Failure::Context(_) | Failure::Token(_) | Failure::Key { .. } => None,
            Failure::ConnectionLost { .. } => Some("read the agent's log; repeat the command once the agent runs again".into()),
            Failure::InvalidAnswer { .. } => Some("compare the versions of client and agent: `covey --version`, `covey nodes`".into()),
            Failure::Unsettled { hint, .. } | Failure::Interrupted { hint, .. } => Some(hint.clone()),
            // Their messages already say what to do.
            Failure::Config(_) | Failure::Agent(_) | Failure::ProblemsFound { .. } | Failure::JobsNotChanged { .. } => None,
            Failure::Configuration(_) | Failure::TestsFailed { .. } => None,
            Failure::Arguments(_) | Failure::Output(_) | Failure::System { .. } => None,
            Failure::Listen { .. } => Some("0 as the local port selects a free one".into()),
            Failure::Copy(_) | Failure::CommandExited(_) => None,
        }
    }

    /// The text for people: what was attempted, why it failed, what to do. `action` completes "cannot …".
    pub(crate) fn explain(&self, action: &str) -> String {
        let mut text = match self {
            Failure::JobFile(why) if why.excerpt().is_some() => return why.explain(),
            Failure::Configuration(errors) => {
                return errors.iter().map(JobFileError::explain).collect::<Vec<_>>().join("\n");
            }
            Failure::JobFile(JobFileError::Read { file, source })
                if action.ends_with(&format!(" {file}")) =>
            {
                format!("covey: cannot read {}: {source}", printable(file))
            }
            // The message has several lines, made by this program: `printable` would join them.
            Failure::Unsettled { message, .. } => format!("covey: {message}"),
            Failure::Interrupted { .. } | Failure::ProblemsFound { .. } | Failure::JobsNotChanged { .. } => {
                format!("covey: {self}")
            }
            _ => format!("covey: cannot {action}: {}", printable(&self.to_string())),
        };
        if let Some(hint) = self.hint() {
            text.push_str(&format!("\n  hint: {}", printable(&hint)));
        }
        text
    }

    /// The JSON document for programs.
    pub(crate) fn document(&self) -> Value {
        let mut error = json!({"code": self.code(), "message": self.to_string(), "hint": self.hint()});
        let first = match self {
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
