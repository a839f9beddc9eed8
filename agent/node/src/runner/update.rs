//! Changes the limits and the files of a running container.

use agent_core::event::{Event, RunEvent, UpdateRun};
use model::{error::Refusal, job::Kind, resources::CPU};
use tokio::task::spawn_blocking;

use super::{Runner, prepare};
use crate::machine::cgroup_band;

impl Runner {
    /// Applies new limits and files to a running container in the background, and reports the result as
    /// `RunEvent::Updated`.
    pub fn update(&self, update: UpdateRun) {
        let containers = self.containers.clone();
        let node = self.node.clone();
        let UpdateRun { run, version, from, to } = update;
        tokio::spawn(async move {
            let shared = containers.clone();
            let old_files = from.container.files.clone();
            let has_new_files = to.container.files != old_files;
            if has_new_files
                && let result @ Err(_) = shared.change_files(run, to.container.files.clone()).await
            {
                return node.tell(Event::Run { run, event: RunEvent::Updated { version, result } });
            }
            let done = spawn_blocking(move || {
                if to.kind == Kind::Alloc {
                    let limited = containers.tree.limit_group(
                        cgroup_band(to.band),
                        &run.generation.to_string(),
                        to.request.get(CPU),
                    );
                    return limited.map_err(Refusal::failed).inspect_err(|e| tracing::warn!("{run}: {e}"));
                }
                let new_oom_score = Some(prepare::oom_score(&containers, &to))
                    .filter(|score| *score != prepare::oom_score(&containers, &from));
                let [mut from, mut to_limits] = [&from, &to].map(|spec| prepare::limits(&containers, spec));
                // If either the old or the new limits contain an IO limit, both need the disk, so that the
                // limit can be set or removed.
                let disk = from.io.disk.or(to_limits.io.disk);
                from.io.disk = disk;
                to_limits.io.disk = disk;
                let bundle = containers.bundle(run);
                let config = bundle.config().map_err(Refusal::failed)?;
                let cgroup = containers.tree.with_io(config.cgroup, &to_limits);
                cgroup.change_limits(&from, &to_limits).map_err(Refusal::failed)?;
                containers.update_share(run, prepare::max_processes(&to));
                if let Some(score) = new_oom_score {
                    cgroup.change_oom_score(score);
                }
                // As at the start, a quota error is not fatal: the disk usage is measured instead, and the
                // other limits have changed.
                if let Err(error) = containers.resize_layer(&bundle, config.project, &to) {
                    tracing::warn!("{run}: its quota cannot be changed: {error}");
                }
                if let Err(error) = bundle.change_limits(&cgroup, &to_limits) {
                    tracing::warn!("cannot record the new limits of {run}: {error}");
                }
                Ok(())
            });
            let result = done.await.unwrap_or_else(|_| Err(Refusal::failed("the change was interrupted")));
            if has_new_files
                && result.is_err()
                && let Err(why) = shared.change_files(run, old_files).await
            {
                tracing::warn!("{run} keeps the files of version {}: {why}", version.number);
            }
            node.tell(Event::Run { run, event: RunEvent::Updated { version, result } });
        });
    }
}
