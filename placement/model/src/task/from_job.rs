//! Builds a task's specification from its job.

use std::collections::BTreeMap;

use super::{InAlloc, TaskSpec, gang::Attempt};
use crate::{
    ids::JobKey,
    job::{Job, Kind, UnresolvedImage},
    sizing::Sizing,
};

impl Job {
    /// The specification that a node needs to run an index. `images` maps references to digests, from the submission.
    /// `restart_at` is the ledger index of the last requested restart, 0 for none.
    pub fn task_spec(
        &self,
        index: u32,
        key: &JobKey,
        images: &BTreeMap<String, String>,
        restart_at: u64,
    ) -> Result<TaskSpec, UnresolvedImage> {
        let mut task = self.template(index).clone();
        task.container.container_ports = task.fixed_ports();
        let is_alloc = self.kind == Kind::Alloc;
        let pinned = images
            .get(&task.image)
            .cloned()
            .or(is_alloc.then(String::new))
            .ok_or_else(|| UnresolvedImage { image: task.image.clone() })?;
        Ok(TaskSpec {
            job: key.clone(),
            kind: if self.kind.is_service() { Kind::Service } else { self.kind },
            count: self.count,
            band: self.band,
            priority: self.priority,
            digest: pinned,
            image: task.image,
            command: task.command,
            env: task.env,
            request: task.request,
            sizing: Sizing::new(task.automatic),
            ports: task.ports,
            grace_ms: task.grace_ms,
            settle_ms: task.settle_ms,
            health: task.health,
            ready: task.ready,
            container: task.container,
            // Batch and free tasks can take anything that is not reserved, so with estimation an idle alloc
            // in these bands would hold nothing.
            estimate: task.estimate && (!is_alloc || self.band.is_prod()),
            restart_at,
            retries: self.retries,
            gang: self.gang.then(Attempt::default),
            watch_ms: self.update.watch_ms,
            lease_ms: self.lease_ms,
            ceilings: None,
            gate: self.update.gate.clone(),
            alloc: self.alloc.clone().map(|set| Box::new(InAlloc { set, ..InAlloc::default() })),
        })
    }
}
