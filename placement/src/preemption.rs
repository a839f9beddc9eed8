//! What placer and node agree on when a task takes the place of tasks of lower priority (docs/protocol.md, Preemption).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ids::{Generation, TaskKey},
    job::Band,
};

/// Victims of one offer.
pub const MAX_VICTIMS: usize = 256;

/// A copy that has to leave its node before an offered task can start there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Victim {
    pub key: TaskKey,
    pub generation: Generation,
    /// It does not end with the offer, since the `max_unavailable` of its job is spent. The placer stops it later.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub deferred: bool,
}

/// Whether a task of this priority may end another: only one of strictly lower priority, and never production or
/// monitoring.
pub fn may_preempt(priority: u32, victim_band: Band, victim_priority: u32) -> bool {
    !victim_band.is_prod() && victim_priority < priority
}
