//! Lists the stops, removals and restores that have not ended. One that is stuck is a problem.

use ledger::{Ledger, operations::Operation};
use model::{
    fix::JobVerb,
    problem::{Problem, ProblemKind, Severity},
};

use super::Found;

pub(super) fn open_operations(ledger: &Ledger) -> impl Iterator<Item = Found> {
    ledger.open_operations().map(|(_, operation)| describe(ledger, operation))
}

/// Everybody sees this text, so it leaves out the reason for a failure, which may name files.
fn describe(ledger: &Ledger, operation: &Operation) -> Found {
    let (severity, progress) = match operation.trouble {
        Some(_) => (Severity::Broken, "it is stuck, and the cell keeps trying".to_owned()),
        None => (Severity::Note, ledger.operation_progress(operation)),
    };
    let cause = format!("{}: {progress}", operation.headline());
    let mut problem = Problem {
        owner: Some(operation.owner.clone()),
        since_ms: Some(operation.at_ms),
        hint: operation.hint(),
        ..Problem::new(severity, ProblemKind::Operation, cause)
    };
    let records: Vec<_> =
        operation.job_keys().filter_map(|job| Some((ledger.jobs.get(&job)?.uid, job))).collect();
    if let Some((_, job)) = records.first() {
        problem = problem.with_fix(JobVerb::Why.on(job), "shows more");
    }
    Found {
        jobs: records.iter().map(|(uid, _)| *uid).collect(),
        ..Found::about(operation.subject(), problem)
    }
}
