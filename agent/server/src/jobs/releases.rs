//! Finds the release that a change of a job belongs to.

use api::documents::change::ReleaseName;
use ledger::{Ledger, stacks::ReleaseState};
use model::ids::JobKey;

use crate::request::context::Context;

/// Returns the release that this request has begun in the stack of a job. `before` is the ledger before the proposal.
pub(super) fn begun_release(cx: &Context<'_>, before: &Ledger, job: &JobKey) -> Option<ReleaseName> {
    let now = cx.ledger();
    let key = now.stack_of(job)?;
    let latest = now.stacks.get(&key)?.latest()?;
    let earlier = before.stacks.get(&key).and_then(|stack| stack.release(latest.number));
    // A repeated request began its release in an earlier attempt.
    let is_own = earlier.is_none() || before.previous_answer(&cx.stamp).is_some();
    is_own.then_some(ReleaseName { stack: key.name, number: latest.number })
}

/// Returns the release that is still running in the stack of a job.
pub(super) fn running_release(ledger: &Ledger, job: &JobKey) -> Option<ReleaseName> {
    let key = ledger.stack_of(job)?;
    let latest = ledger.stacks.get(&key)?.latest().filter(|it| it.state == ReleaseState::Running)?;
    Some(ReleaseName { stack: key.name, number: latest.number })
}
