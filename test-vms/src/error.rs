use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

/// Errors of the test environment, not of the tested program.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A program exited with an error.
    #[error("{program} ended with {status}: {output}")]
    Failed {
        /// The command line.
        program: String,
        /// The exit status.
        status: ExitStatus,
        /// The end of its output.
        output: String,
    },
    /// An operation failed, a requirement is not met, or a response was unexpected.
    #[error("{0}")]
    Missing(String),
    /// The virtual machine powered off or crashed before its script had ended.
    #[error("the virtual machine stopped before its script had ended; the end of its console:\n{console}")]
    Stopped {
        /// The last lines of its console.
        console: String,
    },
    /// Only root can create namespaces, cgroups and mounts.
    #[error("a lab needs namespaces, cgroups and mounts: run this as root")]
    NotRoot,
    /// There is no lab of that name.
    #[error(
        "there is no lab `{0}`: create it with `covey-lab up --name {0} --hosts 3`, or select another one with --name"
    )]
    NoLab(String),
    /// A lab of that name exists, possibly incomplete.
    #[error(
        "lab `{name}` already exists, in {dir}: remove it with `covey-lab down --name {name}`, or use another --name"
    )]
    Exists {
        /// The name of the lab.
        name: String,
        /// The directory of its state.
        dir: PathBuf,
    },
    /// Invalid name of a lab.
    #[error(
        "invalid lab name `{0}`: use a lowercase letter, then lowercase letters, digits and `-`, at most 32 characters"
    )]
    BadName(String),
    /// Invalid name of a host.
    #[error("invalid host name `{0}`: hosts are h1, h2 … h65000")]
    BadHost(String),
    /// A host on both sides of a cut.
    #[error("cannot cut `{0}` from itself: name each host on one side only")]
    CutFromItself(String),
    /// An address outside of the lab's network, or one that is in use.
    #[error("host address `{0}` is invalid or in use: choose a free one from 10.77.0.1 to 10.77.255.254")]
    BadAddress(String),
    /// The operation needs a host that is powered on.
    #[error("host `{0}` is powered off: `covey-lab boot {0}` powers it on")]
    PoweredOff(String),
    /// The operation needs a host that is powered off.
    #[error("host `{0}` is already powered on: `covey-lab crash {0}` powers it off")]
    PoweredOn(String),
    /// The host's agent already runs.
    #[error("an agent already runs on host `{0}`: `covey-lab kill {0}` kills it")]
    AgentRuns(String),
    /// The host's agent does not run.
    #[error("no agent runs on host `{0}`: `covey-lab start {0}` starts it")]
    NoAgent(String),
    /// The agent ended on its own.
    #[error("the agent on host `{host}` has ended; the end of its log, {log}:\n{output}")]
    AgentEnded {
        /// The host.
        host: String,
        /// Its log file.
        log: PathBuf,
        /// The last lines of the log.
        output: String,
    },
    /// A condition did not become true in time.
    #[error("timed out after {after:?} waiting for: {what}; last state: {seen}")]
    TimedOut {
        /// The condition.
        what: String,
        /// The timeout.
        after: Duration,
        /// The last observed state.
        seen: String,
    },
    /// The host's disk has never been saved.
    #[error("host `{0}` has no snapshot: `covey-lab snapshot {0}` takes one")]
    NoSnapshot(String),
    /// The operation needs a host behind a router.
    #[error("host `{0}` has no router: `covey-lab add HOST --nat` adds a host that has one")]
    NoRouter(String),
    /// The lab can do this only for hosts that are namespaces.
    #[error("a virtual machine cannot have {0}: use a host that was created without --vm")]
    NotForVm(&'static str),
    /// Invalid packet loss.
    #[error("invalid packet loss {0}: use a percentage from 0 (no loss) to 100")]
    BadPercent(f64),
}

/// The result of an operation on the test environment.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Returns a `map_err` adapter that formats an error as "cannot `what`: cause".
    pub fn context<E: Display>(what: impl Display) -> impl FnOnce(E) -> Self {
        move |why| Self::Missing(format!("cannot {what}: {why}"))
    }

    /// Adds the operation and the path to an I/O error.
    pub fn file(what: &'static str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Self {
        move |why| Self::Missing(format!("cannot {what} {}: {why}", path.as_ref().display()))
    }
}

/// Lets polled conditions use `?`, with the error as the last observed state.
impl From<Error> for String {
    fn from(error: Error) -> String {
        error.to_string()
    }
}

/// Appended to the error when a program cannot be started.
pub(crate) const INSTALL_HINT: &str = " (`make test` installs what is missing)";

/// Runs a program and returns its stdout. Fails if the exit status is not 0.
pub(crate) fn output_of(command: &mut Command) -> Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().map_err(|why| {
        let hint = if why.kind() == io::ErrorKind::NotFound { INSTALL_HINT } else { "" };
        Error::Missing(format!("cannot run {program}: {why}{hint}"))
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text =
        String::from_utf8_lossy(if output.stderr.is_empty() { &output.stdout } else { &output.stderr });
    let args: Vec<_> = command.get_args().map(|arg| arg.to_string_lossy()).collect();
    Err(Error::Failed {
        program: format!("{program} {}", args.join(" ")),
        status: output.status,
        output: tail(&text, 10),
    })
}

/// The last `lines` lines of a text.
pub(crate) fn tail(text: &str, lines: usize) -> String {
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}
