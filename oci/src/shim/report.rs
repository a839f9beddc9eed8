//! Reports errors from the processes that build a container: through one pipe, which a successful `execve` closes.

use std::ffi::c_int;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd, RawFd};

use serde::{Deserialize, Serialize};
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::bundle::{Announcement, Failure, State};

/// One line in the pipe, as JSON.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    /// The final error.
    Failed(Failure),
    /// An error event of libcontainer, whose log is more detailed than its errors.
    Event(String),
}

/// The write end of the error pipe. It is a raw descriptor because it is used in cloned processes.
#[derive(Clone, Copy)]
pub(super) struct Reporter(RawFd);

impl Reporter {
    pub(super) fn new(write: &OwnedFd) -> Reporter {
        Reporter(write.as_raw_fd())
    }

    /// Forwards libcontainer's error events to the pipe. Call this once per process.
    pub(super) fn capture_errors(self) {
        // This only fails if a subscriber is already set, which just makes errors less detailed.
        let _ = tracing::subscriber::set_global_default(Events(self));
    }

    pub(super) fn failed(self, failure: Failure) {
        self.send(&Line::Failed(failure));
    }

    /// Report success when nothing will be executed: closes the pipe, so that the reader need not wait.
    pub(super) fn done(self) {
        // Linux releases the descriptor even if `close` reports an error.
        let _ = nix::unistd::close(self.0);
    }

    fn send(self, line: &Line) {
        let Ok(mut text) = serde_json::to_vec(line) else { return };
        text.push(b'\n');
        // SAFETY: the descriptor stays open in every process that reports, until it executes or exits.
        let pipe = unsafe { BorrowedFd::borrow_raw(self.0) };
        // If the reader is gone, there is nobody left to report to.
        let _ = nix::unistd::write(pipe, &text);
    }
}

/// Reads until all writers have closed the pipe, and returns the reported failure, if any.
pub(super) fn read(pipe: OwnedFd) -> Option<Failure> {
    let mut text = String::new();
    // Reading a blocking pipe does not fail, and the writers only send UTF-8.
    let _ = File::from(pipe).read_to_string(&mut text);
    let mut first_event = None;
    for line in text.lines().filter_map(|line| serde_json::from_str(line).ok()) {
        match line {
            Line::Failed(failure) => return Some(failure),
            // The first event is the cause, later ones are its consequences.
            Line::Event(text) => _ = first_event.get_or_insert(text),
        }
    }
    let why = first_event?;
    Some(Failure { what: "build the container".into(), why, hint: String::new(), program: None })
}

/// A minimal `tracing` subscriber that forwards errors.
struct Events(Reporter);

impl Subscriber for Events {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::ERROR
    }
    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        Some(tracing::level_filters::LevelFilter::ERROR)
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
    fn event(&self, event: &Event<'_>) {
        let mut parts = Vec::new();
        event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| match field.name() {
            "message" => parts.push(format!("{value:?}")),
            name => parts.push(format!("{name} {value:?}")),
        });
        self.0.send(&Line::Event(parts.join(", ")));
    }
}

/// Send the announcement to the agent and close the channel. Returns the exit code for that result.
pub(super) fn announce(channel: OwnedFd, started: Result<State, Failure>) -> c_int {
    let code = started.is_err().into();
    let announcement = started.map_or_else(Announcement::Failed, Announcement::Started);
    if let Ok(mut line) = serde_json::to_vec(&announcement) {
        line.push(b'\n');
        // If the agent has ended, its successor reads the bundle.
        let _ = File::from(channel).write_all(&line);
    }
    code
}
