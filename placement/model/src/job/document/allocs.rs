//! Validates the documents of alloc sets and of the jobs that run in them.

use super::MAX_ITEMS;
use crate::job::{
    Job, Kind, Template,
    container::{Network, Source},
    field::{DocumentError, Table},
};

/// The keys of `[task]` that mean something without a process.
const ALLOC_KEYS: [&str; 5] = ["cpu", "memory", "disk", "resources", "estimate"];
/// The keys that choose a node.
const PLACEMENT_KEYS: [&str; 5] = ["require", "prefer", "spread", "tolerate", "max_per"];

/// Returns the base template that an alloc set's `[task]` modifies. Other kinds get `None`, and must name an
/// image.
pub(super) fn base(kind: Kind) -> Option<Template> {
    (kind == Kind::Alloc).then(|| {
        let mut task = Template::new(String::new());
        task.container.network = Network::None;
        task.automatic = Default::default();
        task
    })
}

/// Refuses keys that would have no effect, or lose data.
pub(super) fn check(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    if job.kind == Kind::Alloc {
        let message = "is not for an alloc set, which only holds resources";
        let hint = "move it to a job that names this one in `alloc`";
        let task = table.required("task", "")?.entries("a table", MAX_ITEMS)?;
        if let Some((_, f)) =
            task.iter().find(|(key, f)| ["cpu", "memory"].contains(key) && f.value.is_object())
        {
            return Err(
                f.hinted("cannot be automatic in an alloc set", "write the amount that each alloc holds")
            );
        }
        return match task.iter().find(|(key, _)| !ALLOC_KEYS.contains(key)) {
            Some((_, f)) => Err(f.key_error(message, hint)),
            None => table.refuse(&["alloc", "update", "override", "identity"], message, hint),
        };
    }
    let overrides = job.overrides.values().map(|task| ("override", &**task));
    for (key, task) in [("task", &job.task)].into_iter().chain(overrides) {
        for volume in &task.container.volumes {
            match (&volume.source, &job.alloc) {
                (Source::Shared(_), None) => {
                    table.refuse(
                        &[key],
                        "has a `shared` volume, which needs an alloc",
                        "add alloc = \"NAME\"",
                    )?;
                }
                (Source::Name(_), Some(_)) => {
                    let message = "has a persistent volume, which cannot move with an alloc";
                    table.refuse(&[key], message, "use `shared` instead of `name`, or remove `alloc`")?;
                }
                _ => {}
            }
        }
    }
    if job.alloc.is_none() {
        return Ok(());
    }
    if job.kind == Kind::System {
        table.refuse(&["alloc"], "is not for system jobs, which run on each node", "remove it, or `kind`")?;
    }
    if job.update.start_first == Some(true) {
        table.refuse(
            &["update"],
            "has `start_first`, but tasks in an alloc always stop first",
            "remove it",
        )?;
    }
    table.refuse(
        &PLACEMENT_KEYS,
        "has no effect, since the alloc decides the node",
        "move it to the alloc set",
    )
}
