//! Settings of the cell.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Answer, Ledger, Refusal, UnknownFields,
    apply::{CHANGED, UNCHANGED},
};

/// Allowed values of `lost_after_ms`. Shorter ones would move tasks after each short network failure; longer ones are
/// typing errors.
pub const LOST_AFTER_RANGE_MS: core::ops::RangeInclusive<u64> = 100..=24 * 3_600_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// How long after a node was declared dead its tasks are placed elsewhere, in milliseconds (docs/design.md,
    /// Failures).
    pub lost_after_ms: u64,
    /// Who may submit jobs that use the network of their nodes.
    #[serde(skip_serializing_if = "HostNetwork::is_for_all")]
    pub host_network: HostNetwork,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// Who may use the network of a node, with the services on its loopback address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HostNetwork {
    /// Every user.
    All,
    /// Those with the right `kernel.host_network`.
    Granted,
}

impl HostNetwork {
    pub(super) fn is_for_all(&self) -> bool {
        *self == HostNetwork::All
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings { lost_after_ms: 1000, host_network: HostNetwork::All, unknown_fields: UnknownFields::new() }
    }
}

impl Settings {
    pub(super) fn is_default(&self) -> bool {
        *self == Settings::default()
    }
}

impl Ledger {
    /// Changes the settings that are given.
    pub(super) fn set(
        &mut self,
        lost_after_ms: Option<u64>,
        host_network: Option<HostNetwork>,
    ) -> Result<Answer, Refusal> {
        let mut new = self.settings.clone();
        if let Some(ms) = lost_after_ms {
            if !LOST_AFTER_RANGE_MS.contains(&ms) {
                let message = format_args!("lost_after is from 100 ms to 24 h, not {ms} ms");
                return Err(Refusal::invalid(message));
            }
            new.lost_after_ms = ms;
        }
        new.host_network = host_network.unwrap_or(new.host_network);
        if new == self.settings {
            return Ok(UNCHANGED);
        }
        self.settings = new;
        Ok(CHANGED)
    }
}
