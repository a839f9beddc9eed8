//! The agent's interface to the process that runs a statement (`query::child`). The process runs user code,
//! so it is untrusted.

use std::{collections::BTreeMap, os::unix::process::ExitStatusExt, process::Stdio};

use model::error::{ErrorCode, Refusal};
use query::{
    child::SUBCOMMAND,
    message::{FromChild, LESS_HINT, NextPage, Start, out_of_memory},
};
use serde::Serialize;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    process::{Child, ChildStdin, ChildStdout, Command},
};

use super::sources::{OpenScan, Sources};

/// The maximum size of a message from the process.
const MAX_LINE_BYTES: u64 = 4 << 20;
/// The maximum number of tables that a statement may scan at once. Each scan keeps a few pages in the agent's
/// memory.
const MAX_OPEN_SCANS: usize = 12;

/// A running statement. Dropping it kills its process.
pub(super) struct Statement<'a> {
    pub(super) columns: Vec<String>,
    child: Child,
    to: ChildStdin,
    from: BufReader<ChildStdout>,
    memory_bytes: u64,
    sources: Sources<'a>,
    scans: BTreeMap<u32, OpenScan>,
}

fn failed(why: impl std::fmt::Display) -> Refusal {
    Refusal::failed(format_args!("the SQL process {why}")).with_hint("try again, or ask another node: --node")
}

impl<'a> Statement<'a> {
    /// Spawns the process and waits until SQLite has accepted the statement.
    pub(super) async fn start(start: Start, sources: Sources<'a>) -> Result<Statement<'a>, Refusal> {
        // Use `/proc/self/exe`, because the binary on disk may have been replaced by another version.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("covey").arg(SUBCOMMAND).env_clear().current_dir("/").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().map_err(|error| failed(format_args!("cannot start: {error}")))?;
        let (to, from) = child.stdin.take().zip(child.stdout.take()).ok_or_else(|| failed("has no pipes"))?;
        let from = BufReader::new(from);
        let memory_bytes = start.memory_bytes;
        let scans = BTreeMap::new();
        let mut statement = Statement { columns: Vec::new(), child, to, from, memory_bytes, sources, scans };
        statement.send(&start).await?;
        let FromChild::Columns(columns) = statement.serve().await? else {
            return Err(failed("names no columns"));
        };
        statement.columns = columns;
        Ok(statement)
    }

    /// Returns the next batch of result rows, or `None` after the last batch.
    pub(super) async fn rows(&mut self) -> Result<Option<Vec<Vec<Value>>>, Refusal> {
        match self.serve().await? {
            FromChild::Rows(rows) => Ok(Some(rows)),
            FromChild::Done => Ok(None),
            _ => Err(failed("sent an unexpected message instead of rows")),
        }
    }

    /// Returns the names of the nodes that have failed to respond so far.
    pub(super) fn missing(&self) -> Vec<String> {
        self.sources.missing()
    }

    /// Serves the process's page requests until it sends part of the result.
    async fn serve(&mut self) -> Result<FromChild, Refusal> {
        loop {
            match self.receive().await? {
                FromChild::Open(..) if self.scans.len() == MAX_OPEN_SCANS => {
                    let message = format!("the statement reads more than {MAX_OPEN_SCANS} tables at a time");
                    return Err(Refusal::new(ErrorCode::TooLarge, message, Some("join fewer tables")));
                }
                FromChild::Open(number, scan) => {
                    let scan =
                        self.sources.open(scan).await.ok_or_else(|| failed("requested an unknown table"))?;
                    self.scans.insert(number, scan);
                }
                FromChild::Next(number) => {
                    let scan = self.scans.get_mut(&number).ok_or_else(|| failed("read a closed table"))?;
                    let page: NextPage = scan.next().await;
                    self.send(&page).await?;
                }
                FromChild::Close(number) => drop(self.scans.remove(&number)),
                FromChild::Failed(Refusal { code, message, hint, .. }) => {
                    return Err(Refusal::new(code, message, hint.as_deref()));
                }
                part => return Ok(part),
            }
        }
    }

    async fn send(&mut self, message: &(impl Serialize + Sync)) -> Result<(), Refusal> {
        let mut line = serde_json::to_vec(message)
            .map_err(|error| failed(format_args!("could not be sent a message: {error}")))?;
        line.push(b'\n');
        if self.to.write_all(&line).await.is_err() {
            return Err(self.exit_error().await);
        }
        Ok(())
    }

    async fn receive(&mut self) -> Result<FromChild, Refusal> {
        let mut line = Vec::new();
        // A read error is treated as end of file.
        let _ = (&mut self.from).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await;
        if line.ends_with(b"\n") {
            serde_json::from_slice(&line)
                .map_err(|error| failed(format_args!("sent an invalid message: {error}")))
        } else if line.len() as u64 == MAX_LINE_BYTES {
            let message = format!("a row of the result has more than {} MiB", MAX_LINE_BYTES >> 20);
            Err(Refusal::new(ErrorCode::TooLarge, message, Some("select fewer or shorter values")))
        } else {
            Err(self.exit_error().await)
        }
    }

    /// Explains why the process exited without a final message.
    async fn exit_error(&mut self) -> Refusal {
        match self.child.wait().await {
            // Rust aborts the process when an allocation fails.
            Ok(status) if status.signal() == Some(libc::SIGABRT) => out_of_memory(self.memory_bytes),
            Ok(status) if status.signal() == Some(libc::SIGKILL) => {
                let message = "the SQL process was killed; the node may be short of memory";
                Refusal::new(ErrorCode::Failed, message, Some(LESS_HINT))
            }
            Ok(status) => failed(format_args!("has ended: {status}")),
            Err(error) => failed(format_args!("is lost: {error}")),
        }
    }
}
