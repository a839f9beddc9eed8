//! Surveys the cell (`agent_core::explain::summary`). The placer caches the latest survey for all readers and
//! refreshes it only when a reader finds it stale, so no work is done without readers.

pub mod reports;
pub mod task_logs;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use agent_core::{explain::summary::Survey, place::PlacerCore};
use agent_member::{
    cell::Cell,
    handles::{Handles, node_handle::NodeHandle, placer_handle::PlacerHandle},
};
use agent_node::runner::Containers;
use host::clock;
use tokio::{sync::Mutex, task::JoinSet};
use wire::peer_request::ask;

use self::reports::cell_view;
use crate::turns::Turns;

/// The timeout for fetching a task's last log line from another node. If it expires, the problem is shown
/// without the line.
const LAST_LINE_TIMEOUT: Duration = Duration::from_millis(300);

/// Finds out the state of the whole cell, for reads, alerts, metrics and snapshots.
pub struct Surveyor {
    pub cell: Cell,
    node: NodeHandle,
    pub placer: PlacerHandle,
    containers: Arc<Containers>,
    /// The latest survey that this node made as the placer. The lock is held during a refresh, so that readers
    /// wait for the new survey.
    last_survey: Mutex<Option<Arc<Survey>>>,
    /// Limits the forecasts and snapshots that are computed at once.
    pub computations: Turns,
}

impl Surveyor {
    /// Creates a surveyor with an empty cache. All readers on a node should share one.
    pub fn new(handles: &Handles, containers: Arc<Containers>) -> Self {
        Surveyor {
            cell: handles.cell.clone(),
            node: handles.node.clone(),
            placer: handles.placer.clone(),
            last_survey: Default::default(),
            computations: Default::default(),
            containers,
        }
    }
}

/// Returns the cached survey, refreshing it first if it is stale. Returns `None` if this node is not the
/// placer.
pub async fn fresh(surveyor: &Surveyor) -> Option<Arc<Survey>> {
    let mut last = surveyor.last_survey.lock().await;
    let is_fresh = match last.clone() {
        Some(survey) => surveyor.placer.read(move |core| survey.is_fresh(core, clock::now())).await?,
        None => false,
    };
    if !is_fresh {
        let seen = cell_view(&surveyor.cell, surveyor.cell.state(), false);
        let timed = move |core: &PlacerCore| {
            let begun = Instant::now();
            let mut survey = Survey::new(core, seen)?;
            survey.set_scan_duration(begun.elapsed());
            Some(survey)
        };
        let mut survey = surveyor.placer.read(timed).await??;
        add_last_lines(surveyor, &mut survey, last.as_deref()).await;
        *last = Some(Arc::new(survey));
    }
    last.clone()
}

/// Fetches the last log line of each failed run, unless the previous survey, `before`, already has it.
pub async fn add_last_lines(surveyor: &Surveyor, survey: &mut Survey, before: Option<&Survey>) {
    let mut asked = JoinSet::new();
    for failed in survey.failed_runs() {
        let task = failed.run.key;
        let peers = surveyor.cell.peers.clone();
        if let Some(line) = before.and_then(|before| before.last_lines.get(&failed)) {
            survey.last_lines.insert(failed, line.clone());
        } else if failed.node == surveyor.cell.me() {
            survey.last_lines.extend(
                task_logs::last_line(&surveyor.node, &surveyor.containers, task)
                    .await
                    .map(|line| (failed, line)),
            );
        } else if peers.is_alive(failed.node) {
            let request = ask::LastLine { task };
            asked.spawn(
                async move { (failed, peers.ask_within(failed.node, &request, LAST_LINE_TIMEOUT).await) },
            );
        }
    }
    while let Some(answer) = asked.join_next().await {
        if let Ok((failed, Ok(text))) = answer {
            survey.last_lines.insert(failed, text);
        }
    }
}
