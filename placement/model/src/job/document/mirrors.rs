//! Parses the `copies` of a volume, and rejects jobs that could not fail over.

use crate::job::{
    Job, Kind, Template,
    eligibility::{ROLE, satisfies},
    field::{DocumentError, Field, Table},
    keys::{OVERRIDE, TASK, VOLUME},
};

/// A smaller file system has too little room for its journal.
const MIN_MIRRORED_BYTES: u64 = 16 << 20;

/// Returns whether a named volume of this size has `copies = 2`.
pub(super) fn is_mirrored(volume: &Table<'_>, size: Option<u64>) -> Result<bool, DocumentError> {
    let Some(copies) = volume.get("copies") else { return Ok(false) };
    if copies.value.as_i64().is_some_and(|count| !(1..=2).contains(&count)) {
        return Err(copies.hinted("must be 1 or 2", "`copies = 2` mirrors the volume on a second node"));
    }
    if copies.integer(1..=2)? == 1 {
        return Ok(false);
    }
    if volume.get("on_node_loss").is_some_and(|f| f.value == "empty") {
        let hint = "a mirrored volume keeps its data when its node is lost; remove one of the two keys";
        return Err(copies.hinted("cannot be 2 with on_node_loss = \"empty\"", hint));
    }
    if let Some(f) = volume.get("size")
        && size.is_some_and(|size| size < MIN_MIRRORED_BYTES)
    {
        return Err(f.error(
            format_args!("must be at least {}MiB with `copies = 2`", MIN_MIRRORED_BYTES >> 20),
            None,
        ));
    }
    Ok(true)
}

/// Rejects keys that conflict with `copies = 2`. This only applies on submission, because a rollback can
/// combine a version with the job settings of another.
pub(super) fn check(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    let is_mirrored = |task: &&Template| task.container.volumes.iter().any(|volume| volume.mirrored);
    let conflict = job.templates().filter(is_mirrored).find_map(|task| conflict(job, task));
    let Some(Conflict { with, hint }) = conflict else { return Ok(()) };
    let at = first_copies(table).map_or_else(|| table.required("task", hint), Ok)?;
    Err(at.hinted(format_args!("cannot be 2 {with}"), hint))
}

struct Conflict {
    with: &'static str,
    hint: &'static str,
}

fn conflict(job: &Job, task: &Template) -> Option<Conflict> {
    let container = &task.container;
    let found = |with, hint| Some(Conflict { with, hint });
    if job.kind == Kind::System {
        found("in a system job, whose tasks never move to another node", "remove `copies`, or `kind`")
    } else if container.volumes_of.is_some() {
        found(
            "with `volumes_of`",
            "set `copies` in the job that owns the volumes, which must not have `volumes_of`",
        )
    } else if container.sidecar_of.is_some() {
        found(
            "in a sidecar, which follows its main task",
            "mirror the volume in the main job, and use `volumes_of`",
        )
    } else if container.volumes.iter().any(|volume| volume.stay) {
        found("in a task that `stay` ties to one node", "remove `stay`, or keep that data in a named volume")
    } else if job.update.start_first == Some(true) {
        found("with `start_first`: the old task must release the volumes first", "remove `start_first`")
    } else if job.require.iter().any(|wanted| wanted.label == ROLE && !satisfies(wanted, None)) {
        found("in a job that requires a worker", "only full nodes hold mirrored volumes; change `require`")
    } else {
        None
    }
}

/// Finds the first `copies = 2` of a valid document.
fn first_copies<'a>(job: &Table<'a>) -> Option<Field<'a>> {
    let task = job.get("task")?.table(&TASK).ok()?;
    let overrides = items(job, "override").into_iter().filter_map(|f| f.table(&OVERRIDE).ok());
    let volumes = [task].into_iter().chain(overrides).flat_map(|task| items(&task, "volumes"));
    volumes.filter_map(|volume| volume.table(&VOLUME).ok()?.get("copies")).find(|f| f.value == 2)
}

fn items<'a>(table: &Table<'a>, key: &str) -> Vec<Field<'a>> {
    table.get(key).and_then(|f| f.list("a list", usize::MAX).ok()).unwrap_or_default()
}
