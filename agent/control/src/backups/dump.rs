//! Runs a job's `backup.dump` command in its task, and passes the output to the copy process (see `backup::dump`).

use std::{fs, io, path::Path, pin::pin, time::Duration};

use agent_node::health::probe;
use backup::{
    Outcome,
    dump::{PIPE, SUCCEEDED},
};
use host::own_thread::in_own_thread;
use model::{
    error::Refusal,
    ids::{NodeId, TaskKey},
    task::{Report, State},
    volume::VolumeKey,
};
use nix::{sys::stat::Mode, unistd::mkfifo};
use oci::{
    attach::exec::{CommandIo, RunningCommand, Signals},
    bundle::Bundle,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, BufReader},
    net::unix::pipe,
    time::sleep,
};

use super::Backups;
use crate::{
    errors::{blocking, failed},
    survey::reports::collect_reports,
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const BUFFER_BYTES: usize = 64 << 10;
/// How much of the end of the command's standard error a failure shows.
const MAX_SHOWN_BYTES: usize = 500;

/// A dump command and the running container for it.
pub(super) struct Dump {
    bundle: Bundle,
    command: Vec<String>,
}

/// Kills the command when dropped.
struct KillOnDrop(Signals);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.hang_up();
    }
}

/// Returns the task of an index and its dump command, if the job has one.
pub(super) fn command_of(backups: &Backups, key: &VolumeKey) -> Option<(TaskKey, Vec<String>)> {
    let record = backups.cell.state().jobs.get(&key.job).cloned()?;
    let command = record.job().ok()?.backup.dump.clone();
    (!command.is_empty()).then_some((TaskKey { uid: record.uid, index: key.index }, command))
}

/// Returns the node on which a task runs, if its job has a dump command. Such a task need not have volumes.
pub(super) async fn find_node(backups: &Backups, key: &VolumeKey) -> Option<NodeId> {
    let (task, _) = command_of(backups, key)?;
    let is_running = |report: &&Report| report.key == task && report.state == State::Running;
    let nodes = collect_reports(&backups.surveyor, REPORT_TIMEOUT).await.ok()?;
    let copies =
        nodes.iter().filter_map(|it| Some((it.tasks.iter().find(is_running)?.generation, it.node.id)));
    copies.max().map(|(_, node)| node)
}

impl Dump {
    /// Returns `None` unless the job has a dump command and the task runs on this node.
    pub(super) async fn find(backups: &Backups, key: &VolumeKey) -> Option<Dump> {
        let (task, command) = command_of(backups, key)?;
        let (run, _) = backups.node.read(move |core| core.running_container(task)).await.flatten()?;
        Some(Dump { bundle: backups.containers.bundle(run), command })
    }

    /// Runs the command while `process` stores its output. `stage` is the empty directory that the two share. The
    /// command is killed if `process` ends first, for example because it was cancelled.
    pub(super) async fn store(
        self,
        backups: &Backups,
        stage: &Path,
        process: impl Future<Output = Result<Outcome, Refusal>>,
    ) -> Result<Outcome, Refusal> {
        let path = stage.join(PIPE);
        blocking(move || mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR).map_err(io::Error::from)).await?;
        let mut process = pin!(process);
        tokio::select! {
            biased;
            ran = self.run(backups, stage) => {
                let outcome = process.await;
                ran.and(outcome)
            }
            outcome = &mut process => outcome,
        }
    }

    /// Writes the command's output into the pipe. If the copy process stops reading, it reports the reason itself.
    async fn run(self, backups: &Backups, stage: &Path) -> Result<(), Refusal> {
        // The pipe has no reader until the copy process has got its turn and opened the store.
        let mut output = loop {
            match pipe::OpenOptions::new().open_sender(stage.join(PIPE)) {
                Ok(output) => break output,
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        };
        let started = probe::start_command(backups.containers.exe.clone(), self.bundle, self.command).await;
        let RunningCommand { io: streams, handle, .. } =
            started.map_err(|why| failed(format_args!("the dump command was not run: {}", why.message)))?;
        let CommandIo::Pipes { stdin, stdout, stderr } = streams else {
            return Err(failed("the dump command has no standard output"));
        };
        drop(stdin);
        let _kill = KillOnDrop(handle.signals().map_err(failed)?);
        let stdout = pipe::Receiver::from_owned_fd(stdout).map_err(failed)?;
        let stderr = pipe::Receiver::from_owned_fd(stderr).map_err(failed)?;
        let mut stdout = BufReader::with_capacity(BUFFER_BYTES, stdout);
        let copied = tokio::try_join!(tokio::io::copy_buf(&mut stdout, &mut output), read_end(stderr));
        let Ok((bytes, errors)) = copied else { return Ok(()) };
        let status = in_own_thread(move || handle.wait()).await.map_err(failed)?.map_err(failed)?;
        if !status.is_success() {
            return Err(failed(format_args!("the dump command {status}{errors}")));
        }
        if bytes == 0 {
            return Err(failed(format_args!(
                "the dump command wrote nothing to its standard output{errors}"
            )));
        }
        let succeeded = stage.join(SUCCEEDED);
        blocking(move || fs::write(succeeded, "")).await
    }
}

/// Reads a stream, and returns its last words as the end of a message, or an empty string.
async fn read_end(mut stream: impl AsyncRead + Unpin) -> io::Result<String> {
    let mut end = Vec::new();
    while (&mut stream).take(BUFFER_BYTES as u64).read_to_end(&mut end).await? > 0 {
        end = end.split_off(end.len().saturating_sub(MAX_SHOWN_BYTES));
    }
    let text = String::from_utf8_lossy(&end).replace(char::is_control, " ");
    Ok(if text.trim().is_empty() { String::new() } else { format!(": {}", text.trim()) })
}
