//! Upgrades of the cell's agents (docs/upgrades.md). The ledger records which binary an admin chose and whose
//! turn it is. This lets a new placer continue an upgrade, and ensures that no node runs a binary merely
//! because another node asks it to (PROTOCOL upgrade-turn).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use model::{
    error::Refusal,
    ids::{NodeId, Principal},
    image::Architecture,
    util::text::{list, truncate},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Answer, Ledger, UnknownFields,
    answer::{CHANGED, UNCHANGED},
    context::Context,
    wording::excerpt,
};

const MAX_REASON_BYTES: usize = 600;

/// A version of covey, with one binary for each architecture.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Release {
    pub version: String,
    /// The highest ledger level that the release supports.
    pub level: u32,
    pub binaries: Vec<Binary>,
    /// The binaries' signatures in minisign's format, by architecture.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<String, String>,
}

/// A covey executable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Binary {
    /// The architecture as images name it, such as `amd64`.
    pub arch: String,
    /// `sha256:` and 64 hex digits.
    pub digest: String,
    pub bytes: u64,
}

impl Release {
    /// The binary for a node with this label `arch`.
    pub fn binary_for(&self, arch: &str) -> Option<&Binary> {
        let arch = Architecture::named(arch)?;
        self.binaries.iter().find(|binary| binary.arch == arch.name())
    }
}

/// The newest upgrade.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The index of the entry that started the upgrade.
    pub id: u64,
    pub release: Release,
    /// The node that received the binaries from the client.
    pub source: Option<NodeId>,
    pub by: Option<Principal>,
    /// When the upgrade started, in milliseconds since 1970.
    pub started_ms: u64,
    pub state: UpgradeState,
    /// Why the upgrade failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<UpgradeFailure>,
    pub turn: Turn,
    /// The nodes that run the release, and have passed their watch.
    pub done: BTreeSet<NodeId>,
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// Why an upgrade has failed. Nodes are given by their names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, derive_more::Display)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeFailure {
    /// The new agents on these nodes did not pass their watch in time.
    #[display("{}: no agent became healthy within {} minutes", list(open), timeout_ms / 60_000)]
    TimedOut { open: Vec<String>, timeout_ms: u64 },
    /// A node could not switch to the new binary. `why` quotes its report.
    #[display("{node}: {why}")]
    NodeFailed { node: String, why: String },
    /// These nodes neither report to the placer nor are known to be gone.
    #[display("{}: no report has reached the placer", list(unsure))]
    NoReport { unsure: Vec<String> },
    /// Restarting the voter `next` would break the quorum, because other voters are away.
    #[display("while {next} restarts, the voters would have no majority without {}", list(away))]
    NoMajority { next: String, away: Vec<String> },
}

/// The nodes that are currently switching binaries.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Turn {
    pub nodes: BTreeSet<NodeId>,
    /// How long each new agent must run before it counts as healthy.
    pub watch_ms: u64,
}

/// Whether an upgrade is running, or how it ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeState {
    Running,
    Done,
    Failed,
    Aborted,
}

/// A step of an upgrade. `well` lists the nodes of the current turn that have passed their watch period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeStep {
    /// An admin starts an upgrade.
    Start { release: Release, source: Option<NodeId> },
    /// The placer names the next nodes.
    Turn { id: u64, well: BTreeSet<NodeId>, next: Turn },
    /// The placer ends the upgrade.
    End { id: u64, well: BTreeSet<NodeId>, failure: Option<UpgradeFailure> },
    /// An admin aborts a running or failed upgrade.
    Abort,
    /// An admin sets or removes the cell's release key.
    SetKey { key: Option<String> },
}

impl Ledger {
    /// Returns the upgrade in progress, if any.
    pub fn running_upgrade(&self) -> Option<&Upgrade> {
        self.upgrade.as_deref().filter(|upgrade| upgrade.state == UpgradeState::Running)
    }

    /// Whether it is this node's turn to change its binary.
    pub fn is_upgrading(&self, node: NodeId) -> bool {
        self.running_upgrade().is_some_and(|upgrade| upgrade.turn.nodes.contains(&node))
    }

    /// Checks that an upgrade to this release may start.
    ///
    /// # Errors
    /// Returns `conflict` if an upgrade to another release is running, or the release does not support the
    /// ledger's level.
    pub fn check_release(&self, release: &Release) -> Result<(), Refusal> {
        if release.level < self.level {
            let message = format_args!(
                "covey {} knows ledger level {}, and the cell has level {}: it could not read the ledger",
                excerpt(&release.version),
                release.level,
                self.level
            );
            return Err(Refusal::conflict(message, "a finished upgrade cannot be rolled back"));
        }
        match self.running_upgrade() {
            Some(other) if other.release != *release => Err(other.still_running_refusal()),
            _ => Ok(()),
        }
    }

    /// Raises the ledger level. This is refused while an upgrade is running, because it might be a downgrade.
    pub(crate) fn finish_upgrade(&mut self, at: &Context<'_>, level: u32) -> Result<Answer, Refusal> {
        match self.running_upgrade() {
            Some(upgrade) => Err(upgrade.still_running_refusal()),
            None => Ok(self.raise_level(level, at.ms)),
        }
    }

    pub(crate) fn step_upgrade(&mut self, at: &Context<'_>, step: &UpgradeStep) -> Result<Answer, Refusal> {
        if let UpgradeStep::SetKey { key } = step {
            let has_changed = self.settings.release_key != *key;
            self.settings.release_key.clone_from(key);
            return Ok(Answer::done(has_changed));
        }
        if let UpgradeStep::Start { release, source } = step {
            self.check_release(release)?;
            if self.running_upgrade().is_some() {
                return Ok(UNCHANGED);
            }
            self.upgrade = Some(Arc::new(Upgrade {
                id: at.index,
                release: release.clone(),
                source: *source,
                by: at.by.cloned(),
                started_ms: at.ms,
                state: UpgradeState::Running,
                reason: None,
                turn: Turn::default(),
                done: BTreeSet::new(),
                unknown_fields: UnknownFields::new(),
            }));
            return Ok(CHANGED);
        }
        let Some(upgrade) = self.upgrade.as_mut().map(Arc::make_mut) else { return Ok(UNCHANGED) };
        match (step, upgrade.state) {
            (UpgradeStep::Turn { id, well, next }, UpgradeState::Running) if *id == upgrade.id => {
                upgrade.done.extend(well);
                upgrade.turn = next.clone();
            }
            (UpgradeStep::End { id, well, failure }, UpgradeState::Running) if *id == upgrade.id => {
                upgrade.done.extend(well);
                upgrade.state = if failure.is_some() { UpgradeState::Failed } else { UpgradeState::Done };
                upgrade.reason = failure.clone();
                if let Some(UpgradeFailure::NodeFailed { why, .. }) = &mut upgrade.reason {
                    *why = truncate(std::mem::take(why), MAX_REASON_BYTES);
                }
            }
            (UpgradeStep::Abort, UpgradeState::Running | UpgradeState::Failed) => {
                upgrade.state = UpgradeState::Aborted;
            }
            _ => return Ok(UNCHANGED),
        }
        Ok(CHANGED)
    }
}

impl Upgrade {
    fn still_running_refusal(&self) -> Refusal {
        let message = format_args!("the upgrade to covey {} has not ended", excerpt(&self.release.version));
        Refusal::conflict(
            message,
            "`covey cell upgrade --status` shows it, `covey cell upgrade --abort` ends it",
        )
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const RELEASE: &str =
        r#"{"version":"2.3.0","level":9,"binaries":[{"arch":"amd64","digest":"sha256:0f","bytes":5}]}"#;

    /// The commands are given in serialized form, because later versions must be able to read them.
    #[test]
    fn one_upgrade_runs_at_a_time_and_keeps_the_level() {
        let mut ledger = Ledger::default();
        let mut apply = |command: &str| {
            let entry = crate::Entry::new(None, 1, serde_json::from_str(command).unwrap());
            match ledger.apply(ledger.applied + 1, &entry) {
                Answer::Done { changed, .. } => format!("{changed}"),
                Answer::Refused(refusal) => refusal.refusal().code.to_string(),
            }
        };
        let start =
            format!(r#"{{"upgrade":{{"start":{{"release":{RELEASE},"source":"0000000000000001"}}}}}}"#);
        let turn = r#"{"upgrade":{"turn":{"id":5,"well":["0000000000000001"],"next":{"nodes":["0000000000000002"],"watch_ms":3}}}}"#;
        for (command, answer) in [
            (r#"{"create_cell":{"cell":"c","name":"c","generation":1}}"#, "true"),
            (r#"{"label":{"node":"0000000000000001","labels":{"covey-test-level":"a"}}}"#, "unsupported"),
            (r#"{"raise_level":{"level":8}}"#, "true"),
            (&start.replace("\"level\":9", "\"level\":7"), "conflict"),
            (&start, "true"),
            (&start, "false"),
            (&start.replace("0f", "1f"), "conflict"),
            (r#"{"raise_level":{"level":9}}"#, "conflict"),
            (&turn.replace("\"id\":5", "\"id\":4"), "false"),
            (turn, "true"),
            (r#"{"upgrade":{"end":{"id":5,"well":[],"failure":{"no_report":{"unsure":["a"]}}}}}"#, "true"),
            (turn, "false"),
            (r#"{"upgrade":"abort"}"#, "true"),
            (r#"{"raise_level":{"level":9}}"#, "true"),
        ] {
            assert_eq!(apply(command), answer, "{command}");
        }
        let stored = format!(
            r#"{{"id":5,"release":{RELEASE},"source":"0000000000000001","by":null,"started_ms":1,"state":"aborted","reason":{{"no_report":{{"unsure":["a"]}}}},"turn":{{"nodes":["0000000000000002"],"watch_ms":3}},"done":["0000000000000001"]}}"#
        );
        assert_eq!(serde_json::to_string(&ledger.upgrade).unwrap(), stored);
    }
}
