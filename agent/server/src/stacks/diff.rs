//! Compares a release with the one before it.

use std::collections::BTreeSet;

use agent_core::place::describe_changes;
use api::documents::diff::{Diff, JobDiff};
use ledger::stacks::{Release, Stack, StackKey};

/// Lists the jobs that were added, changed or removed. An added job has no `from`, and a removed one has no `to`.
pub(super) fn with_previous(key: &StackKey, stack: &Stack, release: &Release) -> Diff {
    let empty = Release::default();
    let previous = match release.number.saturating_sub(1) {
        0 => Some(&empty),
        number => stack.release(number),
    };
    let Some(previous) = previous else {
        let note = format!("the cell no longer keeps the release before release {}", release.number);
        return Diff { notes: vec![note], ..Diff::default() };
    };
    let names: BTreeSet<&String> = previous.jobs.keys().chain(release.jobs.keys()).collect();
    let mut jobs = Vec::new();
    for name in names {
        let from = previous.jobs.get(name).map(|job| job.version.number);
        let to = release.jobs.get(name).map(|job| job.version.number);
        let definitions = stack.definition(previous, name).zip(stack.definition(release, name));
        let changed = definitions.map_or(String::new(), |(old, new)| {
            describe_changes(&old.document.value(), &old.images, &new.document.value(), &new.images)
        });
        if from != to || !changed.is_empty() {
            let owner = key.owner.clone();
            jobs.push(JobDiff { job: name.clone(), owner, from, to, changed, ..JobDiff::default() });
        }
    }
    Diff { jobs, ..Diff::default() }
}
