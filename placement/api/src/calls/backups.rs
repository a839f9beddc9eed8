//! Calls about backups of volumes, snapshots of the cell, and the store that holds both.

use ledger::{RestorePart, SnapshotSchedule};

use super::{
    declaration::calls,
    route::{Change, Direct, Stream},
};
use crate::{
    JobName,
    access::{Audited, Need, Verb},
    backups::{DataSource, NewStore},
    bounds::{
        Bounded, Checked, MAX_HASH, MAX_JOBS, MAX_NAME, MAX_PASSWORD, MAX_PATH, MAX_URL, MAX_USER, items,
        job_document,
    },
    documents::{
        List,
        attach::CopyStarted,
        backups::{Backup, PartRestored, RestoreChecked, SnapshotPart, Store, VolumesCopied},
        volumes::VolumeFiles,
    },
};

/// Large enough for a post-quantum age key, which has 2,000 characters.
const MAX_KEY: usize = 4096;

calls! {
    /// Calls about backups of volumes, snapshots of the cell, and the store that holds both.
    pub enum BackupsCall;

    /// Lists the backups of a task, newest first.
    pub struct ListBackups {
        job: JobName,
        index: u32,
    } -> List<Backup> {
        route: Direct,
        verb: Verb::new("volume backups", Need::Read, Audited::IfDenied),
        action: |call, action| action.on(&call.job, Some(call.index)),
    }

    /// Lists a directory in a backup, largest entries first.
    pub struct ListBackupFiles {
        job: JobName,
        index: u32,
        /// The full id of the backup.
        backup: String [MAX_HASH],
        /// `VOLUME/PATH`. If it is empty, the volumes are listed.
        #[serde(default)]
        path: String [MAX_PATH],
    } -> VolumeFiles {
        route: Direct,
        verb: FetchBackup::VERB,
        action: |call, action| action.entering(&call.job, call.index).with("list").with(&call.backup).with(&call.path),
    }

    /// Streams a file or a directory of a backup. The parts of `gossip::parts` follow the only item.
    pub struct FetchBackup {
        job: JobName,
        index: u32,
        /// The full id of the backup.
        backup: String [MAX_HASH],
        /// `VOLUME/PATH`, or `dump` in a dump.
        path: String [MAX_PATH],
        /// Sends a tar archive instead of the content of a single file.
        as_archive: bool,
    } -> CopyStarted {
        route: Stream<CopyStarted>,
        verb: Verb::new("volume restore (read)", Need::Change, Audited::AtStart),
        action: |call, action| action.entering(&call.job, call.index).with(&call.backup).with(&call.path),
    }

    /// Fails if a restore could not replace the volumes of a task now. It changes nothing.
    pub struct CheckRestore {
        job: JobName,
        index: u32,
        replace: bool,
    } -> RestoreChecked {
        route: Direct,
        verb: FetchBackup::VERB,
        action: |call, action| action.entering(&call.job, call.index).with("check"),
    }

    /// Backs up the volumes of a task.
    pub struct BackUpVolumes {
        job: JobName,
        index: u32,
    } -> VolumesCopied {
        route: Direct,
        verb: Verb::new("volume backup", Need::Change, Audited::AtStart),
        action: |call, action| action.entering(&call.job, call.index),
    }

    /// Restores the volumes of a task, and responds when that is done. Tasks that use them are stopped meanwhile.
    pub struct RestoreVolumes {
        job: JobName,
        index: u32,
        /// Another task whose data is restored. Defaults to the task's own backups.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<DataSource>,
        /// A prefix of the backup's id. Defaults to the newest backup.
        backup: Option<String> [MAX_HASH],
        /// The node to restore to. Defaults to the node that has the volumes, or else to the receiving node.
        on: Option<String> [MAX_NAME],
        /// Overwrites existing volumes.
        replace: bool,
    } -> VolumesCopied {
        route: Direct,
        verb: Verb::new("volume restore", Need::Change, Audited::AtStart),
        action: |call, action| {
            let action = action.entering(&call.job, call.index);
            let from = call.from.as_ref().map(|from| format!("{}/{}", from.job, from.index));
            let action = action.each("from ", from).flag("live", call.from.as_ref().is_some_and(|from| from.live));
            action.each("", &call.backup).each("--on ", &call.on).flag("--replace", call.replace)
        },
    }

    /// Streams a file with the jobs, settings and rights of the cell.
    pub struct SaveSnapshot {} -> SnapshotPart {
        route: Stream<SnapshotPart>,
        verb: Verb::new("snapshot save", Need::Admin, Audited::AtStart),
    }

    /// Streams a snapshot that also contains the encrypted secrets.
    pub struct SaveSnapshotWithSecrets {
        /// A public key of age.
        recipient: String [MAX_KEY],
        /// The matching private key, encrypted with a passphrase.
        key: Option<String> [MAX_KEY],
    } -> SnapshotPart {
        route: Stream<SnapshotPart>,
        verb: SaveSnapshot::VERB,
        action: |_, action| action.with("with secrets"),
    }

    /// Saves a snapshot to the store.
    pub struct StoreSnapshot {} -> Backup {
        route: Direct,
        verb: SaveSnapshot::VERB,
        action: |_, action| action.with("--stored"),
    }

    /// Lists the snapshots in the store, newest first.
    pub struct ListSnapshots {} -> List<Backup> {
        route: Direct,
        verb: Verb::new("snapshot ls", Need::Admin, Audited::IfDenied),
    }

    /// Streams a snapshot from the store.
    pub struct FetchSnapshot {
        /// A prefix of the snapshot's id. Defaults to the newest snapshot.
        id: Option<String> [MAX_HASH],
    } -> SnapshotPart {
        route: Stream<SnapshotPart>,
        verb: Verb::new("snapshot restore (read)", Need::Admin, Audited::AtStart),
        action: |call, action| action.with("--stored").each("", &call.id),
    }

    /// Applies one part of a snapshot to the cell.
    pub struct RestoreSnapshot {
        part: Box<RestorePart>,
    } -> PartRestored {
        route: Change,
        verb: Verb::new("snapshot restore", Need::Admin, Audited::AtEnd),
        action: |call, action| {
            let counts = format!("submitted={} stopped={}", call.part.jobs.len(), call.part.stop.len());
            let action = action.flag("settings", call.part.cell.is_some());
            action.flag("releases", !call.part.stacks.is_empty()).with(counts)
        },
        events: ["snapshot_restored"],
        uses_sealed_values: true,
    }

    /// Sets when snapshots are saved to the store.
    pub struct ScheduleSnapshots {
        /// `None` turns scheduled snapshots off.
        schedule: Option<SnapshotSchedule>,
    } -> Store {
        route: Change,
        verb: Verb::new("snapshot schedule", Need::Admin, Audited::AtEnd),
        action: |call, action| action.fields(&call.schedule),
        events: ["cell_set"],
        uses_sealed_values: true,
    }

    /// Describes the backup store.
    pub struct ShowStore {} -> Store {
        route: Direct,
        verb: Verb::new("volume store show", Need::Admin, Audited::IfDenied),
    }

    /// Sets the store. The receiving node tests it first.
    pub struct SetStore {
        #[serde(flatten)]
        store: NewStore,
    } -> Store {
        route: Change,
        verb: Verb::new("volume store set", Need::Admin, Audited::AtEnd),
        action: |call, action| {
            // An invalid URL may have a password before its host.
            action.each("", call.store.url.rsplit('@').next())
        },
        events: ["cell_set"],
        uses_sealed_values: true,
    }

    /// Unsets the backup store, without deleting its backups.
    pub struct RemoveStore {} -> Store {
        route: Change,
        verb: Verb::new("volume store rm", Need::Admin, Audited::AtEnd),
        events: ["cell_set"],
        uses_sealed_values: true,
    }
}

impl Bounded for DataSource {
    fn check(&self, field: &str, (): ()) -> Checked {
        let DataSource { job, index: _, live: _ } = self;
        job.check(&format!("{field}.job"), ())
    }
}

impl Bounded for NewStore {
    fn check(&self, _: &str, (): ()) -> Checked {
        let NewStore { url, password, region, key_id, secret_key } = self;
        url.check("url", MAX_URL)?;
        password.check("password", MAX_PASSWORD)?;
        region.check("region", MAX_NAME)?;
        key_id.check("key_id", MAX_USER)?;
        secret_key.check("secret_key", MAX_PASSWORD)
    }
}

impl Bounded for SnapshotSchedule {
    fn check(&self, _: &str, (): ()) -> Checked {
        let SnapshotSchedule { schedule, keep: _ } = self;
        schedule.0.check("schedule", MAX_URL)
    }
}

impl Bounded for Box<RestorePart> {
    fn check(&self, _: &str, (): ()) -> Checked {
        // Only admins can send this. The ledger validates the names, and the request size limit bounds the
        // rest.
        let RestorePart { cell: _, stop, jobs, stacks, followed } = &**self;
        items("jobs", stop.len().max(jobs.len()), MAX_JOBS)?;
        items("stacks", stacks.len().max(followed.len()), MAX_JOBS)?;
        jobs.iter().try_for_each(|job| job_document(&job.submission.document))
    }
}
