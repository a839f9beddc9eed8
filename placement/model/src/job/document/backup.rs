//! Reads `[backup]` and `before_backup`.

use super::{duration, task::command};
use crate::job::{
    Job,
    backup::{BACKUP_KEYS, BackupPolicy, BackupSchedule, MAX_KEPT_BACKUPS},
    container::Source,
    field::{DocumentError, Table},
    keys::BACKUP,
};

const MAX_PAUSE_MS: u64 = 600_000;

pub(super) fn read(job: &Table<'_>) -> Result<BackupPolicy, DocumentError> {
    let mut policy = BackupPolicy::default();
    job.read("before_backup", &mut policy.before, command)?;
    let Some(f) = job.get("backup") else { return Ok(policy) };
    let table = f.table(&BACKUP)?;
    if let Some(f) = table.get("schedule") {
        let schedule = BackupSchedule(f.text("a string")?.to_string());
        let hint = "for example \"@hourly\", \"30 2 * * *\" or \"@every 10m\"";
        schedule.calendar().map_err(|why| f.hinted(format_args!("is not valid: {why}"), hint))?;
        policy.schedule = Some(schedule);
    }
    table.read("dump", &mut policy.dump, command)?;
    table.read("keep", &mut policy.keep, |f| f.integer_u32(1..=MAX_KEPT_BACKUPS))?;
    table.read("max_pause", &mut policy.max_pause_ms, |f| duration(f, 100..=MAX_PAUSE_MS))?;
    Ok(policy)
}

/// Rejects backup settings on a job without a dump command or its own named volumes, which would silently get no backups.
pub(super) fn check(table: &Table<'_>, job: &Job) -> Result<(), DocumentError> {
    let Some(f) = BACKUP_KEYS.iter().find_map(|key| table.get(key)) else { return Ok(()) };
    let containers = job.templates().map(|task| &task.container);
    let holders = containers.filter(|it| it.volumes_of.as_ref().is_none_or(|holder| *holder == job.name));
    let mut own = holders.flat_map(|it| &it.volumes);
    if !job.backup.dump.is_empty() || own.any(|volume| matches!(volume.source, Source::Name(_))) {
        return Ok(());
    }
    let hint = "give it one in [task]: volumes = [{ name = \"data\", path = \"/data\" }]";
    Err(f.hinted("needs a named volume that belongs to this job", hint))
}
