//! Rotations: the cell replaces its certificate authority while it runs (PROTOCOL 290 to 297). The ledger has no private key of either
//! authority.

use alloc::{
    collections::BTreeSet,
    string::{String, ToString},
    sync::Arc,
    vec::Vec,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Answer, Command, Ledger, Refusal, Rejection, Sealed,
    apply::{CHANGED, Context, UNCHANGED, store},
};
use crate::ids::{CellId, NodeId, Principal};

/// Allowed values of [`Rotation::grace_ms`]. Connected users need a moment, and each certificate of a node has three days left.
const GRACE_RANGE_MS: core::ops::RangeInclusive<u64> = 1_000..=48 * 3_600_000;

/// The newest rotation: all that a node has to know of it.
#[serde_with::apply(BTreeSet => #[serde(default, skip_serializing_if = "BTreeSet::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The index of the entry that has started it.
    pub id: u64,
    pub by: Option<Principal>,
    /// Milliseconds since 1970.
    pub started_ms: u64,
    pub stage: RotationStage,
    /// When that stage began, in milliseconds since 1970.
    pub stage_ms: u64,
    /// How long the stage `Switch` lasts at least, so that users can connect.
    pub grace_ms: u64,
    /// The fingerprint of the authority that is replaced.
    pub old: CellId,
    /// None: the placer has not made it yet.
    pub new: Option<NewAuthority>,
    /// The nodes that have not completed this stage.
    pub waiting: BTreeSet<NodeId>,
    /// The nodes that are not known to have a certificate of the new authority.
    pub behind: BTreeSet<NodeId>,
    /// The nodes that were behind at the end of this or an earlier rotation. They need a token to return.
    pub missed: BTreeSet<NodeId>,
}

/// How far a rotation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RotationStage {
    /// Nodes get certificates of the new authority, and voters its key. They still use the old one.
    Prepare,
    /// Nodes use the new authority, and still accept the old one. Users get new certificates, and values are sealed again.
    Switch,
    /// The old authority is not accepted any more.
    Done,
}

/// The public part of an authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAuthority {
    pub fingerprint: CellId,
    /// PEM.
    pub certificate: String,
}

/// An entry about a rotation. Admins propose the first two, the placer all others. One that names another rotation or authority than the
/// present one changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RotationStep {
    /// Begins the stage `Prepare`.
    Start { old: CellId, grace_ms: u64 },
    /// Shortens the grace period to its minimum.
    Finish,
    /// Names the new authority. A placer without the key of an earlier offer replaces it.
    Offer { id: u64, new: NewAuthority },
    /// These nodes have completed the stage.
    Reached { new: CellId, stage: RotationStage, nodes: BTreeSet<NodeId> },
    /// Begins the stage `Switch`, and ends all tokens for joins and logins.
    Switch { new: CellId },
    /// Replaces values by their [`Sealed::id`]. One that was set meanwhile has another id, and stays.
    Reseal { new: CellId, values: Vec<(String, Sealed)> },
    /// Begins the stage `Done`, unless a value is still sealed to the old authority.
    End { new: CellId },
}

impl Rotation {
    /// Whether the old authority is still accepted.
    pub fn is_running(&self) -> bool {
        self.stage != RotationStage::Done
    }

    /// The fingerprint of the new authority, once there is one.
    pub fn new_fingerprint(&self) -> Option<&CellId> {
        self.new.as_ref().map(|new| &new.fingerprint)
    }

    /// Whether the cell accepts this authority now.
    pub fn accepts(&self, authority: &CellId) -> bool {
        self.new_fingerprint() == Some(authority) || self.is_running() && self.old == *authority
    }

    /// When the grace period ends, in milliseconds since 1970. None: it has not begun, or the rotation is done.
    pub fn grace_ends_ms(&self) -> Option<u64> {
        (self.stage == RotationStage::Switch).then(|| self.stage_ms.saturating_add(self.grace_ms))
    }
}

impl Ledger {
    /// The rotation, unless it is done.
    pub fn running_rotation(&self) -> Option<&Rotation> {
        self.rotation.as_deref().filter(|rotation| rotation.is_running())
    }

    /// The members that need a token to return, because they have missed a rotation.
    pub fn missed_rotation(&self) -> BTreeSet<NodeId> {
        let missed = self.rotation.iter().flat_map(|rotation| &rotation.missed);
        missed.copied().filter(|node| self.roster.contains_key(node)).collect()
    }

    /// Refuses a value that is sealed to the authority which the last rotation has retired: nobody could open it.
    pub(super) fn check_sealed(&self, command: &Command) -> Result<(), Rejection> {
        let retired = self.rotation.as_ref().filter(|rotation| !rotation.is_running());
        if retired.is_some_and(|rotation| command.sealed().iter().any(|it| it.authority == rotation.old)) {
            return Err(RotationReason::RetiredAuthority.into());
        }
        Ok(())
    }

    pub(super) fn step_rotation(
        &mut self,
        at: &Context<'_>,
        step: &RotationStep,
    ) -> Result<Answer, Rejection> {
        let mut rotation = match (step, self.rotation.as_deref()) {
            (RotationStep::Start { old, grace_ms }, _) => return self.start_rotation(at, old, *grace_ms),
            (_, Some(rotation)) => rotation.clone(),
            (_, None) => return Ok(UNCHANGED),
        };
        let offered = rotation.new_fingerprint().cloned();
        let present = rotation.stage;
        let is_at = |new: &CellId, stage| offered.as_ref() == Some(new) && present == stage;
        let members = || self.roster.keys().copied().collect::<BTreeSet<_>>();
        match step {
            RotationStep::Finish if rotation.is_running() => rotation.grace_ms = *GRACE_RANGE_MS.start(),
            RotationStep::Offer { id, new } if *id == rotation.id && present == RotationStage::Prepare => {
                rotation.new = Some(new.clone());
                rotation.waiting = members();
                rotation.behind = members();
            }
            RotationStep::Reached { new, stage, nodes } if is_at(new, *stage) => {
                for set in [&mut rotation.waiting, &mut rotation.behind, &mut rotation.missed] {
                    set.retain(|node| !nodes.contains(node));
                }
            }
            RotationStep::Switch { new } if is_at(new, RotationStage::Prepare) => {
                // They have joined with a certificate of the old authority.
                let joined = self.roster.iter().filter(|(_, member)| member.admitted > rotation.id);
                rotation.behind.extend(joined.map(|(node, _)| *node).collect::<Vec<_>>());
                rotation.stage = RotationStage::Switch;
                rotation.stage_ms = at.ms;
                rotation.waiting = members();
                // Their secrets may have been sent to whoever has the old key.
                self.tokens.retain(|_, token| token.is_for_metrics);
            }
            RotationStep::Reseal { new, values } if is_at(new, RotationStage::Switch) => {
                return Ok(Answer::done(self.reseal(&rotation.old, values)));
            }
            RotationStep::End { new }
                if is_at(new, RotationStage::Switch) && self.sealed_to(&rotation.old).next().is_none() =>
            {
                rotation.missed.append(&mut rotation.behind);
                rotation.missed.retain(|node| self.roster.contains_key(node));
                rotation.stage = RotationStage::Done;
                rotation.stage_ms = at.ms;
                rotation.waiting.clear();
            }
            _ => {}
        }
        Ok(store(&mut self.rotation, Some(Arc::new(rotation))))
    }

    fn start_rotation(&mut self, at: &Context<'_>, old: &CellId, grace_ms: u64) -> Result<Answer, Rejection> {
        if !GRACE_RANGE_MS.contains(&grace_ms) {
            return Err(RotationReason::BadGrace.into());
        }
        if let Some(running) = self.running_rotation() {
            let by = running.by.as_ref().map_or("covey", |by| &by.0);
            return Err(RotationReason::Running { by: by.to_string() }.into());
        }
        let members: BTreeSet<NodeId> = self.roster.keys().copied().collect();
        self.rotation = Some(Arc::new(Rotation {
            id: at.index,
            by: at.by.cloned(),
            started_ms: at.ms,
            stage: RotationStage::Prepare,
            stage_ms: at.ms,
            grace_ms,
            old: old.clone(),
            new: None,
            waiting: members.clone(),
            behind: members,
            missed: self.missed_rotation(),
        }));
        Ok(CHANGED)
    }
}

/// Why the ledger rejects a rotation, or a value that a rotation has made unreadable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RotationReason {
    RetiredAuthority,
    BadGrace,
    Running { by: String },
}

impl RotationReason {
    pub(crate) fn refusal(&self) -> Refusal {
        match self {
            Self::RetiredAuthority => {
                Refusal::conflict("the cell's authority was replaced just now", "repeat the command")
            }
            Self::BadGrace => Refusal::invalid("the grace period of a rotation is from 1 s to 48 h"),
            Self::Running { by } => {
                let hint = "`covey cell rotate --finish` waits for its end; then another one can begin";
                Refusal::conflict(format_args!("a rotation that {by} has started is running"), hint)
            }
        }
    }
}
