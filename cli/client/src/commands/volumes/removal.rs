//! The commands that delete volumes: `volume rm`, `volume prune`, and `--volumes` of `rm`. Each lists what will be
//! deleted, and asks first.

use api::{
    calls,
    documents::{
        List,
        volumes::{Volumes, VolumesRemoved},
    },
    stacks::remove::all_volumes,
};
use serde_json::json;

use crate::{
    args::values::names::{TaskName, VolumeName},
    failure::Failure,
    output::{self, current_user},
    question::confirm,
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
    let mut deletions = Vec::new();
    let all = all_volumes(session.read(calls::ListVolumes {}).await?)?;
    for mut item in all.into_iter().filter(|item| item.volumes.owner == owner && !item.unused.is_empty()) {
        let deletes_all = item.unused == item.volumes.names;
        if item.is_out_of_reach(deletes_all) {
            say!("{}", output::volumes_out_of_reach(&item));
            continue;
        }
        item.volumes.names.clone_from(&item.unused);
        deletions.extend(item.clone().removals(deletes_all));
        unused.push(item);
    }
    confirm_deletion(&unused, yes)?;
    let mut removed = Vec::new();
    for call in deletions {
        removed.push(session.read(call).await?);
    }
    let text = match removed.is_empty() {
        true => "no unused volumes".to_owned(),
        false => removed.iter().map(output::volumes_removed).collect(),
    };
    session.out.print_either(&json!({"items": removed}), &text)
}

/// Lists the volumes, and asks whether to delete them.
pub(crate) fn confirm_deletion(items: &[Volumes], yes: bool) -> Result<(), Failure> {
    if items.is_empty() || yes {
        return Ok(());
    }
    let table = output::volumes(&List { items: items.to_vec(), ..List::default() });
    say!("{}", anstream::adapter::strip_str(table.trim_end()));
    confirm(QUESTION)
}
