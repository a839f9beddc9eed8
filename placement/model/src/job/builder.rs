//! The job in which the images of a stack are built (docs/builds.md). Its task is treated as hostile.

use serde_json::{Value, json};

use super::{Band, Job};
use crate::image::{ARCH, Architecture};

/// The name of the volume with the layer cache. It differs from the names that Compose files use, because a service
/// takes over its stack's volume of the same name.
pub const CACHE_VOLUME: &str = "covey-build-cache";
/// The size of the layer cache.
pub const CACHE_BYTES: u64 = 10 << 30;
/// Where the node writes a base image, as an OCI archive.
pub const BASE_ARCHIVE: &str = "/cache/base.tar";
/// Where the node reads the built image, as an OCI layout.
pub const RESULT_DIRECTORY: &str = "/cache/result";

/// Ends once the client has not touched the file for two minutes. A job's command spells a dollar as `$$`.
const WAIT: &str = "mkdir -p /tmp; touch /tmp/alive; \
    while test $$(($$(date +%s) - $$(stat -c %Y /tmp/alive || echo 0))) -lt 120; do sleep 2; done";

/// Returns the name of a stack's build job.
pub fn name(stack: &str) -> String {
    format!("{stack}-covey-build")
}

/// Returns the document of a stack's build job. The task only waits for the commands of its client.
pub fn document(stack: &str, image: &str, architecture: Architecture) -> Value {
    let cache = json!({
        "name": CACHE_VOLUME, "path": "/cache", "size": format!("{}GiB", CACHE_BYTES >> 30),
        "of_stack": true, "on_node_loss": "empty",
    });
    json!({
        "name": name(stack), "kind": "batch", "band": Band::Batch.as_str(),
        "stack": stack, "one_off": true, "builder": true,
        // A hostile step can keep the file fresh.
        "deadline": "6h",
        "require": [format!("{ARCH}={}", architecture.name())],
        "task": {
            "image": image, "command": ["sh", "-c", WAIT], "init": true, "grace": "1s",
            // The node lowers this limit to its own memory, and to the quota. The request still follows the use.
            "memory": {"max": "1TiB"},
            "volumes": [cache],
        },
    })
}

/// Whether `job` was parsed from a result of [`document`], and so has no access to anything else.
pub(super) fn is_unchanged(job: &Job, submitted: &Value) -> bool {
    let Some(stack) = &job.task.container.stack else { return false };
    Architecture::ALL.into_iter().any(|it| document(stack, &job.task.image, it) == *submitted)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;

    use super::*;
    use crate::job::{
        confine::{Confinement, confine},
        document::merge,
        network::{Destination, Group},
    };

    fn build() -> Value {
        document("shop", "buildah:1", Architecture::Amd64)
    }

    #[test]
    fn a_build_reaches_only_the_outside() {
        let job = Job::from_submission(&build()).unwrap();
        let group = Group::of("ann", &job.task.container);
        assert!(group.networks.is_empty() && !group.internal);
        assert_eq!(group.confined_to, Some([Destination::Outside].into()));
    }

    #[test]
    fn a_build_gets_nothing_else() {
        for patch in [
            json!({"identity": true}),
            json!({"name": "shop-db"}),
            json!({"networks": ["default"]}),
            json!({"task": {"network": "host"}}),
            json!({"task": {"privileges": {"host_users": true}}}),
        ] {
            let mut changed = build();
            merge(&mut changed, patch);
            assert!(Job::from_submission(&changed).is_err(), "{changed}");
        }
    }

    #[test]
    fn a_copy_can_build() {
        let mut confined = build();
        let jobs = BTreeSet::new();
        confine(&mut confined, &Confinement { stack: "shop", original: "real", allow: &[], jobs: &jobs });
        assert_eq!(confined, build());
    }
}
