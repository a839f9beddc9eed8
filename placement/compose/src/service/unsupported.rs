//! Service keys that have no equivalent in a job.

use crate::{
    message::{Message, Result},
    yaml::Node,
};

/// Keys that can be ignored without breaking the container, each with what covey does instead.
const NO_EFFECT: [(&str, &str); 6] = [
    ("attach", "`covey logs` shows the output of a service"),
    (
        "pull_policy pull_refresh_after",
        "an image is pulled if no node has it, with `always`, or by `covey image pull`",
    ),
    ("external_links", "other jobs are reached by their names"),
    (
        "memswap_limit mem_swappiness oom_kill_disable oom_score_adj cpu_shares cpu_count cpu_percent \
         cpu_rt_runtime cpu_rt_period cpuset blkio_config storage_opt",
        "covey has `cpus`, `mem_limit` and `mem_reservation`, and measures what a task needs",
    ),
    ("develop", "`covey run` again sends what has changed"),
    (
        "annotations label_file domainname mac_address cgroup cgroup_parent isolation credential_spec userns_mode",
        "",
    ),
];

/// Keys that a container depends on but covey does not support, each with an alternative.
const IMPOSSIBLE: [(&str, &str); 5] = [
    ("pid ipc uts", "every task has its own; `[[task.process]]` runs several programs in one task"),
    ("runtime", "covey is its own runtime; `gpus` asks for a GPU"),
    ("device_cgroup_rules", "name the devices in `devices`"),
    ("use_api_socket", "covey runs containers without Docker"),
    ("provider models", "run it as a service with an `image`"),
];

/// Returns a note for a key that has no effect, or `None` if its value matches what covey does anyway.
///
/// # Errors
/// Fails if the key is unknown or requires something that covey cannot do.
pub(super) fn check_unsupported_key(key: &str, node: &Node) -> Result<Option<Message>> {
    let find = |table: &[(&str, &'static str)]| {
        table.iter().find(|(keys, _)| keys.split_whitespace().any(|known| known == key)).map(|(_, way)| *way)
    };
    let is_usual = matches!(node.as_text(), Some("false" | "" | "private" | "runc"));
    match (find(&NO_EFFECT), find(&IMPOSSIBLE)) {
        (None, None) => {
            let hint = "check the spelling; keys of a job file belong below `x-covey:`";
            node.at.refuse(format!("`{key}` is not a key of a Compose service"), hint)
        }
        _ if is_usual => Ok(None),
        (Some(""), _) => Ok(Some(node.at.says(format!("`{key}` has no effect here")))),
        (Some(way), _) => Ok(Some(node.at.says(format!("`{key}` has no effect here: {way}")))),
        (_, Some(way)) => node.at.refuse(format!("covey does not support `{key}`"), way),
    }
}
