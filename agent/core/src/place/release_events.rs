//! Describes the beginning and the end of each release as events.

use api::EventRecord;
use ledger::{
    Ledger,
    stacks::{Release, ReleaseKind, ReleaseState, Stack, StackKey},
};
use serde_json::json;

use crate::event::of_cell;

/// A release that appears when it has been over for this long comes from a snapshot, and is no news.
const MAX_NEWS_AGE_MS: u64 = 60_000;

/// Describes how the releases have changed between two states of the ledger, whoever has proposed the changes.
pub fn release_events(before: &Ledger, after: &Ledger, now_ms: u64) -> Vec<EventRecord> {
    let mut events = Vec::new();
    for (key, old, new) in after.stacks.changes_since(&before.stacks) {
        let Some(stack) = new else { continue };
        for release in &stack.releases {
            let old_state = old.and_then(|old| old.release(release.number)).map(|old| old.state);
            let is_old = release.ended_ms.is_some_and(|ms| now_ms.saturating_sub(ms) > MAX_NEWS_AGE_MS);
            if old_state == Some(release.state) || is_old || is_bookkeeping(stack, release) {
                continue;
            }
            if old_state.is_none() {
                let by = release.by.as_ref().map_or("covey", |by| by.name());
                let message = release.message.as_ref().map(|text| format!(": {text}")).unwrap_or_default();
                let text = format!("{by} began release {} of {key}{message}", release.number);
                events.push(event("release_began", key, release, text));
            }
            if release.state != ReleaseState::Running {
                let kind = format!("release_{}", release.state);
                events.push(event(&kind, key, release, release.outcome_text(key)));
            }
        }
    }
    events
}

/// Whether a release only records jobs that already ran, or the removal of a job. `covey down` makes one for each job.
fn is_bookkeeping(stack: &Stack, release: &Release) -> bool {
    let only_removes_from = |earlier: &Release| {
        release.jobs.len() < earlier.jobs.len()
            && release.jobs.iter().all(|(name, job)| earlier.jobs.get(name) == Some(job))
    };
    match release.kind {
        ReleaseKind::Adopted => release.changed.is_empty(),
        ReleaseKind::Edit => stack.release(release.number.saturating_sub(1)).is_some_and(only_removes_from),
        _ => false,
    }
}

/// The events of a failed release are also listed with the job that has failed it.
fn event(kind: &str, key: &StackKey, release: &Release, text: String) -> EventRecord {
    let event = EventRecord {
        owner: Some(key.owner.clone()),
        job: release.failure.as_ref().map(|failure| failure.job.clone()),
        by: release.by.as_ref().map(|by| by.name().to_owned()),
        ..of_cell(kind, text)
    };
    event.with_detail(vec![("stack", json!(key.name)), ("release", json!(release.number))])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn ledger_with(states: &[ReleaseState]) -> Ledger {
        let mut stack = Stack::default();
        for (number, &state) in (1..).zip(states) {
            let ended_ms = (state != ReleaseState::Running).then_some(0);
            stack.releases.push(Release { number, state, ended_ms, ..Release::default() });
        }
        let mut ledger = Ledger::at_newest_level();
        ledger.stacks.insert(StackKey { owner: "ann".into(), name: "shop".into() }, Arc::new(stack));
        ledger
    }

    #[test]
    fn each_beginning_and_each_end_is_recorded_once() {
        use ReleaseState::{Done, RolledBack, Running, Superseded};
        let kinds = |before: &[ReleaseState], after: &[ReleaseState], now_ms: u64| -> Vec<String> {
            let events = release_events(&ledger_with(before), &ledger_with(after), now_ms);
            events.into_iter().map(|event| event.kind).collect()
        };
        assert_eq!(kinds(&[], &[Done], 0), ["release_began", "release_done"]);
        assert_eq!(kinds(&[Running], &[Superseded, Running], 0), ["release_superseded", "release_began"]);
        assert_eq!(kinds(&[Done, Running], &[Done, RolledBack], 0), ["release_rolled_back"]);
        assert!(kinds(&[Done, Running], &[Done, Running], 0).is_empty());
        assert!(kinds(&[], &[Done, Done], 2 * MAX_NEWS_AGE_MS).is_empty());
    }
}
