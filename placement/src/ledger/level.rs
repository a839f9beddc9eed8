//! Levels: how kinds of entries and rules are added to a ledger whose voters run different versions.
//!
//! All voters must compute the same from the same entries, so an entry that one of them does not know stops that voter. Each
//! version of covey knows all levels up to [`LEVEL`]. The ledger itself has a level: at most the lowest that any of its voters
//! knows. [`Command::RaiseLevel`] sets it at `covey upgrade --finish`, or a day after the last node was upgraded. It never goes down.
//!
//! To add a kind of entry or a field that changes what an entry does: raise [`LEVEL`], and give it the new level in
//! [`Command::level`], or in the tables of keys before it. To change a rule: keep the old one for ledgers of a lower level
//! (`if self.level >= N`). To add a field that all versions may ignore, nothing is needed.

use alloc::{collections::BTreeMap, string::String};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    Answer, BackupStep, Command, Entry, Expect, Item, LEASE_LEVEL, Ledger, ROTATION_LEVEL, RecoveryStep,
    Refusal, RequestStamp, Role, Submission, UPGRADE_LEVEL, UpdateStep,
    apply::{CHANGED, UNCHANGED},
    recovery::RECOVERY_LEVEL,
};
use crate::{
    image::{VARIANTS_LEVEL, has_variants},
    job::{
        document::{items, task_tables},
        expand,
    },
};

/// The newest level that this version knows.
///
/// 2: `Delete`, service addresses, updates in stages, quota, rights for bands, and the newer keys and values of jobs (see `job_level`).
///
/// 3: schedules, deadlines of jobs and drains, bounds of owners, summaries of ended jobs, the tokens of members, the setting `host_network`, and
/// more keys of jobs.
///
/// 4: quota counts the earlier limits of services until `UpdateStep::Replaced`; a job forgets failures and restarts beyond its count;
/// a rollback goes to the version that the last update has replaced.
///
/// 5: recoveries, strict singletons and `stop_after`.
///
/// 6: secrets, and more keys of jobs.
///
/// 7: the variants of images, and closed ports.
///
/// 8: alerts, the job key `metrics`, upgrades, the freeze, restored snapshots, backups, workers, rotations, the identities of
/// tasks, and the keys of members.
///
/// 9: the key `host` of health checks; refusals show fractions of a TiB; a refused token leaves its user removed.
pub const LEVEL: u32 = 9;

/// From this level on, the placer says when the tasks of earlier versions are replaced. The other rules of level 4 use it too.
pub(crate) const REPLACED_LEVEL: u32 = 4;

/// From this level on, the ports of a new job are closed unless it is `public`.
pub(crate) const CLOSED_LEVEL: u32 = 7;

/// From this level on, the roster has the hash of each member's key.
pub const KEY_LEVEL: u32 = 8;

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

/// The keys of a job that each level has added. Voters of a lower level refuse them.
const JOB_KEYS: &[(u32, &[&str])] = &[
    (8, &["backup", "before_backup", "identity", "alert"]),
    (7, &["public"]),
    (6, &["stack", "aliases", "publish", "depends_on", "domain"]),
    (5, &["singleton", "lease", "stop_after"]),
    (3, &["schedule", "timezone", "overlap", "missed", "keep_runs", "deadline", "after_failure"]),
    (3, &["tolerate", "max_per", "labels", "alloc", "rebalance"]),
    (2, &["retries", "max_unavailable", "update", "after"]),
];
/// The same for `[task]` and `[[override]]`.
const TASK_KEYS: &[(u32, &[&str])] = &[
    (8, &["metrics"]),
    (6, &["args", "hostname", "hosts", "stop_signal", "init", "read_only", "sysctls", "volumes_of"]),
    (6, &["files", "secrets"]),
    (2, &["dns", "provides", "needs"]),
];
/// The same for a volume.
const VOLUME_KEYS: &[(u32, &[&str])] = &[(8, &["no_links"]), (6, &["write", "stay", "read_only", "image"])];
/// The same for a health check.
const CHECK_KEYS: &[(u32, &[&str])] = &[(9, &["host"])];

impl Command {
    /// The level at which this kind was added; of a job, that of its newest key.
    pub fn level(&self) -> u32 {
        match self {
            Command::Submit { document, images, expect, again, force, .. } => {
                let has_revision = matches!(expect, Expect::Version { revision: 1.., .. });
                job_level(document, images).max(if *again || *force || has_revision { 2 } else { 1 })
            }
            Command::SubmitAll { jobs, .. } => jobs.iter().map(Submission::level).fold(2, u32::max),
            Command::Backup(BackupStep::Restore(part)) => {
                part.jobs.iter().map(|job| job.submission.level()).fold(8, u32::max)
            }
            Command::Backup(_) | Command::Monitoring(_) | Command::Freeze { .. } | Command::Thaw { .. } => 8,
            Command::Worker(..) | Command::Token { role: Role::Worker, .. } => 8,
            Command::StepUpdate { step: UpdateStep::Served { .. }, .. } => 8,
            Command::Address { key_hash: Some(_), .. } => KEY_LEVEL,
            Command::Upgrade(_) => UPGRADE_LEVEL,
            Command::Rotation(_) => ROTATION_LEVEL,
            Command::Domain(..) | Command::SetSecret { .. } | Command::RemoveSecret { .. } => 6,
            Command::Set { domains, .. } if !crate::is_default(domains) => 6,
            Command::Recovery(RecoveryStep::Hold(held)) if matches!(held.item, Item::Secret(..)) => 6,
            Command::Recovery(_) => RECOVERY_LEVEL,
            Command::Set { node_loss, .. } if node_loss.recover_after_ms.is_some() => RECOVERY_LEVEL,
            Command::Leases(_) => LEASE_LEVEL,
            Command::StepUpdate { step: UpdateStep::Replaced { .. }, .. } => REPLACED_LEVEL,
            Command::StepUpdate { step: UpdateStep::Nodes(_), .. } => 3,
            Command::StepTimed { .. } | Command::Trigger { .. } | Command::SetBounds { .. } => 3,
            Command::DrainWithin { .. } | Command::Rebalancing(_) => 3,
            Command::Set { host_network, node_loss, .. }
                if host_network.is_some() || !crate::is_default(node_loss) =>
            {
                3
            }
            Command::Delete { .. } | Command::ControlUpdate { .. } | Command::StepUpdate { .. } => 2,
            Command::SetQuota { .. } | Command::RemoveQuota { .. } => 2,
            Command::RemoveUser { .. } | Command::RemoveToken { .. } => 2,
            Command::Scale { expect: Expect::Version { revision: 1.., .. }, .. } => 2,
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
        }
    }
}

impl Submission {
    /// The level of its job's newest key or value.
    pub fn level(&self) -> u32 {
        job_level(&self.document, &self.images)
    }
}

/// The level of a job's newest key or value.
fn job_level(document: &Value, images: &BTreeMap<String, String>) -> u32 {
    let tasks = || task_tables(document);
    let volumes = tasks().flat_map(|task| items(task, "volumes")).map(|volume| (volume, VOLUME_KEYS));
    let checks = tasks().flat_map(|task| ["health", "ready", "startup"].map(|key| (&task[key], CHECK_KEYS)));
    let tables =
        tasks().map(|task| (task, TASK_KEYS)).chain(volumes).chain(checks).chain([(document, JOB_KEYS)]);
    let of_keys = tables.flat_map(|(table, added)| {
        added.iter().filter(move |(_, keys)| keys.iter().any(|key| table.get(key).is_some()))
    });
    let has_weights =
        items(document, "prefer").filter_map(Value::as_str).any(|text| text.contains(" weight "));
    let of_values = if has_variants(images) {
        VARIANTS_LEVEL
    } else if document["kind"] == "system" || document["kind"] == "alloc" || has_weights {
        3
    } else if tasks().any(has_port_numbers) || has_free_names(document) {
        2
    } else {
        1
    };
    of_keys.map(|(level, _)| *level).fold(of_values, u32::max)
}

/// Whether a task has a port with two numbers, or with one outside a private network.
fn has_port_numbers(task: &Value) -> bool {
    let mut ports = items(task, "ports").filter_map(Value::as_str);
    ports.any(|port| port.contains(':') || port.contains('=') && task["network"] != "private")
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
