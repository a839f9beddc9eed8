//! Notes about the options of a GPU request that covey ignores.

use super::Project;
use crate::{message::Result, yaml::Node};

pub(super) fn note_ignored(service: &Node, project: &mut Project<'_>) -> Result {
    let reserved = || service.get("deploy")?.get("resources")?.get("reservations")?.get("devices");
    for requests in service.get("gpus").into_iter().chain(reserved()) {
        for request in requests.items()?.iter().filter(|request| request.as_text().is_none()) {
            note_gpu_options(request, project)?;
        }
    }
    Ok(())
}

fn note_gpu_options(request: &Node, project: &mut Project<'_>) -> Result {
    for (key, node) in request.keys()? {
        let is_honoured = match key {
            "count" => true,
            "driver" => node.text()? == "nvidia",
            "capabilities" => node.items()?.iter().any(|item| item.as_text() == Some("gpu")),
            _ => false,
        };
        if !is_honoured {
            project
                .note(&node.at, format!("`{key}` has no effect here: covey chooses among the node's GPUs"));
        }
    }
    Ok(())
}
