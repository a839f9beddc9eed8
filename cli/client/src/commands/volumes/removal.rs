//! The commands that delete volumes: `volume rm`, `volume prune`, and `--volumes` of `rm`. Each lists what will be
//! deleted, and asks first.

use std::collections::BTreeSet;

use api::{
    JobName, calls,
    documents::{
        List,
        volumes::{Volumes, VolumesRemoved},
    },
    stacks::remove::all_volumes,
};
use model::{error::ErrorCode, ids::base_name};
use serde_json::json;

use crate::{
    args::values::names::{TaskName, VolumeName},
    failure::Failure,
    input::question::confirm,
    output::{self, current_user},
    session::Session,
};

const QUESTION: &str = "Delete these volumes and their data?";

/// `covey volume rm`.
pub(crate) async fn remove(
    volume: VolumeName,
    on: Option<String>,
    yes: bool,
    session: &Session,
) -> Result<(), Failure> {
    let TaskName { job, index } = volume.task;
    let call = |dry_run| calls::RemoveVolumes {
        job: job.clone(),
        index,
        name: volume.name.clone(),
        on: on.clone(),
        dry_run,
    };
    if !yes {
        let planned: VolumesRemoved = session.read(call(true)).await?;
        say!("{}", output::volumes_to_remove(&planned).trim_end());
        confirm(QUESTION)?;
    }
    session.show(call(false), output::volumes_removed).await
}

/// `covey volume prune`.
pub(crate) async fn prune(owner: Option<String>, yes: bool, session: &Session) -> Result<(), Failure> {
    let owner = owner.as_deref().unwrap_or(current_user());
    let mut unused = Vec::new();
    let mut partial = BTreeSet::new();
    for mut item in list(session).await?.into_iter().filter(|item| item.volumes.owner == owner) {
        if item.unused.is_empty() {
            continue;
        }
        if item.is_out_of_reach(item.unused == item.volumes.names) {
            say!("{}", output::volumes_out_of_reach(&item));
            continue;
        }
        if item.unused != item.volumes.names {
            partial.insert(unused.len());
        }
        item.volumes.names.clone_from(&item.unused);
        unused.push(item);
    }
    let removed = Removal { partial, ..Removal::confirmed(unused, yes)? }.carry_out(session).await?;
    let text = match removed.is_empty() {
        true => "no unused volumes".to_owned(),
        false => removed.iter().map(output::volumes_removed).collect(),
    };
    session.out.print_either(&json!({"items": removed}), &text)
}

/// Lists all volumes in the cell.
///
/// # Errors
/// Fails if the request fails, or if no placer responds, because the list may then be incomplete.
async fn list(session: &Session) -> Result<Vec<Volumes>, Failure> {
    Ok(all_volumes(session.read(calls::ListVolumes {}).await?)?)
}

/// Volumes whose deletion the user has confirmed.
#[derive(Default)]
pub(crate) struct Removal {
    items: Vec<Volumes>,
    /// The positions of the items that list only some of their task's volumes.
    partial: BTreeSet<usize>,
}

impl Removal {
    /// Selects the volumes of `jobs` and of `stacks`, and asks the user to confirm their deletion.
    ///
    /// # Errors
    /// Fails, without deleting anything, if a node with some of the volumes is unreachable or the user does
    /// not confirm.
    pub(crate) async fn of_jobs(
        jobs: &[JobName],
        stacks: &[JobName],
        yes: bool,
        session: &Session,
    ) -> Result<Removal, Failure> {
        let is_selected = |item: &Volumes| {
            let is_owner =
                |name: &JobName| name.owner.as_deref().unwrap_or(current_user()) == item.volumes.owner;
            // The runs of a schedule share the volumes of their job.
            let is_job = |job: &JobName| {
                is_owner(job) && job.name == item.volumes.job && base_name(&job.name) == job.name
            };
            jobs.iter().any(is_job)
                || stacks.iter().any(|stack| is_owner(stack) && item.stack.as_ref() == Some(&stack.name))
        };
        let mut selected: Vec<Volumes> = list(session).await?.into_iter().filter(is_selected).collect();
        for item in selected.extract_if(.., |item| item.is_absent_cache()) {
            say!("{}", output::volumes_out_of_reach(&item));
        }
        if let Some(item) = selected.iter().find(|item| item.is_out_of_reach(true)) {
            let hint = "repeat the command when the node is back, or without --volumes";
            return Err(Failure::new(ErrorCode::Unreachable, output::volumes_out_of_reach(item), Some(hint)));
        }
        Removal::confirmed(selected, yes)
    }

    fn confirmed(items: Vec<Volumes>, yes: bool) -> Result<Removal, Failure> {
        if !items.is_empty() && !yes {
            let table = output::volumes(&List { items: items.clone(), ..List::default() });
            say!("{}", anstream::adapter::strip_str(table.trim_end()));
            confirm(QUESTION)?;
        }
        Ok(Removal { items, partial: BTreeSet::new() })
    }

    /// Deletes exactly the volumes that were listed.
    pub(crate) async fn carry_out(self, session: &Session) -> Result<Vec<VolumesRemoved>, Failure> {
        let mut removed = Vec::new();
        for (position, item) in self.items.into_iter().enumerate() {
            for call in item.removals(!self.partial.contains(&position)) {
                removed.push(session.read(call).await?);
            }
        }
        Ok(removed)
    }
}
