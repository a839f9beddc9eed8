//! Some time after the last fault, no release is open, and the jobs of a stack and their running tasks are on one release
//! (PROTOCOL whole-release). The exceptions are steps, and databases that keep their image (PROTOCOL no-downgrade).

use std::collections::BTreeMap;

use ledger::{
    JobRecord, Ledger,
    stacks::{Outcome, ReleaseState, Stack, StackKey},
};
use model::ids::{JobKey, NodeId};

use super::CheckResult;
use crate::whole::machine::Machine;

/// Checks that the latest release is done or rolled back. The stack must have had a release that was done.
pub(in crate::whole) fn has_ended(stack: &Stack) -> CheckResult {
    match stack.latest() {
        Some(release) if matches!(release.state, ReleaseState::Done | ReleaseState::RolledBack) => Ok(()),
        release => Err(format!("the release does not end: {release:?}").into()),
    }
}

/// Checks a stack whose latest release has ended, in a cell that has converged.
pub(in crate::whole) fn is_on_one_release(
    ledger: &Ledger,
    key: &StackKey,
    machines: &BTreeMap<NodeId, Machine>,
) -> CheckResult {
    let stack = &ledger.stacks[key];
    let current = stack.current().ok_or("the stack has no current release")?;
    let number = current.number;
    let rollback = stack.latest().and_then(|latest| latest.rollback.as_ref());
    let services = || ledger.members(key).filter(|(_, record)| !record.runs_once());
    for (job, record) in services() {
        let Some(definition) = stack.definition(current, &job.name) else {
            return Err(format!("{job} is not in release {number}").into());
        };
        let outcome = rollback.and_then(|rollback| rollback.outcomes.get(&job.name));
        let keeps_image =
            outcome == Some(&Outcome::KeptImage) && record.job().is_ok_and(|job| job.keeps_data());
        let is_released =
            record.document.is_equivalent(&definition.document.load()) && record.images == definition.images;
        if !is_released && !keeps_image {
            return Err(format!("{job} is not on release {number}: {record:?}").into());
        }
        runs_its_definition(job, record, machines)?;
    }
    let is_member = |name: &&String| ledger.members(key).any(|(job, _)| job.name == **name);
    match current.jobs.keys().find(|name| !is_member(name)) {
        Some(name) => Err(format!("{name} of release {number} is missing").into()),
        None => Ok(()),
    }
}

fn runs_its_definition(
    job: &JobKey,
    record: &JobRecord,
    machines: &BTreeMap<NodeId, Machine>,
) -> CheckResult {
    let mut count = 0;
    for (run, container) in machines.values().flat_map(Machine::living).filter(|(_, it)| it.job == *job) {
        let version = record.version_record(container.version).filter(|_| run.key.uid == record.uid);
        if !version.is_some_and(|version| version.document.load().is_same_version(&record.document)) {
            return Err(format!("{run} of {job} has version {}: {record:?}", container.version.number).into());
        }
        count += 1;
    }
    if count != record.count() {
        return Err(format!("{job} has {count} of {} tasks", record.count()).into());
    }
    Ok(())
}
