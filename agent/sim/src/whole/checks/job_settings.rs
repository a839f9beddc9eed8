//! A job's settings, such as its count, keep the values that users last submitted. No update changes them
//! (PROTOCOL rollback-target), except for the rollback of a whole release (PROTOCOL whole-release).

use ledger::{Command, Entry, Ledger};

use super::CheckResult;
use crate::whole::history::previous_record;

const SETTINGS: [&str; 4] = ["count", "max_unavailable", "update", "after"];

pub(super) fn unchanged(entry: &Entry, before: &Ledger, after: &Ledger) -> CheckResult {
    if matches!(entry.command, Command::Submit(_) | Command::Scale { .. }) {
        return Ok(());
    }
    for (job, record) in after.jobs.iter().filter(|(_, record)| !record.stored().has_stack()) {
        let Some(was) = previous_record(before, job, record) else { continue };
        // Only the result of an ended job is left, and its count has moved into the summary.
        if record.summary.is_some() {
            continue;
        }
        for name in SETTINGS {
            let old = was.document.get(name);
            let new = record.document.get(name);
            if old != new {
                return Err(format!(
                    "`{name}` of {job} was {old:?} and is {new:?} after {:?}",
                    entry.command
                )
                .into());
            }
        }
    }
    Ok(())
}
