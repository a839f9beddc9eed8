//! Settings of the cell.

use std::sync::Arc;

use model::{error::Refusal, network::Ipv4Net};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{image_settings::ImageSettings, log_forwarding::LogForwarding};
use crate::{AlertSettings, Answer, BackupSettings, DomainSettings, Ledger, UnknownFields};

/// The valid range of `lost_after_ms`. Shorter values would move tasks after every network glitch, and longer
/// ones are probably typos.
const LOST_AFTER_RANGE_MS: std::ops::RangeInclusive<u64> = 100..=24 * 3_600_000;
/// covey 2.0.0 rejects a shorter `recover_after_ms`, and its entries must get the same response here.
const MIN_RECOVER_AFTER_MS: u64 = 5_000;

/// The cell-wide settings that admins can change.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Settings {
    /// How long after a node was declared dead its tasks are placed elsewhere, in milliseconds (docs/design.md,
    /// Failures).
    pub lost_after_ms: u64,
    /// The minisign public key with which the binaries of an upgrade must be signed.
    pub release_key: Option<String>,
    #[serde(default, skip_serializing_if = "model::is_default")]
    pub node_loss: NodeLossSettings,
    #[serde(skip_serializing_if = "model::is_default")]
    pub domains: DomainSettings,
    #[serde(skip_serializing_if = "model::is_default")]
    pub images: ImageSettings,
    #[serde(skip_serializing_if = "model::is_default")]
    pub backups: BackupSettings,
    #[serde(skip_serializing_if = "model::is_default")]
    pub alerts: Arc<AlertSettings>,
    pub log_forwarding: Option<LogForwarding>,
    /// Fields written by a later version of covey. Preserved.
    #[serde(flatten)]
    pub unknown_fields: UnknownFields,
}

/// How the placer reacts when nodes are lost and return. `None` means the default in the ledger, and no
/// change in a command.
#[serde_with::skip_serializing_none]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeLossSettings {
    /// The brake engages when this many nodes are lost within a minute.
    pub brake_nodes: Option<u32>,
    /// How many tasks per second are replaced while the brake is on.
    pub brake_rate: Option<u32>,
    /// How long a node must be back before spreads are restored.
    pub rebalance_after_ms: Option<u64>,
    /// A setting of covey 2.0.0 that has no effect any more.
    pub recover_after_ms: Option<u64>,
}

impl NodeLossSettings {
    /// Returns a copy with the defaults filled in.
    pub fn with_defaults(&self) -> NodeLossSettings {
        NodeLossSettings {
            brake_nodes: Some(self.brake_nodes()),
            brake_rate: Some(self.brake_rate()),
            rebalance_after_ms: Some(self.rebalance_after_ms()),
            recover_after_ms: None,
        }
    }

    /// The brake engages when this many nodes are lost within a minute.
    pub fn brake_nodes(&self) -> u32 {
        self.brake_nodes.unwrap_or(6)
    }

    /// How many tasks per second are replaced while the brake is on.
    pub fn brake_rate(&self) -> u32 {
        self.brake_rate.unwrap_or(20)
    }

    /// How long a node must be back before spreads are restored, in milliseconds.
    pub fn rebalance_after_ms(&self) -> u64 {
        self.rebalance_after_ms.unwrap_or(30_000)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            lost_after_ms: 1000,
            release_key: None,
            node_loss: NodeLossSettings::default(),
            domains: DomainSettings::default(),
            images: ImageSettings::default(),
            backups: BackupSettings::default(),
            alerts: Arc::default(),
            log_forwarding: None,
            unknown_fields: UnknownFields::new(),
        }
    }
}

impl Ledger {
    /// Changes the settings that are given, and replaces the receiver of logs.
    pub fn set(
        &mut self,
        lost_after_ms: Option<u64>,
        range: Option<Ipv4Net>,
        node_loss: NodeLossSettings,
        domains: &DomainSettings,
        images: &ImageSettings,
        log_forwarding: Option<LogForwarding>,
    ) -> Result<Answer, Refusal> {
        let mut new = self.settings.clone();
        new.domains.change(domains)?;
        new.images.change(images)?;
        new.log_forwarding = log_forwarding;
        if let Some(ms) = lost_after_ms {
            if !LOST_AFTER_RANGE_MS.contains(&ms) {
                let message = format_args!("lost_after is from 100 ms to 24 h, not {ms} ms");
                return Err(Refusal::invalid(message));
            }
            new.lost_after_ms = ms;
        }
        if let Some(range) = range {
            self.check_range(range)?;
        }
        if node_loss.brake_rate == Some(0) {
            return Err(Refusal::invalid(
                "brake-rate must be at least 1: the brake never stops replacements",
            ));
        }
        if node_loss.brake_nodes.is_some_and(|nodes| nodes < 2) {
            return Err(Refusal::invalid("brake-nodes must be at least 2"));
        }
        if node_loss.recover_after_ms.is_some_and(|ms| (1..MIN_RECOVER_AFTER_MS).contains(&ms)) {
            return Err(Refusal::invalid("recover-after must be at least 5 s, or `never`"));
        }
        new.node_loss = NodeLossSettings {
            recover_after_ms: node_loss.recover_after_ms.or(new.node_loss.recover_after_ms),
            brake_nodes: node_loss.brake_nodes.or(new.node_loss.brake_nodes),
            brake_rate: node_loss.brake_rate.or(new.node_loss.brake_rate),
            rebalance_after_ms: node_loss.rebalance_after_ms.or(new.node_loss.rebalance_after_ms),
        };
        let has_moved = range.is_some_and(|range| self.set_range(range));
        let has_changed = self.settings != new;
        self.settings = new;
        Ok(Answer::done(has_moved || has_changed))
    }
}
