//! What the placer and the nodes tell each other about the members of a gang (PROTOCOL gang-barrier).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::Generation;

/// Identifies the copies that run together. It is the same for all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Attempt {
    /// The number of earlier attempts whose end the ledger has recorded.
    pub number: u32,
    /// The first generation of the plan that placed the members. A number is used twice if all members were lost
    /// before the placer heard of them.
    pub placed: Generation,
}

/// A member of a gang, as its node reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GangReport {
    pub attempt: Attempt,
    /// The job's count when the member was offered.
    pub size: u32,
    pub phase: GangPhase,
}

/// How far a member has got towards the common start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum GangPhase {
    /// The member still lacks room, its image, its files or the names of the other members.
    Preparing,
    /// The member waits only for the placer.
    Prepared,
    /// The placer has let the member start.
    Released,
}
