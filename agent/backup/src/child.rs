//! The child process that executes one backup request. It isolates the agent from the memory usage and the
//! crashes of a backup.
//!
//! Each message is a line of JSON. The process reads a [`Request`] and writes [`Message`]s. The agent
//! responds to `Writers` with a list of cgroup paths. When standard input closes, the process thaws any
//! cgroups that it has frozen and exits.

use std::{
    io::{Write as _, stdin, stdout},
    path::PathBuf,
    process::ExitCode,
    sync::mpsc::{Receiver, channel},
    thread,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{Error, Moment, Outcome, Request, Result, Writers, confine, pause};

/// The first argument of the covey binary that selects this process.
pub const SUBCOMMAND: &str = "backup-process";

/// A message from the backup process to the agent.
#[derive(Debug, Serialize, Deserialize)]
pub enum Message {
    Writers(Moment),
    /// The result of the request. This is always the last message.
    Done(Result<Outcome>),
}

/// The connection to the agent, over standard input and output.
struct Agent(Receiver<String>);

impl Agent {
    fn read<T: DeserializeOwned>(&self) -> Result<T> {
        let line = self.0.recv().map_err(Error::local)?;
        serde_json::from_str(&line).map_err(|_| Error::local("the agent's message cannot be read"))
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

/// The entry point of the backup process.
pub fn main() -> ExitCode {
    // Best effort: make the OOM killer choose this process before any task.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let confined = confine::backup();
    let (sender, lines) = channel();
    thread::spawn(move || {
        stdin().lines().map_while(|line| line.ok()).for_each(|line| drop(sender.send(line)));
        pause::thaw_and_exit()
    });
    let mut agent = Agent(lines);
    let request = confined.and_then(|()| agent.read::<Request>());
    let outcome = request.and_then(|request| crate::run(&request, &mut agent));
    if agent.write(&Message::Done(outcome)).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
