//! When and how the volumes of a job are backed up (docs/backups.md).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::cron::{BadCron, Calendar};

/// The keys of a job that a [`BackupPolicy`] is read from.
pub(crate) const BACKUP_KEYS: [&str; 2] = ["backup", "before_backup"];
/// The default for `keep`.
pub const DEFAULT_KEPT_BACKUPS: u32 = 24;
/// The maximum for `keep`.
pub const MAX_KEPT_BACKUPS: u32 = 1_000;
/// The default for `max_pause`.
pub const DEFAULT_MAX_PAUSE_MS: u64 = 5_000;
/// The default for `max_pause` in the jobs that were created before covey 2.1.
pub const EARLIER_MAX_PAUSE_MS: u64 = 30_000;
/// What a user can do about a backup that does not fit into `max_pause`.
pub const LONG_PAUSE_HINT: &str = "set `backup.dump`, keep the node's data on a file system with reflinks (XFS or \
    btrfs), raise `backup.max_pause`, or stop the task for the backup";
const MAX_SCHEDULE_BYTES: usize = 400;

/// A job's backup settings, which are shared by all its versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupPolicy {
    /// The schedule. Without one, backups are only made on request.
    pub schedule: Option<BackupSchedule>,
    /// A command whose output is stored in place of the volumes while the task runs. Empty if there is none.
    pub dump: Vec<String>,
    /// How many backups to keep for each index.
    pub keep: u32,
    /// The longest time for which a backup freezes a task, if the job sets it. The default depends on the job's age, so
    /// use the ledger's `JobRecord::max_pause_ms`.
    pub max_pause_ms: Option<u64>,
    /// A command to run in the task before each backup. Empty if there is none.
    pub before: Vec<String>,
}

impl Default for BackupPolicy {
    fn default() -> Self {
        BackupPolicy {
            schedule: None,
            dump: Vec::new(),
            keep: DEFAULT_KEPT_BACKUPS,
            max_pause_ms: None,
            before: Vec::new(),
        }
    }
}

/// A schedule for backups or snapshots, in UTC. It has the same syntax as a batch job's `schedule`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct BackupSchedule(pub String);

impl BackupSchedule {
    /// Parses the schedule.
    ///
    /// # Errors
    /// Fails if the schedule is invalid or never fires.
    pub fn calendar(&self) -> Result<Calendar, BadCron> {
        if self.0.len() > MAX_SCHEDULE_BYTES {
            return Err(BadCron::TooLong(MAX_SCHEDULE_BYTES));
        }
        let calendar = Calendar::new(self.0.parse()?, "UTC").filter(|calendar| calendar.next(0).is_some());
        calendar.ok_or(BadCron::Never)
    }
}
