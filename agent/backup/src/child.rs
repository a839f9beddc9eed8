//! The child process that executes one backup request. It isolates the agent from the memory usage and the
//! crashes of a backup.
//!
//! Each message is a line of JSON. The process reads a [`Request`] and writes [`Message`]s. The agent
//! responds to `Writers` with a list of cgroup paths. When standard input closes, the process thaws any
//! cgroups that it has frozen and exits.
//!
//! The arguments after the subcommand are the cgroup directories at or below which the process may freeze tasks.

use std::{
    env,
    io::{self, BufWriter, Write, stdin, stdout},
    path::PathBuf,
    process::ExitCode,
    sync::mpsc::{Receiver, channel},
    thread,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{Error, Moment, Outcome, Request, Result, Writers, confine, pause};

/// The first argument of the covey binary that selects this process.
pub const SUBCOMMAND: &str = "backup-process";

/// The maximum size of one piece of output.
pub const MAX_OUTPUT_BYTES: usize = 256 << 10;

/// A message from the backup process to the agent.
#[derive(Debug, Serialize, Deserialize)]
pub enum Message {
    Writers(Moment),
    /// This line is followed by that many raw bytes, at most [`MAX_OUTPUT_BYTES`].
    Output(usize),
    /// The result of the request. This is always the last message.
    Done(Result<Outcome>),
}

/// The connection to the agent, over standard input and output.
struct Agent(Receiver<String>);

impl Agent {
    fn read<T: DeserializeOwned>(&self) -> Result<T> {
        parse(&self.0.recv().map_err(Error::local)?)
    }

    fn write(&self, message: &Message) -> Result<()> {
        let line = serde_json::to_string(message).map_err(Error::local)?;
        writeln!(stdout(), "{line}").map_err(Error::local)
    }
}

impl Writers for Agent {
    fn cgroups(&mut self, moment: Moment) -> Result<Vec<PathBuf>> {
        self.write(&Message::Writers(moment)).and_then(|()| self.read())
    }
}

/// Sends what is written to it as [`Message::Output`].
struct Output;

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(MAX_OUTPUT_BYTES)];
        let mut agent = stdout().lock();
        writeln!(agent, "{}", serde_json::to_string(&Message::Output(piece.len()))?)?;
        agent.write_all(piece).map(|()| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        stdout().flush()
    }
}

/// Returns the stream of raw data to the agent.
pub(crate) fn output() -> impl Write {
    BufWriter::with_capacity(MAX_OUTPUT_BYTES, Output)
}

fn parse<T: DeserializeOwned>(line: &str) -> Result<T> {
    serde_json::from_str(line).map_err(|_| Error::local("the agent's message cannot be read"))
}

/// Reads the request and enters its sandbox. No other thread may exist yet, because it would keep all paths.
fn accept_request() -> Result<Request> {
    let mut line = String::new();
    stdin().read_line(&mut line).map_err(Error::local)?;
    let request: Request = parse(&line)?;
    let cgroups: Vec<PathBuf> = env::args_os().skip(2).map(PathBuf::from).collect();
    confine::backup(&request, &cgroups)?;
    Ok(request)
}

/// The entry point of the backup process.
pub fn main() -> ExitCode {
    // Best effort: make the OOM killer choose this process before any task.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let request = accept_request();
    let (sender, lines) = channel();
    thread::spawn(move || {
        stdin().lines().map_while(|line| line.ok()).for_each(|line| drop(sender.send(line)));
        pause::thaw_and_exit()
    });
    let mut agent = Agent(lines);
    let outcome = request.and_then(|request| crate::run(&request, &mut agent));
    if agent.write(&Message::Done(outcome)).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
