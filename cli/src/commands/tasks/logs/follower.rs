//! Receives the log of one task, and prints it.

use std::{
    io::{self, IsTerminal as _},
    ops::ControlFlow,
};

use api::{Call, LogPosition, LogStream, Reply, calls};
use serde_json::json;

use super::{Collected, terminal_filter::TerminalFilter};
use crate::{
    failure::Failure,
    output::{Output, write_now},
    session::Session,
    values::names::TaskName,
};

/// An unfinished line is flushed at this many bytes, so that a program that writes no newlines cannot exhaust
/// memory.
const MAX_LINE: usize = 64 << 10;

/// Selects a part of a log, and where it goes.
#[derive(Clone, Copy)]
pub(crate) struct LogOptions<'a> {
    pub(crate) follow: bool,
    pub(crate) previous: bool,
    pub(crate) tail: Option<u64>,
    pub(crate) since_ms: Option<u64>,
    /// With `--json`, collects the pieces of the log. If `None`, each piece is printed as its own document.
    pub(crate) collected: Option<&'a Collected>,
}

struct Follower<'a> {
    task: TaskName,
    /// The position after the last output that was received; `None` before the first.
    place: Option<LogPosition>,
    /// The unfinished lines of stdout and stderr, if each line begins with the task's name. Otherwise output is passed on as it is.
    lines: Option<[Vec<u8>; 2]>,
    /// The filters for stdout and stderr. Each is present only if that stream is a terminal.
    filters: [Option<TerminalFilter>; 2],
    collected: Option<&'a Collected>,
    out: &'a Output,
}

/// Prints the log of a task. With `labelled` each line begins with the task's name.
pub(crate) async fn print_log(
    task: TaskName,
    options: LogOptions<'_>,
    labelled: bool,
    session: &Session,
) -> Result<(), Failure> {
    let TaskName { job, index } = task.clone();
    let LogOptions { follow, previous, tail, since_ms, collected } = options;
    let filters =
        [io::stdout().is_terminal(), io::stderr().is_terminal()].map(|is| is.then(Default::default));
    let lines = labelled.then(Default::default);
    let mut log = Follower { task, place: None, lines, filters, collected, out: &session.out };
    let read = |part, again: &mut Call| {
        log.read(part)?;
        if let Some(calls::Logs { from, .. }) = again.downcast_mut() {
            from.clone_from(&log.place);
        }
        Ok(ControlFlow::Continue(()))
    };
    session.follow(calls::Logs { job, index, follow, previous, tail, from: None, since_ms }, read).await
}

impl Follower<'_> {
    fn read(&mut self, part: Reply) -> Result<(), Failure> {
        let Reply::Log { run, stream, offset, text, bytes, lost, time_ms, .. } = part else { return Ok(()) };
        let raw = if bytes.is_empty() { text.as_bytes() } else { &bytes };
        let known = self.advance(&run, stream, offset, raw.len());
        let raw = &raw[known..];
        if self.out.is_json() {
            let offset = offset + known as u64;
            let text = String::from_utf8_lossy(raw);
            let mut document =
                json!({"stream": stream, "offset": offset, "text": text, "run": run, "lost": lost});
            if let Some(time_ms) = time_ms {
                document["time_ms"] = json!(time_ms);
            }
            // A reply without new output is only worth printing if it reports lost bytes.
            return if !raw.is_empty() || lost > 0 { self.print_json(document) } else { Ok(()) };
        }
        if lost > 0 && known == 0 {
            say!(
                "covey: {lost} bytes before this point are missing: the node keeps only the newest part of a log"
            );
        }
        let Some(lines) = &mut self.lines else { return self.write(stream, raw) };
        let unfinished = &mut lines[usize::from(stream == LogStream::Stderr)];
        unfinished.extend_from_slice(raw);
        let end = match unfinished.iter().rposition(|byte| *byte == b'\n') {
            Some(newline) => newline + 1,
            None if unfinished.len() > MAX_LINE => unfinished.len(),
            None => 0,
        };
        let complete = unfinished.drain(..end).collect::<Vec<u8>>();
        self.write(stream, &labelled(&self.task, &complete))
    }

    fn print_json(&self, mut document: serde_json::Value) -> Result<(), Failure> {
        if self.lines.is_some() {
            document["index"] = json!(self.task.index);
        }
        let Some(collected) = self.collected else { return self.out.print_json(&document) };
        collected.add(document);
        Ok(())
    }

    fn write(&mut self, stream: LogStream, bytes: &[u8]) -> Result<(), Failure> {
        let filtered =
            self.filters[usize::from(stream == LogStream::Stderr)].as_mut().map(|filter| filter.pass(bytes));
        let bytes = filtered.as_deref().unwrap_or(bytes);
        match stream {
            LogStream::Stdout => Ok(write_now(io::stdout(), bytes)?),
            LogStream::Stderr => Ok(write_now(io::stderr(), bytes)?),
        }
    }

    /// Records that `len` bytes from `offset` were received. Returns how many of them had been received before a reconnect.
    fn advance(&mut self, run: &str, stream: LogStream, offset: u64, len: usize) -> usize {
        let next = self.place.get_or_insert_default().offset_in(run, stream);
        let known = usize::try_from(next.saturating_sub(offset)).unwrap_or(len).min(len);
        *next = (*next).max(offset + len as u64);
        known
    }
}

impl Drop for Follower<'_> {
    /// Prints the last lines, which have no newline.
    fn drop(&mut self) {
        let Some(lines) = self.lines.take() else { return };
        for (stream, line) in [LogStream::Stdout, LogStream::Stderr].into_iter().zip(lines) {
            if !line.is_empty() {
                // A write error means that nobody is reading the output any more.
                let _ = self.write(stream, &labelled(&self.task, &line));
            }
        }
    }
}

/// Puts the task's name before each line. The last line gets a newline.
fn labelled(task: &TaskName, lines: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(lines.len());
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        text.extend_from_slice(format!("{task} | ").as_bytes());
        text.extend_from_slice(line.strip_suffix(b"\n").unwrap_or(line));
        text.push(b'\n');
    }
    text
}
