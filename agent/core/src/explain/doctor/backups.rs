//! Findings about scheduled backups and snapshots that were missed.

use ledger::Ledger;
use model::fix::Action;
use model::job::backup::LONG_PAUSE_HINT;
use wire::{backups::MissedBackup, diagnosis::NodeDiagnosis};

use super::{Problem, ProblemKind, approximate_duration, at_risk, broken, list};

const LATE_HINT: &str = "it is still running: check that the store responds, and that a job's `before_backup` and \
    `backup.dump` end; it then finishes by itself";
const MEANS: &str = "the last good copy stays in the store; what was written since is lost if the disk fails";

/// Reports backups that are scheduled although the cell has no store.
pub(super) fn no_store(ledger: &Ledger) -> Option<Problem> {
    let backups = &ledger.settings.backups;
    if backups.store.is_some() {
        return None;
    }
    let jobs = ledger.jobs.iter().filter(|(_, record)| !record.is_ended() && record.run.is_none());
    let jobs = jobs.filter(|(_, record)| record.stored().has_backup_schedule());
    let cell = backups.snapshots.is_some().then(|| "the cell".to_owned());
    let scheduled: Vec<String> = cell.into_iter().chain(jobs.map(|(job, _)| job.to_string())).collect();
    let text = format!("backups of {} are scheduled, but the cell has no store", list(&scheduled));
    let hint = "covey volume store URL --password-file FILE";
    let problem = at_risk(ProblemKind::BackupStore, Vec::new(), text, "no backup is made", hint);
    let set = Action::covey(["volume", "store", "URL", "--password-file", "FILE"]);
    (!scheduled.is_empty()).then(|| problem.with_fix(set, "sets where backups are stored"))
}

/// Reports each backup that needed too long a pause. The placer turns these findings into problems of the jobs.
pub(super) fn long_pauses(node: &NodeDiagnosis) -> Vec<Problem> {
    let finding = |missed: &MissedBackup| {
        let (job, index) = missed.task.as_ref()?;
        // The failure begins with "on NODE".
        let text = format!("{job}/{index} got no backup {}", missed.failure.as_ref()?);
        let problem = broken(ProblemKind::BackupPause, vec![node.name.clone()], text, MEANS, LONG_PAUSE_HINT);
        Some(Problem { topic: Some(job.to_string()), ..problem })
    };
    node.missed_backups.iter().filter(|missed| missed.is_long_pause).filter_map(finding).collect()
}

/// Reports a node's other missed backups in one finding, with details for the first. `now_ms` is Unix time.
pub(super) fn missed(node: &NodeDiagnosis, now_ms: u64) -> Option<Problem> {
    let all: Vec<&MissedBackup> = node.missed_backups.iter().filter(|missed| !missed.is_long_pause).collect();
    let (first, others) = all.split_first()?;
    let MissedBackup { task, failure, last_ms, .. } = *first;
    let (what, hint) = match task {
        Some((job, index)) => (
            format!("backup of {job}/{index}"),
            format!(
                "covey report events {job} has the details; covey volume backup {job}/{index} tries it now"
            ),
        ),
        None => ("snapshot of the cell".into(), "covey cell snapshot save --stored tries it now".into()),
    };
    // A late backup is still running, so a second one would be refused.
    let hint = if failure.is_some() { hint.as_str() } else { LATE_HINT };
    // All users see findings, but a failure can name the store, a volume's files and the output of a hook.
    let how = match failure {
        None => "is more than an hour late",
        Some(why) if why.contains("No space left") => "has failed: No space left on device",
        Some(_) => "has failed",
    };
    let mut text = format!("the scheduled {what} on {} {how}", node.name);
    let age = last_ms.map(|ms| approximate_duration(now_ms.saturating_sub(ms)));
    text.extend(age.map(|age| format!("; the last one is {age} old")));
    text.extend((!others.is_empty()).then(|| format!(" ({} more missed)", others.len())));
    Some(broken(ProblemKind::Backup, vec![node.name.clone()], text, MEANS, hint))
}
