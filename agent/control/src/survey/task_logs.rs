//! Finds the logs of a task's runs on this node, and reads the last line of a failed run.

use std::path::{Path, PathBuf};

use agent_core::event::RunId;
use agent_member::handles::node_handle::NodeHandle;
use agent_node::{
    runner::Containers,
    storage::logs::{self, time_index},
};
use model::{
    error::Refusal,
    ids::{JobKey, TaskKey},
    util::text::truncate,
};
use oci::bundle::logs as segments;
use tokio::task::spawn_blocking;

use crate::errors::invalid;

/// Runs, with the directories of their logs.
pub type Runs = Vec<(RunId, PathBuf)>;

/// How many bytes at the end of a stream are searched for the last line.
const MAX_TAIL_BYTES: usize = 4096;

const MAX_LINE_BYTES: usize = 200;

/// The last line of the task's last run that has ended on this node. Empty if there is none.
pub async fn last_line(node: &NodeHandle, containers: &Containers, task: TaskKey) -> Result<String, Refusal> {
    let open = node.read(move |core| core.open_runs(task)).await.unwrap_or_default();
    let runs = stored_runs(containers, task, None).await?;
    let Some((_, dir)) = runs.into_iter().rfind(|(run, _)| !open.contains(run)) else {
        return Ok(String::new());
    };
    let read = read_blocking(move || {
        let line = last_line_in(&dir).map_err(invalid)?;
        // The log of a run is moved soon after its end.
        if dir.exists() { Ok(line) } else { Err(invalid("the log was moved while it was read")) }
    });
    read.await
}

/// The last line that is not blank, preferably of the stream that was written last.
fn last_line_in(dir: &Path) -> Result<String, segments::Error> {
    let (last, ends) = time_index::tail_positions(dir, 1)?;
    let from = ends.map(|end| segments::Position::Offset(end.saturating_sub(MAX_TAIL_BYTES as u64)));
    let [out, err] = segments::read_both(dir, from, [MAX_TAIL_BYTES; 2])?.map(|chunk| {
        String::from_utf8_lossy(&chunk.bytes)
            .lines()
            .map(str::trim)
            .rfind(|line| !line.is_empty())
            .map(String::from)
    });
    let line = if last[0] < ends[0] { out.or(err) } else { err.or(out) };
    Ok(truncate(line.unwrap_or_default(), MAX_LINE_BYTES))
}

/// The runs of the task that have logs; with `earlier`, those of earlier jobs of that name.
pub async fn stored_runs(
    containers: &Containers,
    task: TaskKey,
    earlier: Option<JobKey>,
) -> Result<Runs, Refusal> {
    let bundles = containers.bundles.clone();
    let kept = containers.storage.logs.dir().to_path_buf();
    let list = move || match earlier {
        Some(job) => logs::runs_of_earlier_jobs(&bundles, &kept, task, &job),
        None => logs::runs_of_task(&bundles, &kept, task),
    };
    read_blocking(move || list().map_err(invalid)).await
}

/// Reads log files in a blocking thread.
pub async fn read_blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    spawn_blocking(read).await.map_err(|_| invalid("reading the logs was interrupted"))?
}
