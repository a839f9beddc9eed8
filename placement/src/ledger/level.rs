//! Levels: how kinds of entries and rules are added to a ledger whose voters run different versions.
//!
//! All voters must compute the same from the same entries, so an entry that one of them does not know stops that voter. Each
//! version of covey knows all levels up to [`LEVEL`]. The ledger itself has a level: at most the lowest that any of its voters
//! knows. [`Command::RaiseLevel`] sets it at `covey upgrade --finish`, or a day after the last node was upgraded. It never goes down.
//!
//! To add a kind of entry or a field that changes what an entry does: raise [`LEVEL`], and give it the new level in
//! [`Command::level`]. To change a rule: keep the old one for ledgers of a lower level (`if self.level >= N`). To add a field
//! that all versions may ignore, nothing is needed.

use alloc::{collections::BTreeMap, string::String};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    Answer, Command, Entry, Expect, Item, LEASE_LEVEL, Ledger, RecoveryStep, Refusal, RequestStamp,
    UpdateStep,
    alerts::{ALERT_LEVEL, has_monitoring},
    apply::{CHANGED, UNCHANGED},
    backups::BACKUP_LEVEL,
    domains::DOMAIN_LEVEL,
    freeze::FREEZE_LEVEL,
    recovery::RECOVERY_LEVEL,
};
use crate::{
    image::has_variants,
    job::{expand, timing},
};

/// The newest level that this version knows.
///
/// 2: `Delete`, service addresses, updates in stages, quota, rights for bands, and the newer keys and values of jobs (see `has_new_keys`).
///
/// 3: schedules, deadlines of jobs and drains, bounds of owners, summaries of ended jobs, the tokens of members, the setting `host_network`, and
/// more keys of jobs (see `has_level_3_keys`).
///
/// 4: quota counts the earlier limits of services until `UpdateStep::Replaced`; a job forgets failures and restarts beyond its count;
/// a rollback goes to the version that the last update has replaced.
///
/// 5: recoveries, strict singletons and `stop_after`.
///
/// 6: secrets, and more keys of jobs (see `has_level_6_keys`).
///
/// 7: the variants of images, and closed ports.
///
/// 8: alerts, the job key `metrics`, upgrades, the freeze, restored snapshots, backups, workers, rotations, and the identities of
/// tasks.
pub const LEVEL: u32 = 8;

/// From this level on, the placer says when the tasks of earlier versions are replaced. The other rules of level 4 use it too.
pub(crate) const REPLACED_LEVEL: u32 = 4;

/// From this level on, the ports of a new job are closed unless it is `public`.
pub(crate) const CLOSED_LEVEL: u32 = 7;

/// The level of covey 0.1.0.
pub(crate) fn first() -> u32 {
    1
}

pub(crate) fn is_first(level: &u32) -> bool {
    *level == first()
}

/// The level of an entry, read before the rest of it, which may be of a kind that this version does not know.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct EntryLevel {
    #[serde(default = "first")]
    pub level: u32,
}

impl Command {
    /// The level at which this kind was added; of a job, that of its newest key.
    pub fn level(&self) -> u32 {
        match self {
            Command::Backup(_) => BACKUP_LEVEL,
            _ if self.has_backup_keys() => BACKUP_LEVEL,
            _ if self.has_identity_keys() => super::IDENTITY_LEVEL,
            Command::Monitoring(_) => ALERT_LEVEL,
            Command::Submit { document, .. } if has_monitoring(document) => ALERT_LEVEL,
            Command::SubmitAll { jobs, .. } if jobs.iter().any(|new| has_monitoring(&new.document)) => {
                ALERT_LEVEL
            }
            Command::Submit { document, images, .. } if needs_level_7(document, images) => 7,
            Command::SubmitAll { jobs, .. }
                if jobs.iter().any(|new| needs_level_7(&new.document, &new.images)) =>
            {
                7
            }
            Command::Upgrade(_) => super::UPGRADE_LEVEL,
            Command::Rotation(_) => super::ROTATION_LEVEL,
            Command::Worker(..) | Command::Token { role: super::Role::Worker, .. } => {
                super::workers::WORKER_LEVEL
            }
            Command::Domain(..) => DOMAIN_LEVEL,
            Command::Set { domains, .. } if !domains.is_empty() => DOMAIN_LEVEL,
            Command::SetSecret { .. } | Command::RemoveSecret { .. } => 6,
            Command::Submit { document, .. } if has_level_6_keys(document) => 6,
            Command::SubmitAll { jobs, .. } if jobs.iter().any(|new| has_level_6_keys(&new.document)) => 6,
            Command::Leases(_) => LEASE_LEVEL,
            Command::Submit { document, .. } if has_lease_keys(document) => LEASE_LEVEL,
            Command::SubmitAll { jobs, .. } if jobs.iter().any(|new| has_lease_keys(&new.document)) => {
                LEASE_LEVEL
            }
            Command::Freeze { .. } | Command::Thaw { .. } => FREEZE_LEVEL,
            Command::StepUpdate { step: UpdateStep::Served { .. }, .. } => FREEZE_LEVEL,
            Command::StepUpdate { step: UpdateStep::Replaced { .. }, .. } => REPLACED_LEVEL,
            Command::StepTimed { .. } | Command::Trigger { .. } => 3,
            Command::StepUpdate { step: UpdateStep::Nodes(_), .. } => 3,
            Command::Submit { document, .. } if has_level_3_keys(document) => 3,
            Command::SubmitAll { jobs, .. } if jobs.iter().any(|new| has_level_3_keys(&new.document)) => 3,
            Command::Delete { .. } | Command::ControlUpdate { .. } | Command::StepUpdate { .. } => 2,
            Command::SubmitAll { .. } => 2,
            Command::SetBounds { .. } => 3,
            Command::Recovery(RecoveryStep::Hold(held)) if matches!(held.item, Item::Secret(..)) => 6,
            Command::Recovery(_) => RECOVERY_LEVEL,
            Command::Set { node_loss, .. } if node_loss.recover_after_ms.is_some() => RECOVERY_LEVEL,
            Command::DrainWithin { .. } | Command::Rebalancing(_) => 3,
            Command::SetQuota { .. } | Command::RemoveQuota { .. } => 2,
            Command::RemoveUser { .. } | Command::RemoveToken { .. } => 2,
            Command::Submit { again: true, .. } | Command::Submit { force: true, .. } => 2,
            Command::Submit { expect: Expect::Version { revision: 1.., .. }, .. }
            | Command::Scale { expect: Expect::Version { revision: 1.., .. }, .. } => 2,
            Command::Set { host_network: Some(_), .. } => 3,
            Command::Set { node_loss, .. } if !node_loss.is_empty() => 3,
            Command::CreateCell { .. }
            | Command::Admit { .. }
            | Command::Remove { .. }
            | Command::Drain { .. }
            | Command::Label { .. }
            | Command::Address { .. }
            | Command::Token { .. }
            | Command::Join { .. }
            | Command::Login { .. }
            | Command::Grant { .. }
            | Command::Set { .. }
            | Command::RaiseLevel { .. }
            | Command::Activate { .. }
            | Command::Stop { .. }
            | Command::Restart { .. }
            | Command::Scale { .. }
            | Command::Complete { .. } => 1,
            Command::Submit { document, .. } if has_new_keys(document) => 2,
            Command::Submit { .. } => 1,
        }
    }
}

/// Whether voters of level 6 could not use a job.
fn needs_level_7(document: &Value, images: &BTreeMap<String, String>) -> bool {
    document.get("public").is_some() || has_variants(images)
}

/// Whether a job has keys that voters of level 5 refuse.
fn has_level_6_keys(document: &Value) -> bool {
    crate::job::document::has_stack_keys(document)
        || document.get("domain").is_some()
        || super::secrets::has_files(document)
}

/// Whether a job has keys that voters of level 4 refuse.
fn has_lease_keys(document: &Value) -> bool {
    ["singleton", "lease", "stop_after"].iter().any(|key| document.get(*key).is_some())
}

/// Whether a job has keys or values that voters of level 2 refuse.
fn has_level_3_keys(document: &Value) -> bool {
    let mut prefer = document["prefer"].as_array().into_iter().flatten().filter_map(Value::as_str);
    has_timing(document)
        || document["kind"] == "system"
        || document["kind"] == "alloc"
        || ["tolerate", "max_per", "labels", "alloc", "rebalance"]
            .iter()
            .any(|key| document.get(*key).is_some())
        || prefer.any(|text| text.contains(" weight "))
}

/// Whether a job has keys or values that voters of level 1 refuse.
fn has_new_keys(document: &Value) -> bool {
    let tables = document.get("override").and_then(Value::as_array).into_iter().flatten();
    let mut tables = document.get("task").into_iter().chain(tables);
    let new_ports = |table: &Value| {
        let is_private = table.get("network").and_then(Value::as_str) == Some("private");
        let ports = table.get("ports").and_then(Value::as_array).into_iter().flatten();
        ports.filter_map(Value::as_str).any(|port| port.contains(':') || port.contains('=') && !is_private)
    };
    ["retries", "max_unavailable", "update", "after"].iter().any(|key| document.get(*key).is_some())
        || tables.any(|table| {
            ["dns", "provides", "needs"].iter().any(|key| table.get(*key).is_some()) || new_ports(table)
        })
        || has_free_names(document)
}

fn has_timing(document: &Value) -> bool {
    timing::SCHEDULE_KEYS.iter().chain(&timing::RUN_KEYS).any(|key| document.get(key).is_some())
}

/// Whether a job has variables whose names contain other characters than letters, digits and `_`.
fn has_free_names(document: &Value) -> bool {
    let is_plain = |name: &str| {
        !name.starts_with(|c: char| c.is_ascii_digit())
            && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
    };
    match document {
        Value::String(text) => !expand::variables(text).unwrap_or_default().into_iter().all(is_plain),
        Value::Array(items) => items.iter().any(has_free_names),
        Value::Object(table) => table.iter().any(|(key, value)| {
            let names = value.as_object().filter(|_| key == "env");
            names.is_some_and(|names| !names.keys().all(|name| is_plain(name))) || has_free_names(value)
        }),
        _ => false,
    }
}

impl Entry {
    /// `at_ms`: the proposer's wall clock, milliseconds since 1970.
    pub fn new(request: Option<RequestStamp>, at_ms: u64, command: Command) -> Entry {
        Entry { request, at_ms, level: command.level(), command }
    }
}

impl Ledger {
    /// Whether an entry may be proposed: all voters know its level.
    ///
    /// # Errors
    /// `unsupported`: the upgrade of the cell has to be finished first.
    pub fn supports(&self, entry: &Entry) -> Result<(), Refusal> {
        if entry.level <= self.level {
            return Ok(());
        }
        let message = format_args!(
            "this needs ledger level {}, and the cell has level {}: its upgrade is not finished",
            entry.level, self.level
        );
        let hint = "upgrade all nodes, then run: covey upgrade --finish";
        Err(Refusal::new("unsupported", message, Some(hint)))
    }

    pub(super) fn raise_level(&mut self, level: u32) -> Answer {
        if level <= self.level {
            return UNCHANGED;
        }
        let had_rights = self.level > first();
        self.level = level;
        self.assign_missing_service_addresses();
        // Only once: later, a job in production may be there by a quota.
        if !had_rights {
            self.grant_used_bands();
        }
        CHANGED
    }
}
