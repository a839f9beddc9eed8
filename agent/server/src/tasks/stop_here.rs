//! `covey stop --here`: an operator can stop a node's copies of a job even while the node is cut off from the
//! cell (PROTOCOL self-stop).

use std::{collections::BTreeSet, time::Duration};

use agent_core::{event::Event, record::CopyId};
use api::{calls, documents::change::StoppedHere};
use model::{error::Refusal, ids::JobKey};
use tokio::time::{Instant, sleep};

use super::Tasks;
use crate::request::{
    context::Context,
    handler::{Client, DirectHandler, Responded},
};

/// How often to check whether the copies have ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

impl DirectHandler for calls::StopHere {
    type State = Tasks;

    /// Stops the copies, and responds once their exits are recorded on disk. The stop continues if the client
    /// disconnects.
    async fn respond(self, cx: &Context<'_>, tasks: &Tasks, client: Client<'_>) -> Responded<Self> {
        let out = client.out;
        let job = cx.key(&self.job);
        let index = self.index;
        let node = cx.cell.own_name();
        let copies = unfinished_copies(tasks, &job, index).await?;
        if copies.is_empty() {
            let index = index.map(|index| format!("/{index}")).unwrap_or_default();
            let hint = format!("`covey task ls {job}` shows where its tasks run");
            return Err(Refusal::not_found(format!("{job}{index} does not run on {node}"), &hint).into());
        }
        let reason = format!("stopped on {node} by {} with `covey stop --here`", cx.by());
        tasks.node.tell(Event::StopHere { copies: copies.clone(), reason });
        let total = copies.len() as u64;
        let mut shown = Instant::now();
        loop {
            let left = unfinished_copies(tasks, &job, index)
                .await?
                .iter()
                .filter(|copy| copies.contains(copy))
                .count() as u64;
            if left == 0 {
                break;
            }
            if shown.elapsed() >= PROGRESS_INTERVAL {
                shown = Instant::now();
                out.progress("tasks that have ended", total - left, total).await?;
            }
            sleep(CHECK_INTERVAL).await;
        }
        let indexes: BTreeSet<u32> = copies.iter().map(|copy| copy.key.index).collect();
        let indexes = indexes.into_iter().collect();
        Ok(StoppedHere { name: job.name, owner: job.owner, node, indexes })
    }
}

async fn unfinished_copies(tasks: &Tasks, job: &JobKey, index: Option<u32>) -> Result<Vec<CopyId>, Refusal> {
    let job = job.clone();
    let copies = tasks.node.read(move |core| core.open_copies(&job, index)).await;
    copies.ok_or_else(|| Refusal::failed("the agent is shutting down").with_hint("repeat the command"))
}
