//! Finds the node that retains the files of a task's last run.

use std::{collections::BTreeMap, time::Duration};

use agent_core::event::RunId;
use agent_node::storage::logs;
use model::{
    error::Refusal,
    ids::{JobKey, NodeId, TaskKey},
};
use tokio::task::spawn_blocking;
use wire::peer_request::ask;

use crate::tasks::Tasks;

/// Timeout for a node to report its retained files.
const LIST_TIMEOUT: Duration = Duration::from_millis(500);

/// Finds the newest run with retained files, and its node. If `earlier` names the job, earlier jobs of that
/// name are included.
///
/// # Errors
/// Returns `nothing` with an added explanation if there is no such run.
pub(super) async fn find(
    tasks: &Tasks,
    task: TaskKey,
    earlier: Option<&JobKey>,
    nothing: Refusal,
) -> Result<(RunId, NodeId), Refusal> {
    let me = tasks.cell.me();
    let question = ask::Runs { task, job: earlier.cloned() };
    let (mut asked, mut missing) = tasks.cell.ask_members(&question, LIST_TIMEOUT);
    let mut kept: BTreeMap<RunId, NodeId> =
        newest(tasks, task, earlier.cloned()).await.map(|run| (run, me)).into_iter().collect();
    while let Some((node, answer)) = asked.next().await {
        match answer {
            Ok(runs) => kept.extend(runs.left.and_then(|run| run.parse().ok()).map(|run: RunId| (run, node))),
            Err(_) => missing.push(tasks.cell.name(node)),
        }
    }
    missing.sort();
    kept.pop_last().ok_or_else(|| no_files_error(nothing, &missing))
}

/// The newest run with retained files on this node. The logs record to which job an earlier run belonged.
pub(crate) async fn newest(tasks: &Tasks, task: TaskKey, earlier: Option<JobKey>) -> Option<RunId> {
    let left = tasks.containers.storage.retained.clone();
    let bundles = tasks.containers.bundles.clone();
    let logs = tasks.containers.storage.logs.dir().to_path_buf();
    let search = move || {
        left.newest(task).or_else(|| {
            let runs = logs::runs_of_earlier_jobs(&bundles, &logs, task, &earlier?).ok()?;
            runs.into_iter().rev().map(|(run, _)| run).find(|run| left.bundle(*run).is_some())
        })
    };
    spawn_blocking(search).await.ok().flatten()
}

fn no_files_error(nothing: Refusal, missing: &[String]) -> Refusal {
    let but = match missing {
        [] => String::new(),
        missing => format!("; no response from {}, which may have them", missing.join(", ")),
    };
    let message = format!(
        "{}: a node keeps what the last run of a task has written for 24 hours (`collect.ended`), less while its disk is full or many \
         others end{but}",
        nothing.message
    );
    Refusal { message, ..nothing }
}
