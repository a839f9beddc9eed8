//! A task that failed repeatedly on its node is tried on another one. The node stores a record of it for a while and
//! includes it in its reports. Until the record expires, other nodes are preferred for the job.

use model::{change::Change, node::FailureRecord, obstacle::Infeasible};

use crate::{intent::DesiredJob, plan::copies::Copy, view::NodeView};

/// The node's failure record for the job in its present version, if another node may do better.
pub fn current_failure<'a>(node: &'a NodeView, wanted: &DesiredJob) -> Option<&'a FailureRecord> {
    let failures = node.info.as_ref().map(|info| info.failures.as_slice()).unwrap_or_default();
    failures.iter().find(|failure| !failure.everywhere && is_current(failure, wanted))
}

/// Whether the failure concerns the present version of the job.
pub fn is_current(failure: &FailureRecord, wanted: &DesiredJob) -> bool {
    let index = failure.key.index;
    failure.key.uid == wanted.uid()
        // The task may succeed with different limits.
        && wanted.change(failure.version, index) < Change::InPlace
        && failure.restart_at >= wanted.restart_at(index)
}

/// Whether this copy has failed often enough to try another node, and has not been updated in place since.
pub(crate) fn is_unwanted(copy: &Copy<'_>, wanted: &DesiredJob) -> bool {
    wanted.node_of(copy.report.key.index).is_none()
        && copy.report.alloc.is_none()
        && failure_of(copy).is_some_and(|failure| !failure.everywhere && is_current(failure, wanted))
}

pub(crate) fn failure_of<'a>(copy: &Copy<'a>) -> Option<&'a FailureRecord> {
    let info = copy.node.info.as_ref()?;
    info.failures.iter().find(|b| b.key == copy.report.key && b.generation == copy.report.generation)
}

/// The reason that is sent with the stop.
pub(crate) fn stop_reason(copy: &Copy<'_>) -> String {
    let Some(failure) = failure_of(copy) else { return String::new() };
    let node = &copy.node.name;
    let count = failure.count;
    let until = failure.until_text();
    if failure.reclaimed {
        return format!("evicted on {node}: it restarts on another node");
    }
    format!("it failed {count} times in a row on {node}: other nodes are preferred until {until}")
}

/// Why a node with enough free capacity is not tried now.
pub(crate) fn obstacle(failure: &FailureRecord) -> Infeasible {
    if failure.reclaimed {
        return Infeasible::Refused(format!("it was evicted there: {}", failure.reason));
    }
    Infeasible::Refused(format!("it failed {} times in a row there: {}", failure.count, failure.reason))
}
