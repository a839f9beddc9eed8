//! Why the ledger rejects an entry.
//!
//! The ledger remembers its response to each request, and all voters must store the same state. So it stores a reason with its data, and
//! the node that responds turns the reason into a [`Refusal`]. A message can then be reworded without a new ledger level. A new reason
//! belongs to a new rule, and needs that rule's level.
//!
//! Each feature declares its reasons and their wording at the end of its own module.

use alloc::{
    boxed::Box,
    format,
    string::{String, ToString},
};
use core::fmt;

use model::{
    error::{MAX_REFUSAL_BYTES, Refusal},
    ids::Version,
    text::truncate,
};
use serde::{Deserialize, Serialize};

use crate::{
    access::{
        bounds::BoundsReason, grants::GrantReason, principals::AccessReason, quota::QuotaReason,
        removal::RemovalReason,
    },
    addons::{
        alerts::{ReceiverReason, rules::RuleReason},
        backups::BackupReason,
        domains::DomainReason,
        restore::RestoreReason,
        secrets::SecretReason,
    },
    apply::CellReason,
    cell::{
        freeze::FreezeReason, held_changes::HeldReason, recovery::RecoveryReason, roster::RosterReason,
        rotation::RotationReason, settings::SettingsReason, upgrades::UpgradeReason, workers::WorkerReason,
    },
    jobs::{
        allocs::AllocReason,
        change::JobReason,
        leases::LeaseReason,
        published::PortReason,
        schedule::ScheduleReason,
        submit_all::SubmissionReason,
        summary::SummaryReason,
        update::{VersionReason, verbs::UpdateReason},
    },
    level::LevelReason,
    volumes::VolumeReason,
};

/// The reason why the ledger has rejected an entry, as the ledger stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection(Box<Reason>);

/// Combines the reasons of all features, so that `?` and `into` turn each of them into a [`Rejection`].
macro_rules! reasons {
    ($($feature:ident($reason:ty),)*) => {
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        enum Reason {
            $($feature($reason),)*
        }

        impl Rejection {
            /// Returns the error code, the message and the hint for the user.
            pub fn refusal(&self) -> Refusal {
                match &*self.0 {
                    $(Reason::$feature(reason) => reason.refusal(),)*
                }
            }
        }

        $(impl From<$reason> for Rejection {
            fn from(reason: $reason) -> Rejection {
                Rejection(Box::new(Reason::$feature(reason)))
            }
        })*
    };
}

reasons! {
    Access(AccessReason),
    Alloc(AllocReason),
    Backup(BackupReason),
    Bounds(BoundsReason),
    Cell(CellReason),
    Domain(DomainReason),
    Freeze(FreezeReason),
    Grant(GrantReason),
    Held(HeldReason),
    Job(JobReason),
    Lease(LeaseReason),
    Level(LevelReason),
    Port(PortReason),
    Quota(QuotaReason),
    Receiver(ReceiverReason),
    Recovery(RecoveryReason),
    Removal(RemovalReason),
    Restore(RestoreReason),
    Roster(RosterReason),
    Rotation(RotationReason),
    Rule(RuleReason),
    Schedule(ScheduleReason),
    Secret(SecretReason),
    Settings(SettingsReason),
    Submission(SubmissionReason),
    Summary(SummaryReason),
    Update(UpdateReason),
    Upgrade(UpgradeReason),
    Version(VersionReason),
    Volume(VolumeReason),
    Worker(WorkerReason),
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Refusal {
        rejection.refusal()
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.refusal().message)
    }
}

/// Copies as much of an unchecked input as a message can show. This bounds the size of stored reasons.
pub(crate) fn excerpt(input: &str) -> String {
    truncate(input.into(), MAX_REFUSAL_BYTES)
}

/// Shows a version in a message: its number, and its cell generation if that differs from the other version's.
pub(crate) fn format_version(version: Version, beside: Version) -> String {
    if version.cell == beside.cell {
        version.number.to_string()
    } else {
        format!("{} of cell generation {}", version.number, version.cell)
    }
}
