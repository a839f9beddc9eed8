//! The parts of a job that every user may see.
//!
//! A new field in one of these types does not compile until it is listed here. If the field can reveal the job's environment,
//! command or files, put it directly into `JobDetails` instead, where it is hidden by default.

use std::collections::BTreeMap;

use model::{
    ids::{Generation, Uid, Version},
    resources::Resources,
    task::ResourcePressure,
};

use super::{
    Coverage, OpenEnum,
    cell::freeze::Frozen,
    job::{JobSummary, JobUpdate, Settled, Unavailable},
    schedule::{JobSchedule, ScheduledRun, SkippedTimes},
    task::{Exit, Task},
};
use crate::ReadVersion;

/// A type whose fields are all allowed in the public view, at every depth.
pub(super) trait Public {}

/// Returns `part` unchanged. The call compiles only if every user may see all of `part`.
pub(super) fn public<T: Public>(part: T) -> T {
    part
}

/// Implements [`Public`] for structs, and checks that each list of fields is complete and contains only public types.
macro_rules! public_fields {
    ($($type:ident { $($field:ident),* })*) => {
        $(
            impl Public for $type {}
            const _: fn($type) -> $type = |part| $type { $($field: public(part.$field)),* };
        )*
    };
}

public_fields! {
    Coverage { stale, missing, removed, frozen }
    Frozen { since, until, by }
    JobSummary {
        name, owner, uid, band, priority, kind, count, running, pending, stopped, version, state, reason,
        labels, published, excluded, created, changed, ready, restarts, image, urls, cell_addresses, stack,
        pruned, backup_problem, release, failed_release, copy_of, is_preview
    }
    ReadVersion { uid, version, revision }
    Task {
        job, owner, index, uid, generation, state, stopped, node, pid, ports, address, alloc, restarts,
        version, image, healthy, ready, settling_ms, since, reason, exit, request, limit, automatic,
        reservation, usage, pressure, oom_kills, condition, symptom
    }
    ResourcePressure {
        memory_peak_bytes, io_bytes_per_second, throttled_permille, waits_for_cpu_permille,
        waits_for_memory_permille, waits_for_io_permille
    }
    Settled { state, reason }
    JobUpdate { from, to, state, text, why, failed, stage, stages, released, until, unavailable }
    Unavailable { max, now, by }
    JobSchedule { cron, timezone, paused, next, runs, skipped }
    ScheduledRun { job, number, time, manual, version, state, reason, delay_ms, duration_ms }
    SkippedTimes { first, last, reason }
    Exit { code, signal, cause }
}

impl Public for bool {}
impl Public for i32 {}
impl Public for u16 {}
impl Public for u32 {}
impl Public for u64 {}
impl Public for usize {}
impl Public for String {}
impl Public for Generation {}
impl Public for Resources {}
impl Public for Uid {}
impl Public for Version {}
impl<T: Copy> Public for OpenEnum<T> {}
impl<T: Public> Public for Box<T> {}
impl<T: Public> Public for Option<T> {}
impl<T: Public> Public for Vec<T> {}
impl<T: Public> Public for BTreeMap<String, T> {}
