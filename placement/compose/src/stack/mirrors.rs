//! Volumes with `x-covey: { copies: 2 }`.
//!
//! Services that share volumes keep them all in the disk image of one service, the *holder*. Only the holder's
//! job decides whether that image is mirrored, and how large it is.

use std::collections::BTreeSet;

use serde_json::Value;

use super::mounts;
use crate::{
    message::Result,
    service::{Project, Service},
};

/// The names of the volumes of a group that have `copies: 2`.
pub(super) fn mirrored_names(members: &BTreeSet<usize>, services: &[Service<'_>]) -> BTreeSet<String> {
    let volumes = members.iter().filter_map(|n| services[*n].job.document["task"]["volumes"].as_array());
    let mirrored = volumes.flatten().filter(|volume| volume["copies"] == 2);
    mirrored.filter_map(|volume| volume["name"].as_str().map(str::to_owned)).collect()
}

/// Checks that the holder's job describes all mirrored volumes of its group.
pub(super) fn check_holder(
    holder: &Service<'_>,
    mirrored: &BTreeSet<String>,
    project: &Project<'_>,
) -> Result {
    let service = holder.name;
    if let Some(name) = mirrored.iter().find(|name| !mounts(&holder.job, name)) {
        let text = format!(
            "`{service}` stores the volumes that it shares, but does not mount the mirrored volume {name}"
        );
        return holder.node.at.refuse(text, format!("mount {name} in `{service}` too"));
    }
    if holder.count(project) > 1 {
        let text = format!("`{service}` stores a volume with `copies: 2`, so it can have only one replica");
        return holder.node.at.refuse(text, "remove `copies`, or run one replica");
    }
    Ok(())
}

/// Lets a member of a group with mirrored volumes fail over with them.
pub(super) fn adapt(service: &mut Service<'_>, holder: &str, project: &Project<'_>) -> Result {
    let at = service.node.at.clone();
    if let Some(tie) = service.node_paths(project).first() {
        let text = format!("{} ties `{}` to one node, so it cannot use `copies: 2`", tie.path, service.name);
        return at.refuse(
            text,
            "use a named volume, or add `x-covey: { paths: per-node }` if every node has this path",
        );
    }
    let is_holder = service.job.name == holder;
    service.remark_on_mirroring(is_holder);
    let volumes = service.job.document.pointer_mut("/task/volumes").and_then(Value::as_array_mut);
    for volume in volumes.into_iter().flatten().filter_map(Value::as_object_mut) {
        volume.remove("stay");
        if !is_holder {
            volume.remove("copies");
            volume.remove("size");
        }
    }
    if !is_holder {
        let text =
            format!("keeps its volumes in the disk image of {holder}, whose volumes set `copies` and `size`");
        service.remark_that_it(&at, &text);
    }
    Ok(())
}
