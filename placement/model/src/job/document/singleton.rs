//! Parses `singleton` and `lease`, which decide what happens to tasks on a partitioned node
//! (docs/jobs.md).

use super::{duration, timing::has_variable};
use crate::job::{
    Job, Kind,
    container::Source,
    field::{DocumentError, Table},
};

pub(super) const TOKEN_VARIABLE: &str = "COVEY_FENCING_TOKEN";
const DEFAULT_LEASE_MS: u64 = 10_000;
const MAX_LEASE_MS: u64 = 3_600_000;

/// Returns the lease duration in milliseconds, or `None` if the job is not a strict singleton.
pub(super) fn lease(table: &Table<'_>, job: &Job) -> Result<Option<u64>, DocumentError> {
    let is_implied = is_single_writer(job);
    match (table.get("singleton"), table.get("lease")) {
        (None, None) if !is_implied => Ok(None),
        (None, Some(f)) if !is_implied => {
            Err(f.key_error("is for strict singletons", "add singleton = \"strict\""))
        }
        (Some(f), _) if f.value != "strict" => Err(f.error("must be \"strict\"", None)),
        (_, None) => Ok(Some(DEFAULT_LEASE_MS)),
        (_, Some(f)) => duration(&f, 1_000..=MAX_LEASE_MS).map(Some),
    }
}

/// Whether the job is a service or batch job that writes to an NFS share without `many_writers`. The count is ignored,
/// because it can change without a new version, and a running task cannot get a lease.
fn is_single_writer(job: &Job) -> bool {
    let mut volumes = job.templates().flat_map(|task| &task.container.volumes);
    matches!(job.kind, Kind::Service | Kind::Batch)
        && volumes.any(|volume| {
            !volume.read_only && matches!(&volume.source, Source::Nfs(share) if !share.many_writers)
        })
}

/// Rejects keys that conflict with a strict singleton, and uses of the fencing token variable in other jobs.
pub(super) fn check(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    if job.lease_ms.is_none() {
        let uses_token =
            |key: &&str| table.get(key).is_some_and(|f| has_variable(f.value, &[TOKEN_VARIABLE]));
        let message = "uses ${COVEY_FENCING_TOKEN}, which only strict singletons have";
        let key = ["task", "override"].into_iter().find(uses_token);
        return key.map_or(Ok(()), |key| table.refuse(&[key], message, "add singleton = \"strict\""));
    }
    if job.kind != Kind::Service && !is_single_writer(job) {
        table.refuse(&["singleton"], "is for services", "remove it, or `kind`")?;
    }
    if is_single_writer(job) {
        let message = "is not for a job that writes to an NFS share, which is a strict singleton";
        table.refuse(&["alloc"], message, "remove it, or add many_writers = true to the volume")?;
    }
    table.refuse(&["alloc"], "is not for strict singletons", "remove it, or `singleton`")
}

/// Rejects `start_first` for a strict singleton. This only applies on submission, because a rollback keeps
/// the job's settings and can combine a strict version with another version's `[update]`
/// (PROTOCOL rollback-target).
pub(super) fn check_update(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    let conflict =
        table.get("update").filter(|_| job.lease_ms.is_some() && job.update.start_first == Some(true));
    let message = "has `start_first`, but a strict singleton always stops first";
    let hint = match is_single_writer(job) {
        true => {
            "remove it, or set `many_writers` on the NFS volume, which makes the job a strict singleton otherwise"
        }
        false => "remove it",
    };
    conflict.map_or(Ok(()), |f| Err(f.key_error(message, hint)))
}
