//! The state of members, as members exchange it.

use foca::{Member, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::peer::Peer;

/// One member's state, as seen by another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberState {
    pub peer: Peer,
    /// SWIM's incarnation: how often the member has refuted a suspicion.
    pub incarnation: u16,
    pub health: Health,
}

/// The health of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    Alive,
    Suspect,
    Dead,
}

/// The messages on a `StateSync` stream. The initiator sends `Compare`, and the peer responds with `Same` or
/// `Members`. After `Members`, the initiator sends its own `Members`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StateSync {
    /// `Membership::digest` in 16 hex digits, since JSON readers round large numbers.
    Compare {
        digest: String,
    },
    Same,
    Members {
        members: Vec<MemberState>,
    },
}

impl From<&Member<Peer>> for MemberState {
    fn from(member: &Member<Peer>) -> MemberState {
        let health = match member.state() {
            State::Alive => Health::Alive,
            State::Suspect => Health::Suspect,
            State::Down => Health::Dead,
        };
        MemberState { peer: *member.id(), incarnation: member.incarnation(), health }
    }
}

impl From<MemberState> for Member<Peer> {
    fn from(seen: MemberState) -> Member<Peer> {
        let state = match seen.health {
            Health::Alive => State::Alive,
            Health::Suspect => State::Suspect,
            Health::Dead => State::Down,
        };
        Member::new(seen.peer, seen.incarnation, state)
    }
}
