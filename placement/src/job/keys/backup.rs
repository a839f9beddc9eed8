//! The keys of backups. `document::backup` reads them.

use super::{Form, JOB, Key, Keys, TEXTS, key};

pub(super) const BEFORE: Key = key(
    "before_backup",
    TEXTS,
    "A command that runs in the task before each backup, and may write a dump into a volume. If it fails, the backup does.",
);

pub(in crate::job) static BACKUP: Keys = Keys {
    known: &[
        key(
            "schedule",
            Form::Text,
            "In UTC: `\"@hourly\"`, `\"30 2 * * *\"` or `\"@every 10m\"`. Default: only by command.",
        ),
        key("keep", Form::Whole, "How many backups of each task stay. Default 24."),
        key("max_pause", Form::Time, "A backup fails if it would freeze the task for longer. Default `30s`."),
    ],
    elsewhere: (&JOB, "it belongs above the first [table]"),
};
