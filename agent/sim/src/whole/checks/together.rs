//! Jobs that were updated together are rolled back together if one of them starts `after` the other
//! (PROTOCOL joint-rollback). Releases replace this rule once the upgrade from covey 2.0.0 is finished.

use ledger::{JobRecord, Ledger, Update, UpdateState};
use model::ids::JobKey;

use super::CheckResult;

pub(super) fn went_back(after: &Ledger) -> CheckResult {
    if after.has_releases() {
        return Ok(());
    }
    // Updates that began in the same entry have the same id.
    let updates =
        || after.jobs.iter().filter_map(|(job, record)| Some((job, record, record.update.as_ref()?)));
    let is_back = |update: &Update| update.state == UpdateState::Back;
    for (job, record, update) in updates().filter(|(_, record, _)| !record.is_ended()) {
        let mut others = updates().filter(|(other, other_record, theirs)| {
            theirs.id == update.id && !other_record.is_ended() && starts_after(record, other)
        });
        if let Some((other, _, theirs)) = others.find(|(.., theirs)| is_back(theirs) != is_back(update)) {
            return Err(format!("{job} and {other} were updated together: {update:?}, {theirs:?}").into());
        }
    }
    Ok(())
}

fn starts_after(record: &JobRecord, other: &JobKey) -> bool {
    record.document["after"].as_array().is_some_and(|names| names.iter().any(|name| *name == *other.name))
}
