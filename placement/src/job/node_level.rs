//! Which versions of covey can run the tasks of a job.

use super::{Job, Kind, Probe, container::Container};

/// The ledger level of the first nodes that can run the job's tasks, and what older ones lack.
pub(crate) fn needed_level(job: &Job) -> Option<(u32, &'static str)> {
    let any = |has: fn(&Container) -> bool| job.templates().any(|task| has(&task.container));
    let has_identity = any(|it| it.identity.is_some() || it.volumes.iter().any(|volume| volume.no_links));
    let mut checks = job.templates().flat_map(|task| [&task.health, &task.ready, &task.startup]).flatten();
    let has_host = checks.any(|check| matches!(check.probe, Probe::Http { host: Some(_), .. }));
    let features = [
        (has_host, 9, "`host` in health checks"),
        (has_identity, 8, "`identity` and `no_links`"),
        (any(|it| !it.files.is_empty() || it.images().next().is_some()), 6, "files and secrets"),
        (job.task.container.stack.is_some(), 6, "stacks"),
        (any(has_level_6_settings), 6, "the newer keys of tasks"),
        (job.lease_ms.is_some(), 5, "strict singletons"),
        (job.stop_after_ms.is_some(), 5, "`stop_after`"),
        (job.kind == Kind::Alloc, 3, "allocs"),
    ];
    features.into_iter().find_map(|(is_used, level, feature)| is_used.then_some((level, feature)))
}

/// An older node would run the task without them.
fn has_level_6_settings(it: &Container) -> bool {
    let texts = [&it.hostname, &it.stop_signal, &it.volumes_of];
    it.args.is_some()
        || it.init
        || it.read_only
        || texts.iter().any(|text| text.is_some())
        || !(it.hosts.is_empty() && it.sysctls.is_empty() && it.depends_on.is_empty())
}
