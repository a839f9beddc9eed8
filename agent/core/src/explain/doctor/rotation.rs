//! Findings about a rotation of the cell's authority.

use ledger::{Ledger, Rotation};

use super::{Problem, ProblemKind, Severity, approximate_duration, broken, list};
use crate::cell::recovery::names;

/// A rotation that takes this much longer than its grace period is stuck, in milliseconds.
const MAX_DELAY_MS: u64 = 5 * 60_000;

/// Reports an unfinished rotation, and any nodes that missed one. `now_ms` is Unix time.
pub(crate) fn rotation_findings(ledger: &Ledger, now_ms: u64) -> Vec<Problem> {
    let mut found = Vec::from_iter(ledger.running_rotation().map(|it| unfinished(ledger, it, now_ms)));
    let missed = names(ledger, ledger.missed_rotation());
    if !missed.is_empty() {
        let address = ledger.placer.and_then(|node| ledger.roster.get(&node)?.addr.as_deref());
        let hint = format!(
            "make a token with `covey cell token`, then run there: covey cell recover trust {} --token TOKEN; if it is lost: covey node rm",
            address.unwrap_or("HOST:PORT")
        );
        let text = format!("{} missed a rotation of the cell's authority", list(&missed));
        let means = "the cell refuses such a node; with a new token it returns with its id, its volumes and its tasks";
        found.push(broken(ProblemKind::MissedRotation, missed, text, means, &hint));
    }
    found
}

fn unfinished(ledger: &Ledger, rotation: &Rotation, now_ms: u64) -> Problem {
    let age_ms = now_ms.saturating_sub(rotation.started_ms);
    let waiting = rotation.waiting.difference(&rotation.missed).copied();
    let nodes = names(ledger, waiting.filter(|node| ledger.roster.contains_key(node)));
    let waits_for = match rotation.grace_ends_ms().filter(|end_ms| *end_ms > now_ms) {
        Some(end_ms) => format!("users, for {} more", approximate_duration(end_ms - now_ms)),
        None if nodes.is_empty() => "the placer".into(),
        None => list(&nodes),
    };
    let text = format!(
        "the rotation of the cell's authority that began {} ago is not finished: it waits for {waits_for}",
        approximate_duration(age_ms)
    );
    let hint =
        "`covey cell rotate --finish` ends the wait for users; a rotation needs a majority of the voters";
    let found =
        broken(ProblemKind::RotationUnfinished, nodes, text, "the old authority is still accepted", hint);
    let is_stuck = age_ms > rotation.grace_ms.saturating_add(MAX_DELAY_MS);
    Problem { severity: if is_stuck { Severity::Broken } else { Severity::Note }, ..found }
}
