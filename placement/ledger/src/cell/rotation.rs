//! Rotation replaces the cell's certificate authority while the cell runs (PROTOCOL rotation-stages,
//! key-outside-ledger, old-credentials, reseal). The ledger never contains either authority's private key.

use std::{collections::BTreeSet, sync::Arc};

use model::{
    error::Refusal,
    ids::{CellId, NodeId, Principal},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Answer, Command, Ledger, Sealed,
    answer::{CHANGED, UNCHANGED, store},
    context::Context,
    level::LEVEL_2_1,
};

/// The valid range of `Rotation::grace_ms`. Connected users need a moment to get new certificates, and a
/// node's certificate is only guaranteed to last three more days.
const GRACE_RANGE_MS: std::ops::RangeInclusive<u64> = 1_000..=48 * 3_600_000;

/// Everything that a node needs to know about the latest rotation.
#[serde_with::apply(BTreeSet => #[serde(default, skip_serializing_if = "BTreeSet::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The index of the entry that started the rotation.
    pub id: u64,
    pub by: Option<Principal>,
    /// When the rotation started, in milliseconds since 1970.
    pub started_ms: u64,
    pub stage: RotationStage,
    /// When the current stage began, in milliseconds since 1970.
    pub stage_ms: u64,
    /// The minimum duration of the `Switch` stage, which gives users time to connect.
    pub grace_ms: u64,
    /// The fingerprint of the authority that is replaced.
    pub old: CellId,
    /// The new authority, once the placer has created it.
    pub new: Option<NewAuthority>,
    /// The nodes that have not completed this stage.
    pub waiting: BTreeSet<NodeId>,
    /// The nodes that are not known to have a certificate of the new authority.
    pub behind: BTreeSet<NodeId>,
    /// The nodes that were behind at the end of this or an earlier rotation. They need a token to return.
    pub missed: BTreeSet<NodeId>,
}

/// The stage of a rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RotationStage {
    /// Nodes get certificates from the new authority, and voters get its key. The old authority is still in
    /// use.
    Prepare,
    /// Nodes use the new authority, and still accept the old one. Users get new certificates, and values are sealed again.
    Switch,
    /// The old authority is not accepted any more.
    Done,
}

/// The public part of an authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewAuthority {
    pub fingerprint: CellId,
    /// The authority's certificate, in PEM.
    pub certificate: String,
}

/// A step of a rotation. Admins propose `Start`, `Finish` and `Dismiss`, and the placer proposes the rest. A step that
/// names a stale rotation or authority has no effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RotationStep {
    /// Begins the stage `Prepare`.
    Start { old: CellId, grace_ms: u64 },
    /// Shortens the grace period to its minimum.
    Finish,
    /// Forgets the nodes that may have kept the key, without a rotation.
    Dismiss,
    /// Announces the new authority. A placer that lacks the key of an earlier offer replaces that offer.
    Offer { id: u64, new: NewAuthority },
    /// These nodes have completed the stage.
    Reached { new: CellId, stage: RotationStage, nodes: BTreeSet<NodeId> },
    /// Begins the `Switch` stage and revokes all join and login tokens.
    Switch { new: CellId },
    /// Replaces sealed values, identified by `Sealed::id`. A value that has changed in the meantime has a
    /// different id and is left alone.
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

    /// Returns when the grace period ends, in milliseconds since 1970, or `None` outside the `Switch` stage.
    pub fn grace_ends_ms(&self) -> Option<u64> {
        (self.stage == RotationStage::Switch).then(|| self.stage_ms.saturating_add(self.grace_ms))
    }
}

impl Ledger {
    /// Returns the rotation in progress, if any.
    pub fn running_rotation(&self) -> Option<&Rotation> {
        self.rotation.as_deref().filter(|rotation| rotation.is_running())
    }

    /// The members that need a token to return, because they have missed a rotation.
    pub fn missed_rotation(&self) -> BTreeSet<NodeId> {
        let missed = self.rotation.iter().flat_map(|rotation| &rotation.missed);
        missed.copied().filter(|node| self.roster.contains_key(node)).collect()
    }

    /// Records that a node stops being a full node. Any full node may have been given the key, as a voter or as a spare.
    pub(crate) fn note_former_key_holder(&mut self, name: &str) {
        if self.level >= LEVEL_2_1 {
            self.former_key_holders.insert(name.to_owned(), self.applied);
        }
    }

    /// Rejects a value that is sealed to the authority that the last rotation retired, because nobody could
    /// decrypt it.
    pub(crate) fn check_sealed(&self, command: &Command) -> Result<(), Refusal> {
        let retired = self.rotation.as_ref().filter(|rotation| !rotation.is_running());
        if retired.is_some_and(|rotation| command.sealed().iter().any(|it| it.authority == rotation.old)) {
            return Err(Refusal::conflict(
                "the cell's authority was replaced just now",
                "repeat the command",
            ));
        }
        Ok(())
    }

    pub(crate) fn step_rotation(&mut self, at: &Context<'_>, step: &RotationStep) -> Result<Answer, Refusal> {
        let mut rotation = match (step, self.rotation.as_deref()) {
            (RotationStep::Start { old, grace_ms }, _) => return self.start_rotation(at, old, *grace_ms),
            (RotationStep::Dismiss, _) => {
                let forgotten = std::mem::take(&mut self.former_key_holders);
                return Ok(Answer::done(!forgotten.is_empty()));
            }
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
                // Nodes that joined during the rotation got their certificates from the old authority.
                let joined = self.roster.iter().filter(|(_, member)| member.admitted > rotation.id);
                rotation.behind.extend(joined.map(|(node, _)| *node).collect::<Vec<_>>());
                rotation.stage = RotationStage::Switch;
                rotation.stage_ms = at.ms;
                rotation.waiting = members();
                // The tokens' secrets may have been sent to whoever holds the old key.
                self.tokens.retain(|_, token| token.is_for_metrics);
                self.sign_out_all_browsers();
            }
            RotationStep::Reseal { new, values } if is_at(new, RotationStage::Switch) => {
                return Ok(Answer::done(self.reseal(&rotation.old, values)));
            }
            RotationStep::End { new }
                if is_at(new, RotationStage::Switch) && self.sealed_to(&rotation.old).next().is_none() =>
            {
                rotation.missed.append(&mut rotation.behind);
                rotation.missed.retain(|node| self.roster.contains_key(node));
                // A node that left during the rotation may have the new key.
                self.former_key_holders.retain(|_, left| *left >= rotation.id);
                rotation.stage = RotationStage::Done;
                rotation.stage_ms = at.ms;
                rotation.waiting.clear();
            }
            _ => {}
        }
        Ok(store(&mut self.rotation, Some(Arc::new(rotation))))
    }

    fn start_rotation(&mut self, at: &Context<'_>, old: &CellId, grace_ms: u64) -> Result<Answer, Refusal> {
        if !GRACE_RANGE_MS.contains(&grace_ms) {
            return Err(Refusal::invalid("the grace period of a rotation must be from 1 s to 48 h"));
        }
        if let Some(running) = self.running_rotation() {
            let by = running.by.as_ref().map_or("covey", |by| &by.0);
            let hint = "`covey cell rotate --finish` waits for it to end; then you can start another";
            return Err(Refusal::conflict(format_args!("a rotation that {by} has started is running"), hint));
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
