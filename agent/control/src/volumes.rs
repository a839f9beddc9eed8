//! Finds and deletes volumes on this node, for `covey volume rm` and at the end of a move.

use std::sync::Arc;

use agent_member::{
    cell::Cell,
    handles::{Handles, node_handle::NodeHandle},
};
use agent_node::runner::Containers;
use host::own_thread::in_own_thread;
use model::{
    error::{ErrorCode, Refusal},
    volume::VolumeKey,
};
use serde_json::json;
use wire::peer_request::{VolumeList, VolumeSelector};

use crate::errors::{failed, invalid};

/// This node's volumes, and the components that know whether a task uses them.
pub(crate) struct LocalVolumes {
    cell: Cell,
    node: NodeHandle,
    containers: Arc<Containers>,
}

impl LocalVolumes {
    /// Creates a handle to the volumes that `containers` mount.
    pub(crate) fn new(handles: &Handles, containers: Arc<Containers>) -> Self {
        LocalVolumes { cell: handles.cell.clone(), node: handles.node.clone(), containers }
    }
}

/// Finds the volumes on this node. With `remove`, removes them and returns the removed ones.
pub(crate) async fn find_or_remove_local(
    local_volumes: &LocalVolumes,
    of: &VolumeSelector,
    remove: bool,
) -> Result<VolumeList, Refusal> {
    let Containers { storage, bundles, .. } = &*local_volumes.containers;
    // Prevents a task from starting to use the volumes between the check and the removal.
    let quiet = storage.volumes.block_starts(&of.job.owner).await;
    let VolumeSelector { job, index, name } = of.clone();
    let owner = job.clone();
    let wanted = name.clone();
    let user = local_volumes.node.read(move |core| core.uses_volume(&owner, index, wanted.as_deref())).await;
    let user = user.ok_or_else(|| invalid("the agent is shutting down"))?;
    let volumes = storage.volumes.clone();
    let bundles = bundles.clone();
    let done = in_own_thread(move || -> std::io::Result<_> {
        // This thread holds the guard, because it keeps running if the request is cancelled.
        let _quiet = quiet;
        let name = name.as_deref();
        let _hold = volumes.hold_pool(&job.owner)?;
        let found = volumes.find(&job, index, name);
        let mounted = !found.names.is_empty() && volumes.are_mounted(&job, index, name, &bundles);
        match remove && user.is_none() && !mounted {
            true => volumes.remove(&job, index, name).map(|found| (found, user, mounted)),
            false => Ok((found, user, mounted)),
        }
    });
    let done = done.await.map_err(|_| invalid("the removal was interrupted"))?;
    let node = local_volumes.cell.own_name();
    let (found, user, mounted) = done.map_err(|error| failed(format!("on {node}: {error}")))?;
    if !found.names.is_empty() && (mounted || user.is_some()) {
        let (task, how) = match user {
            Some((task, state)) => (task, format!("it is {}", json!(state).as_str().unwrap_or_default())),
            None => (
                VolumeKey { job: of.job.clone(), index: of.index },
                "its container has not been removed yet".to_string(),
            ),
        };
        let them = if of.name.is_some() { "it" } else { "them" };
        let message = format!("{task} uses {them} on {node} ({how})");
        let hint = format!("stop the task first: covey stop {task}");
        return Err(Refusal { code: ErrorCode::VolumeInUse, message, hint: Some(hint), cause: None });
    }
    if remove {
        storage.volumes.request_report();
    }
    Ok(found)
}

/// Replaces the code that nodes use among themselves for a volume in use with the code that the API documents.
pub fn for_client(refusal: Refusal) -> Refusal {
    match refusal.code {
        ErrorCode::VolumeInUse => Refusal { code: ErrorCode::Conflict, ..refusal },
        _ => refusal,
    }
}
