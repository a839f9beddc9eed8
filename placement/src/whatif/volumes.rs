//! What a crash would do to data.

use std::collections::BTreeSet;

use ledger::VolumeRecord;
use model::{ids::NodeId, util::open_enum::OpenEnum, volume::VolumeKey};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    forecast::Forecast,
    intent::Mirrored,
    mirrors::{Access, access, node_name, standby, start_problem},
};

/// What happens to the volumes of a task, ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum VolumeRisk {
    /// No running node has all of the data. It is lost unless a node returns.
    AtRisk,
    /// The secondary takes over with every acknowledged write.
    FailsOver,
    /// One copy is left, and the primary does not change.
    Degraded,
}

/// The predicted effect of a crash on the volumes of one task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VolumeOutcome {
    pub job: String,
    pub owner: String,
    pub index: u32,
    pub change: OpenEnum<VolumeRisk>,
    /// Which copies are left.
    pub text: String,
}

/// Lists the volumes that have a copy on one of the nodes, worst outcomes first.
pub(super) fn after_crash(cell: &Forecast, lost: &BTreeSet<NodeId>) -> Vec<VolumeOutcome> {
    let outcomes = cell.intent.volumes.iter().filter_map(|(key, record)| {
        let (risk, text) = match cell.intent.mirrors.get(key) {
            Some(mirrored) => of_mirror(cell, mirrored, lost)?,
            None if lost.contains(&record.copy.node) && has_data(cell, key, record) => {
                (VolumeRisk::AtRisk, format!("the only copy is on {}", record.node_name))
            }
            None => return None,
        };
        let job = key.job.clone();
        Some(VolumeOutcome { job: job.name, owner: job.owner, index: key.index, change: risk.into(), text })
    });
    let mut outcomes: Vec<VolumeOutcome> = outcomes.collect();
    outcomes.sort_by(|a, b| Ord::cmp(&a.change.known(), &b.change.known()));
    outcomes
}

/// Whether any of the volumes is more than a cache.
fn has_data(cell: &Forecast, key: &VolumeKey, record: &VolumeRecord) -> bool {
    let task = cell.intent.jobs.get(&key.job).and_then(|wanted| wanted.template(key.index));
    record.copy.names.iter().any(|name| task.is_none_or(|task| !task.container.is_cache(name)))
}

fn of_mirror(cell: &Forecast, mirrored: &Mirrored, lost: &BTreeSet<NodeId>) -> Option<(VolumeRisk, String)> {
    let pair = &mirrored.mirror.pair;
    let loses_secondary = pair.secondary.is_some_and(|node| lost.contains(&node));
    if !lost.contains(&pair.primary) && !loses_secondary {
        return None;
    }
    let primary = node_name(&cell.view, pair.primary);
    let Some(secondary) = pair.secondary.map(|node| node_name(&cell.view, node)) else {
        return Some((VolumeRisk::AtRisk, format!("the only copy is on {primary}")));
    };
    Some(if !lost.contains(&pair.primary) && access(mirrored, &cell.view) == Access::Primary {
        (VolumeRisk::Degraded, format!("{primary} continues with the only copy"))
    } else if loses_secondary {
        (VolumeRisk::AtRisk, format!("neither {primary} nor {secondary} would be available"))
    } else if standby(&mirrored.mirror, &cell.view).is_none() {
        let state = if pair.in_sync { "not available" } else { "out of sync" };
        (VolumeRisk::AtRisk, format!("the copy on {secondary} is {state}"))
    } else if mirrored.is_pinned {
        (VolumeRisk::AtRisk, format!("its tasks also have data on {primary} that is not mirrored"))
    } else if let Some(problem) = start_problem(mirrored, &cell.intent, &cell.view) {
        (VolumeRisk::Degraded, format!("{secondary} has every acknowledged write, but {problem}"))
    } else {
        let when = if cell.intent.freeze.is_some() { " when the freeze ends" } else { "" };
        (
            VolumeRisk::FailsOver,
            format!("the task restarts on {secondary}{when}, with every acknowledged write"),
        )
    })
}
