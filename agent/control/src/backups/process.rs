//! Runs the copy process (`backup::child`), and tells it which tasks to freeze. The tasks are thawed no
//! matter what happens to the process.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use agent_core::event::RunId;
use agent_node::runner::Containers;
use backup::{
    Fault, Moment, Outcome, Request, Work,
    child::{MAX_OUTPUT_BYTES, Message, SUBCOMMAND},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::Principal,
};
use oci::{
    bundle::Bundle,
    cgroup::{Band, Placement, Tree, UNIFIED},
};
use serde::Serialize;
use sys::pace::{COPY_CGROUP_PREFIX, TREE_VARIABLE};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, ChildStderr, ChildStdin, Command},
    sync::mpsc,
    time::timeout,
};

use super::{Backups, Cancel};
use crate::{
    errors::{blocking, failed},
    turns::{FairTurns, Turn},
};

/// The cgroup files for the CPU weight, each with a normal and an urgent value. A copy process normally
/// weighs as much as a production task with a twentieth of a CPU, and gets the maximum weight during a pause.
const WEIGHTS: [(&str, [&str; 2]); 2] = [("cpu.weight", ["2", "10000"]), ("cpu.shares", ["50", "262144"])];
/// The time limit for a copy. It must be shorter than the time for which a repository keeps data that only a
/// running backup needs.
const COPY_TIMEOUT: Duration = Duration::from_secs(20 * 3600);
const LIST_TIMEOUT: Duration = Duration::from_secs(300);
/// The process normally ends a pause itself. It is killed if it overruns the maximum pause by this much.
const PAUSE_MARGIN: Duration = Duration::from_secs(2);
const MAX_MESSAGE_BYTES: u64 = 4 << 20;
const MAX_LOGGED_BYTES: u64 = 16 << 10;

/// The maximum number of concurrent processes of one kind. One owner can use at most `MAX_OWNER_PROCESSES` of
/// them.
const MAX_PROCESSES: usize = 3;
const MAX_OWNER_PROCESSES: usize = 2;

/// Limits the number of processes of one kind. An owner's copies can take hours, so the limit is shared
/// fairly to keep others from waiting behind them.
#[derive(Default)]
pub(super) struct Turns(FairTurns<MAX_PROCESSES, MAX_OWNER_PROCESSES>);

impl Turns {
    /// Waits for a turn. `repository` is either `volumes/OWNER/…` or the cell's repository.
    pub(super) async fn take(&self, repository: &str) -> Option<Turn> {
        let owner = Principal(repository.split('/').nth(1).unwrap_or_default().into());
        self.0.take(&owner).await
    }
}

/// A process with the tasks that it may have frozen.
struct Process {
    containers: Arc<Containers>,
    cgroup: Placement,
    frozen: Vec<(RunId, Placement)>,
    /// Receives the raw data that the process sends.
    output: Option<mpsc::Sender<Vec<u8>>>,
}

/// Waits for a turn, and executes a request in a copy process. Call this only from detached work.
pub(super) async fn run(
    backups: &Backups,
    turns: &Turns,
    request: Request,
    cancel: &Cancel,
) -> Result<Outcome, Refusal> {
    run_with_output(backups, turns, request, None, cancel).await
}

/// Like [`run`], for a request that produces raw data.
pub(super) async fn run_with_output(
    backups: &Backups,
    turns: &Turns,
    request: Request,
    output: Option<mpsc::Sender<Vec<u8>>>,
    cancel: &Cancel,
) -> Result<Outcome, Refusal> {
    let _turn = cancel.or(turns.take(&request.repository)).await?;
    let freezable = freezable_cgroups(backups, &request.work).await?;
    let mut child = spawn(command(backups, SUBCOMMAND).args(freezable))?;
    if let Some(errors) = child.stderr.take() {
        tokio::spawn(log_errors(errors));
    }
    let cgroup = join_cgroup(backups, &child, &request.repository).await;
    let mut process = Process { containers: backups.containers.clone(), cgroup, frozen: Vec::new(), output };
    let most = if matches!(request.work, Work::List | Work::Prepare) { LIST_TIMEOUT } else { COPY_TIMEOUT };
    let outcome = cancel.or(timeout(most, process.attend(&mut child, &request))).await;
    // The process has usually exited already.
    let _ = child.start_kill();
    // Thaw immediately, because the process may be stuck on a disk. `end_pause` thaws again, in case the
    // process was just about to freeze the tasks.
    process.thaw();
    let status = child.wait().await;
    process.end_pause();
    // A leftover cgroup is removed at the agent's next start.
    let _ = blocking(move || process.cgroup.remove().map_err(io::Error::other)).await;
    let node = backups.cell.own_name();
    let url = &request.store.url;
    let (fault, text) = match outcome? {
        Ok(Ok(Some(Ok(outcome)))) => return Ok(outcome),
        Ok(Ok(Some(Err(error)))) => (error.fault, error.text),
        Ok(Ok(None)) => (Fault::Local, format!("the copy process exited: {}", status.map_err(failed)?)),
        Ok(Err(refusal)) => (Fault::Local, refusal.message),
        Err(_) => (
            Fault::Store,
            format!("the store {url} is too slow: timed out after {} minutes", most.as_secs() / 60),
        ),
    };
    let (code, hint) = match fault {
        Fault::Store => (
            ErrorCode::Unreachable,
            Some("earlier backups are unchanged; repair the store, and repeat the command"),
        ),
        Fault::Settings => (
            ErrorCode::Invalid,
            Some("a directory must exist on all nodes; `covey volume store --help` has the details"),
        ),
        Fault::NoBackup => (
            ErrorCode::NotFound,
            Some("`covey volume backups JOB/INDEX` and `covey cell snapshot ls` list what it has"),
        ),
        Fault::LongPause => (ErrorCode::LongPause, Some(model::job::backup::LONG_PAUSE_HINT)),
        Fault::Path => (ErrorCode::NotFound, Some("`covey volume files NAME --backup` lists its files")),
        Fault::Limit => (
            ErrorCode::OverQuota,
            Some("keep fewer backups, or ask an admin for more: covey user quota set OWNER backups=SIZE"),
        ),
        Fault::Local => (ErrorCode::Failed, None),
    };
    Err(Refusal::new(code, format_args!("on {node}: {text}"), hint))
}

/// Logs the beginning of a copy process's standard error, such as the message of a panic.
async fn log_errors(mut errors: ChildStderr) {
    let mut text = Vec::new();
    // A read error only shortens the text.
    let _ = (&mut errors).take(MAX_LOGGED_BYTES).read_to_end(&mut text).await;
    if !text.is_empty() {
        tracing::warn!("the copy process printed {:?}", String::from_utf8_lossy(&text));
    }
    // Discard the rest, so that the process never blocks on the pipe.
    let _ = tokio::io::copy(&mut errors, &mut tokio::io::sink()).await;
}

/// The cgroup directories that the sandbox of a copy process must leave writable.
async fn freezable_cgroups(backups: &Backups, work: &Work) -> Result<Vec<PathBuf>, Refusal> {
    let Work::Save(save) = work else { return Ok(Vec::new()) };
    let bundles = backups.containers.bundles.clone();
    let source = save.source.clone();
    // A task that an earlier agent started may be in another tree.
    let running = blocking(move || writers(&bundles, &source)).await?;
    let mut dirs: Vec<PathBuf> = running.iter().filter_map(|(_, cgroup)| unified(cgroup)).collect();
    // A task that starts during the backup may be in any band. The production band lies at the top of the tree.
    let placement = backups.containers.tree.placement(Band::Production, COPY_CGROUP_PREFIX);
    dirs.extend(placement.trees.get(UNIFIED).cloned());
    Ok(dirs)
}

/// Builds the command for a copy process, with piped input and output.
pub(super) fn command(backups: &Backups, subcommand: &str) -> Command {
    // Use `/proc/self/exe`, because an upgrade may have replaced the binary at its path.
    let mut command = Command::new("/proc/self/exe");
    command.arg0(&backups.containers.binary.installed).arg(subcommand).current_dir("/").process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    // With an inherited descriptor, the process could change the owner of the agent's log file or terminal.
    command.stderr(Stdio::piped());
    if let Some(tree) = backups.containers.tree.hierarchy_tree(UNIFIED) {
        command.env(TREE_VARIABLE, tree);
    }
    command
}

pub(super) fn spawn(command: &mut Command) -> Result<Child, Refusal> {
    command.spawn().map_err(|why| failed(format_args!("cannot start the copy process: {why}")))
}

/// Moves a process into a new cgroup with a low CPU weight, which the caller must remove. If that fails, the process stays in the
/// agent's cgroup. If `repository` belongs to a tenant, the cgroup also limits memory.
pub(super) async fn join_cgroup(backups: &Backups, child: &Child, repository: &str) -> Placement {
    let pid = child.id().unwrap_or_default();
    let cgroup = backups.containers.tree.placement(Band::Production, &format!("{COPY_CGROUP_PREFIX}{pid}"));
    let new = cgroup.clone();
    let join = move || {
        new.create().map_err(io::Error::other)?;
        new.dirs().iter().try_for_each(|dir| fs::write(dir.join("cgroup.procs"), pid.to_string()))
    };
    // The copy also works in the agent's cgroup, just without its own CPU weight.
    let _ = blocking(join).await;
    set_weight(&cgroup, false);
    limit_memory(backups, &cgroup, repository);
    cgroup
}

/// Limits the memory of a tenant's copy process, which grows with the number of files in the volume.
fn limit_memory(backups: &Backups, cgroup: &Placement, repository: &str) {
    const MIN_BYTES: u64 = 1 << 30;
    const NODE_SHARE: u64 = 8;
    let owner = repository.strip_prefix("volumes/").and_then(|rest| rest.split('/').next());
    if owner.and_then(|owner| backups.cell.state().node_ceilings(owner)).is_none() {
        return;
    }
    let bytes = MIN_BYTES.max(backups.containers.tree.capacity().memory_bytes / NODE_SHARE);
    for dir in cgroup.dirs() {
        for file in ["memory.max", "memory.limit_in_bytes"] {
            // Each hierarchy has at most one of these files, so the other write is expected to fail.
            let _ = fs::write(dir.join(file), bytes.to_string());
        }
    }
}

/// Sets the CPU weight of a copy process. `is_urgent` means that a task is waiting for it.
pub(super) fn set_weight(cgroup: &Placement, is_urgent: bool) {
    for dir in cgroup.dirs() {
        // Each hierarchy has at most one of these files, so the other write is expected to fail.
        WEIGHTS
            .iter()
            .for_each(|(file, values)| drop(fs::write(dir.join(file), values[usize::from(is_urgent)])));
    }
}

async fn send(to: &mut ChildStdin, message: &impl Serialize) -> Result<(), Refusal> {
    let line = serde_json::to_string(message).map_err(failed)? + "\n";
    // If the process has exited, the next read detects that.
    let _ = to.write_all(line.as_bytes()).await;
    Ok(())
}

impl Process {
    /// Sends the request, and serves the process until it reports its result. Returns `None` if it exits
    /// without one.
    async fn attend(
        &mut self,
        child: &mut Child,
        request: &Request,
    ) -> Result<Option<Result<Outcome, backup::Error>>, Refusal> {
        let (Some(mut input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Ok(None);
        };
        send(&mut input, request).await?;
        let mut output = BufReader::new(output);
        let mut patience = COPY_TIMEOUT;
        loop {
            let mut line = String::new();
            let mut limited = (&mut output).take(MAX_MESSAGE_BYTES);
            let read = timeout(patience, limited.read_line(&mut line)).await;
            read.map_err(|_| failed("the last pass takes longer than the job's `backup.max_pause`"))?
                .map_err(failed)?;
            let (moment, save) = match (serde_json::from_str(&line), &request.work) {
                (Ok(Message::Done(outcome)), _) => return Ok(Some(outcome)),
                (Ok(Message::Output(bytes @ ..=MAX_OUTPUT_BYTES)), _) => {
                    let Some(reader) = &self.output else { return Ok(None) };
                    let mut piece = vec![0; bytes];
                    output.read_exact(&mut piece).await.map_err(failed)?;
                    reader.send(piece).await.map_err(failed)?;
                    continue;
                }
                (Ok(Message::Writers(moment)), Work::Save(save)) => (moment, save),
                _ => return Ok(None),
            };
            self.end_pause();
            let bundles = self.containers.bundles.clone();
            let source = save.source.clone();
            let writers = blocking(move || writers(&bundles, &source)).await?;
            let cgroups: Option<Vec<PathBuf>> = writers.iter().map(|(_, cgroup)| unified(cgroup)).collect();
            let cgroups = cgroups
                .ok_or_else(|| failed("a running task cannot be frozen without cgroup v2; stop it first"))?;
            patience = COPY_TIMEOUT;
            if moment == Moment::BeforePause && !writers.is_empty() {
                self.containers.pauses.begin(writers.iter().map(|(run, _)| *run));
                self.frozen = writers;
                patience = Duration::from_millis(save.max_pause_ms) + PAUSE_MARGIN;
                set_weight(&self.cgroup, true);
            }
            send(&mut input, &cgroups).await?;
        }
    }

    fn thaw(&self) {
        for (_, cgroup) in &self.frozen {
            cgroup.freeze(false);
        }
    }

    fn end_pause(&mut self) {
        if !self.frozen.is_empty() {
            self.thaw();
            self.containers.pauses.end(self.frozen.drain(..).map(|(run, _)| run));
            set_weight(&self.cgroup, false);
        }
    }
}

fn unified(cgroup: &Placement) -> Option<PathBuf> {
    Some(cgroup.trees.get(UNIFIED)?.join(cgroup.band.name()).join(&cgroup.run))
}

/// The runs that mount something below a directory, or are about to.
fn writers(bundles: &Path, dir: &Path) -> io::Result<Vec<(RunId, Placement)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(bundles)? {
        // A bundle without a configuration has no container yet, or no longer has one.
        let Ok(config) = Bundle::at(entry?.path()).config() else { continue };
        if config.binds.iter().any(|bind| bind.source.starts_with(dir)) {
            found.push((
                config.run.parse().map_err(|_| io::Error::other("a run has an invalid name"))?,
                config.cgroup,
            ));
        }
    }
    Ok(found)
}

/// Ends the processes of an earlier agent, and thaws what they may have frozen. Blocks.
pub(super) fn end_leftovers(tree: &Tree) {
    let (left, runs): (Vec<_>, Vec<_>) =
        tree.list().into_iter().partition(|(_, name)| name.starts_with(COPY_CGROUP_PREFIX));
    for (_, name) in &left {
        // This is best effort: the tasks must be thawed even if a process cannot be killed.
        let _ = tree.kill(name);
    }
    for (band, run) in runs {
        tree.placement(band, &run).freeze(false);
    }
    for (_, name) in &left {
        // A cgroup that cannot be removed is tried again at the next start.
        let _ = tree.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn the_copies_of_one_owner_leave_a_turn_to_others() {
        let turns = Turns::default();
        let take = |repository: &str| turns.take(repository).now_or_never().flatten();
        let his: Vec<_> = (0..10).filter_map(|job| take(&format!("volumes/ann/j{job}/0"))).collect();
        assert_eq!(his.len(), MAX_OWNER_PROCESSES);
        assert!(take("cell").is_some());
        let other = take("volumes/bob/db/0");
        assert!(other.is_some() && take("volumes/eve/db/0").is_none());
    }
}
