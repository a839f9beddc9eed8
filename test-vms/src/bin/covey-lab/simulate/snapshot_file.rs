//! Reads the nodes and tasks of `covey-lab simulate placement` from the file of `covey cell snapshot save`.

use std::{fs, path::Path};

use ledger::level::LEVEL;
use model::error::ErrorCode;
use placement::{intent::Intent, simulate::Node};
use test_vms::simulate::packing::Task;
use wire::snapshot::{CellSnapshot, FORMAT};

use super::failure::Failure;

/// Reads a snapshot without verifying its checksum, so the file may have been edited.
pub(super) fn read(path: &Path) -> Result<CellSnapshot, Failure> {
    let invalid = |why: String, hint: &str| {
        Failure::new(ErrorCode::Invalid, format!("{} {why}", path.display()), Some(hint))
    };
    let bytes = fs::read(path).map_err(Failure::file("read", path))?;
    let snapshot: CellSnapshot = serde_json::from_slice(&bytes).map_err(|why| {
        invalid(format!("is not a complete snapshot: {why}"), "`covey cell snapshot save FILE` writes one")
    })?;
    if snapshot.covey_snapshot.format > FORMAT || snapshot.ledger.level > LEVEL {
        let version = snapshot.covey_snapshot.version.escape_debug();
        return Err(invalid(format!("has the newer format of covey {version}"), "use that version"));
    }
    Ok(snapshot)
}

/// Extracts the input for `covey-lab simulate placement`: the nodes that have reported, and the tasks that should
/// run, oldest job first.
pub(crate) fn workload(snapshot: CellSnapshot) -> (Vec<Node>, Vec<Task>) {
    let CellSnapshot { ledger, reports, .. } = snapshot;
    let mut nodes = Vec::new();
    for mut node in reports.into_iter().map(|report| report.node) {
        node.labels.extend(ledger.roster.get(&node.id).into_iter().flat_map(|member| member.labels.clone()));
        // Drop the taint, because simulated tasks have no constraints and so cannot tolerate it.
        node.labels.remove(model::job::eligibility::TAINT);
        nodes.push(Node { name: node.name, capacity: node.capacity, labels: node.labels });
    }
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    let mut jobs: Vec<_> = Intent::read(&ledger, &Intent::default()).jobs.into_values().collect();
    jobs.sort_by_key(|job| job.uid());
    let mut tasks = Vec::new();
    for wanted in jobs.iter().filter(|job| !job.record.queued) {
        tasks.extend(wanted.indexes().filter_map(|index| {
            let job = wanted.job_of(index).ok().filter(|job| job.alloc.is_none())?;
            let name = format!("{}/{index}", wanted.key);
            let limit = wanted.request(index);
            Some(Task { name, limit, band: job.band, priority: job.priority })
        }));
    }
    (nodes, tasks)
}
