//! Prints the pieces of one or more logs: as they are, as lines with prefixes, or as JSON.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _},
    mem,
    time::{Duration, UNIX_EPOCH},
};

use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};
use api::LogStream;
use serde_json::json;

use super::{
    Collected,
    timeline::{self, Piece, Timeline},
};
use crate::{
    args::values::names::TaskName,
    failure::Failure,
    output::{Output, current_user, printable, terminal_filter::TerminalFilter, write_now},
};

/// An unfinished line is flushed at this many bytes, so that a program that writes no newlines cannot exhaust
/// memory.
const MAX_LINE: usize = 64 << 10;
/// The end of the year 9999, the last time that RFC 3339 can express.
const MAX_TIME_MS: u64 = 253_402_300_799_999;
/// The colours of task names. Red is left out, because it would look like an error.
const COLOURS: [AnsiColor; 5] =
    [AnsiColor::Cyan, AnsiColor::Yellow, AnsiColor::Green, AnsiColor::Magenta, AnsiColor::Blue];

/// What is printed before each line.
#[derive(Clone, Copy, Default)]
pub(super) struct Layout {
    /// Whether the output can come from several jobs. Names are then aligned, and JSON names the job.
    pub(super) several_jobs: bool,
    pub(super) timestamps: bool,
}

pub(super) struct Printer<'a> {
    out: &'a Output,
    collected: Option<&'a Collected>,
    layout: Layout,
    /// The stdout and stderr of each task.
    tasks: BTreeMap<String, [StreamPrinter; 2]>,
    /// The width to which names are padded.
    name_width: usize,
    /// Present while output is held back for sorting.
    held: Option<Timeline>,
}

impl<'a> Printer<'a> {
    pub(super) fn new(out: &'a Output, collected: Option<&'a Collected>, layout: Layout) -> Self {
        Printer { out, collected, layout, tasks: BTreeMap::new(), name_width: 0, held: None }
    }

    /// Announces a task. From the second task on, all lines begin with their task's name.
    pub(super) fn add_task(&mut self, task: &TaskName) {
        let name = short_name(task);
        if self.layout.several_jobs {
            self.name_width = self.name_width.max(name.len());
        }
        let colour = COLOURS[self.tasks.len() % COLOURS.len()];
        let streams = [LogStream::Stdout, LogStream::Stderr];
        self.tasks
            .entry(task.to_string())
            .or_insert_with(|| streams.map(|stream| StreamPrinter::new(name.clone(), stream, colour)));
    }

    /// Holds back all output until `release` is called.
    pub(super) fn hold(&mut self) {
        self.held = Some(Timeline::default());
    }

    pub(super) fn held(&self) -> Option<&Timeline> {
        self.held.as_ref()
    }

    /// Prints the output that was held back, oldest first.
    pub(super) fn release(&mut self) -> Result<(), Failure> {
        self.held.take().unwrap_or_default().into_sorted().try_for_each(|piece| self.print(&piece))
    }

    pub(super) fn add(&mut self, piece: Piece) -> Result<(), Failure> {
        let Some(held) = &mut self.held else { return self.print(&piece) };
        held.add(piece);
        if held.is_full() {
            self.release()?;
            let mib = timeline::MAX_BYTES >> 20;
            say!("note: only the first {mib} MiB are sorted by time; select less with --since or --tail");
        }
        Ok(())
    }

    fn prefix(&self) -> Prefix {
        let has_names = self.layout.several_jobs || self.tasks.len() > 1;
        Prefix { name_width: has_names.then_some(self.name_width), timestamps: self.layout.timestamps }
    }

    fn print(&mut self, piece: &Piece) -> Result<(), Failure> {
        if piece.bytes.is_empty() && piece.lost == 0 {
            return Ok(());
        }
        if self.out.is_json() {
            return self.print_json(piece);
        }
        if piece.lost > 0 {
            say!(
                "covey: {} bytes before this point are missing: the node keeps only the newest part of a log",
                piece.lost
            );
        }
        let prefix = self.prefix();
        if let Some(streams) = self.tasks.get_mut(&piece.task.to_string()) {
            streams[usize::from(piece.stream == LogStream::Stderr)].print(piece, prefix)?;
        }
        Ok(())
    }

    fn print_json(&self, piece: &Piece) -> Result<(), Failure> {
        let Piece { task, run, stream, offset, bytes, lost, time_ms } = piece;
        let text = String::from_utf8_lossy(bytes);
        let mut document =
            json!({"stream": stream, "offset": offset, "text": text, "run": run, "lost": lost});
        if let Some(time_ms) = time_ms {
            document["time_ms"] = json!(time_ms);
        }
        if self.prefix().name_width.is_some() {
            document["index"] = json!(task.index);
        }
        if self.layout.several_jobs {
            document["job"] = json!(task.job.name);
            document["owner"] = json!(task.job.owner.as_deref().unwrap_or(current_user()));
        }
        let Some(collected) = self.collected else { return self.out.print_json(&document) };
        collected.add(document);
        Ok(())
    }

    /// Prints everything that is left, including last lines that have no newline.
    pub(super) fn finish(&mut self) -> Result<(), Failure> {
        self.release()?;
        let prefix = self.prefix();
        Ok(self.tasks.values_mut().flatten().try_for_each(|stream| stream.flush(prefix))?)
    }

    /// Prints the last lines of a task that has ended, if they have no newline.
    pub(super) fn finish_task(&mut self, task: &TaskName) -> Result<(), Failure> {
        let prefix = self.prefix();
        let mut streams = self.tasks.get_mut(&task.to_string()).into_iter().flatten();
        Ok(streams.try_for_each(|stream| stream.flush(prefix))?)
    }
}

/// The name of a task, without the owner if that is the current user.
fn short_name(task: &TaskName) -> String {
    let mut task = task.clone();
    task.job.owner.take_if(|owner| owner.as_str() == current_user());
    printable(&task.to_string()).into_owned()
}

#[derive(Clone, Copy)]
struct Prefix {
    /// `None` if lines have no names.
    name_width: Option<usize>,
    timestamps: bool,
}

/// Prints one stream of one task.
struct StreamPrinter {
    name: String,
    stream: LogStream,
    style: Style,
    /// Present only if the stream goes to a terminal.
    filter: Option<TerminalFilter>,
    /// The unfinished line, and when it was begun.
    line: Vec<u8>,
    line_ms: Option<u64>,
}

impl StreamPrinter {
    fn new(name: String, stream: LogStream, colour: AnsiColor) -> Self {
        let is_terminal = match stream {
            LogStream::Stdout => io::stdout().is_terminal(),
            LogStream::Stderr => io::stderr().is_terminal(),
        };
        let choice = match stream {
            LogStream::Stdout => AutoStream::choice(&io::stdout()),
            LogStream::Stderr => AutoStream::choice(&io::stderr()),
        };
        let style = if choice == ColorChoice::Never { Style::new() } else { colour.on_default() };
        let filter = is_terminal.then(TerminalFilter::default);
        StreamPrinter { name, stream, style, filter, line: Vec::new(), line_ms: None }
    }

    fn print(&mut self, piece: &Piece, prefix: Prefix) -> io::Result<()> {
        let filtered = self.filter.as_mut().map(|filter| filter.pass(&piece.bytes));
        let bytes = filtered.as_ref().unwrap_or(&piece.bytes);
        if prefix.name_width.is_none() && !prefix.timestamps {
            return self.write(bytes);
        }
        // A new run does not continue the previous run's last line.
        if piece.offset == 0 {
            self.flush(prefix)?;
        }
        let mut text = Vec::new();
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.line.is_empty() {
                self.line_ms = piece.time_ms;
            }
            self.line.extend_from_slice(part);
            if part.ends_with(b"\n") || self.line.len() > MAX_LINE {
                text.extend(self.take_line(prefix));
            }
        }
        self.write(&text)
    }

    fn flush(&mut self, prefix: Prefix) -> io::Result<()> {
        if self.line.is_empty() {
            return Ok(());
        }
        let line = self.take_line(prefix);
        self.write(&line)
    }

    /// Returns the current line with its prefix and a newline.
    fn take_line(&mut self, prefix: Prefix) -> Vec<u8> {
        let mut head = String::new();
        if let Some(width) = prefix.name_width {
            let style = self.style;
            head.push_str(&format!("{style}{:<width$} |{style:#} ", self.name));
        }
        if prefix.timestamps {
            head.push_str(&self.line_ms.map_or_else(|| "-".to_owned(), timestamp));
            head.push(' ');
        }
        let mut line = head.into_bytes();
        line.extend(mem::take(&mut self.line));
        if !line.ends_with(b"\n") {
            line.push(b'\n');
        }
        line
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        match self.stream {
            LogStream::Stdout => write_now(io::stdout(), bytes),
            LogStream::Stderr => write_now(io::stderr(), bytes),
        }
    }
}

pub(super) fn timestamp(time_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time_ms.min(MAX_TIME_MS))).to_string()
}
