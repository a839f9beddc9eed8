//! The preemption rules that the placer and the nodes share (docs/protocol.md, Preemption).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ids::{Generation, TaskKey},
    job::Band,
};

/// Maximum number of victims per offer.
pub const MAX_VICTIMS: usize = 256;

/// A copy that has to leave its node before an offered task can start there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Victim {
    pub key: TaskKey,
    pub generation: Generation,
    /// Whether the victim keeps running for now, because its job's `max_unavailable` is spent. The placer
    /// stops it later.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deferred: bool,
}

/// Whether a task of this priority may preempt another. The victim must have a strictly lower priority, and
/// must not be production or monitoring.
pub fn may_preempt(priority: u32, victim_band: Band, victim_priority: u32) -> bool {
    !victim_band.is_prod() && victim_priority < priority
}
