//! Finds the nodes that have logs of a task's runs, and lists the nodes that did not respond.

use std::{collections::BTreeMap, time::Duration};

use agent_core::event::RunId;
use model::{
    error::Refusal,
    ids::{JobKey, NodeId, TaskKey},
};
use wire::peer_request::{RunList, ask};

use super::reader::{self, TaskRuns};
use crate::tasks::Tasks;

/// Timeout for a node to list its logs of a task.
const LIST_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for the node on which the task runs. It is longer, because that node has the newest log.
const TASK_NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of the search.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Found {
    /// Every run that has a log, with the node that stores it.
    runs: BTreeMap<RunId, NodeId>,
    /// The newest run of the copy that users see.
    newest: Option<RunId>,
    /// The names of the nodes that did not respond.
    pub(super) missing: Vec<String>,
    /// Whether the task's node did not respond, so that the newest log found may not be the task's newest.
    pub(super) newest_missing: bool,
}

impl Found {
    fn add(&mut self, node: NodeId, told: TaskRuns) {
        self.newest = self.newest.max(told.newest);
        self.runs.extend(told.all.into_iter().map(|run| (run, node)));
    }

    /// Chooses the newest run or, with `previous`, the newest other run. That run may belong to a failed
    /// successor, or to an earlier job of the same name.
    pub(super) fn choose(&self, task: TaskKey, previous: bool) -> Option<(RunId, NodeId)> {
        let others = previous && self.newest.is_some_and(|run| run.key == task);
        let mut runs = self.runs.iter().rev().map(|(run, node)| (*run, *node));
        runs.find(|(run, _)| (Some(*run) == self.newest) != others)
    }

    /// Returns a suffix for an error about a missing log, which names the nodes that did not respond.
    pub(super) fn missing_nodes_suffix(&self) -> String {
        match self.missing.is_empty() {
            true => String::new(),
            false => format!("; no response from {}, which may have it", self.missing.join(", ")),
        }
    }
}

/// Finds the runs that have logs. Queries the node on which the task should be (`likely`), and all other
/// nodes only if that node has no log. With `earlier`, the job's name, it always queries all nodes and
/// includes the runs of earlier jobs of that name.
pub(super) async fn find(
    tasks: &Tasks,
    task: TaskKey,
    likely: Option<NodeId>,
    earlier: Option<&JobKey>,
) -> Result<Found, Refusal> {
    let mut found = Found::default();
    let cell = &tasks.cell;
    let question = ask::Runs { task, job: earlier.cloned() };
    if let (Some(node), None) = (likely, earlier) {
        let runs = match node == cell.me() {
            true => Some(reader::list_runs(tasks, task, None).await?),
            false => cell.peers.ask_within(node, &question, TASK_NODE_TIMEOUT).await.ok().map(parse_runs),
        };
        match runs {
            Some(runs) if runs.newest.is_some() => {
                found.add(node, runs);
                return Ok(found);
            }
            Some(_) => {}
            None => found.newest_missing = true,
        }
    }
    let (mut asked, missing) = cell.ask_members(&question, LIST_TIMEOUT);
    found.missing = missing;
    found.add(cell.me(), reader::list_runs(tasks, task, earlier.cloned()).await?);
    while let Some((node, answer)) = asked.next().await {
        match answer {
            Ok(told) => found.add(node, parse_runs(told)),
            Err(_) => found.missing.push(cell.name(node)),
        }
    }
    found.missing.sort();
    Ok(found)
}

fn parse_runs(told: RunList) -> TaskRuns {
    let RunList { newest, runs, .. } = told;
    let newest = newest.and_then(|run| run.parse().ok());
    TaskRuns { all: runs.iter().filter_map(|run| run.parse().ok()).chain(newest).collect(), newest }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn runs_are_in_order_wherever_they_are() {
        let run = |text: &str| text.parse::<RunId>().unwrap();
        let key = |text: &str| text.parse::<TaskKey>().unwrap();
        let told = |newest: &str, runs: &[&str]| {
            let runs = runs.iter().map(ToString::to_string).collect();
            parse_runs(RunList { newest: Some(newest.into()), runs, left: None })
        };
        let mut found = Found::default();
        assert_eq!(found.choose(key("1.7.0"), false), None);
        found.add(NodeId(3), told("1.7.0-1.5.0-0", &[]));
        assert_eq!(found.choose(key("1.7.0"), true), None);
        found.add(NodeId(2), told("1.7.0-1.2.9-5", &["1.7.0-1.2.9-4", "1.7.0-1.2.9-5"]));
        assert_eq!(found.choose(key("1.7.0"), false), Some((run("1.7.0-1.5.0-0"), NodeId(3))));
        assert_eq!(found.choose(key("1.7.0"), true), Some((run("1.7.0-1.2.9-5"), NodeId(2))));
        assert_eq!(
            found.choose(key("1.9.0"), true),
            found.choose(key("1.7.0"), false),
            "it has not run itself"
        );
        // A successor has failed beside the newest copy.
        found.add(NodeId(3), told("1.7.0-1.5.0-0", &["1.7.0-1.5.0-0", "1.7.0-1.5.3-0"]));
        assert_eq!(found.choose(key("1.7.0"), false), Some((run("1.7.0-1.5.0-0"), NodeId(3))));
        assert_eq!(found.choose(key("1.7.0"), true), Some((run("1.7.0-1.5.3-0"), NodeId(3))));
        assert_eq!(found.missing_nodes_suffix(), "");
        found.missing = vec!["n2".into(), "n3".into()];
        assert_eq!(found.missing_nodes_suffix(), "; no response from n2, n3, which may have it");
    }
}
