//! The problems of a stack that follows a git branch. They are listed under its follower.

use ledger::{
    Ledger,
    stacks::{FailedCommit, Following, OUTPUT_HEADING, StackKey},
};
use model::{
    fix::JobVerb,
    ids::JobKey,
    problem::{Problem, ProblemKind, Severity},
};

/// A git host or a follower may be silent for this long, and for `MAX_MISSED_CHECKS` intervals.
const MAX_SILENCE_MS: u64 = 10 * 60_000;
const MAX_MISSED_CHECKS: u64 = 3;

/// Returns nothing unless `job` is a follower.
pub(super) fn of_follower(ledger: &Ledger, job: &JobKey, now_ms: u64) -> Vec<Problem> {
    let Some(stack) = ledger.stack_followed_by(job) else { return Vec::new() };
    let Some(following) = ledger.following(&stack) else { return Vec::new() };
    let failed = following.failed.as_ref().and_then(|failed| failed_commit(ledger, &stack, failed));
    let complete = |problem: Problem| {
        problem
            .with_fix(JobVerb::ShowStack.on(&stack), "shows what went wrong")
            .with_fix(JobVerb::Logs.on(job), "shows the follower's output")
            .of_job(job)
    };
    failed.into_iter().chain(unchecked(&stack, following, now_ms)).map(complete).collect()
}

/// A commit whose release has failed is left to that release, which has its own problem and alert.
fn failed_commit(ledger: &Ledger, stack: &StackKey, failed: &FailedCommit) -> Option<Problem> {
    let mut releases = ledger.stacks.get(stack).into_iter().flat_map(|stack| &stack.releases);
    if releases
        .any(|it| it.failure.is_some() && it.commit.as_ref().is_some_and(|it| failed.commit.starts_with(it)))
    {
        return None;
    }
    let cause = format!(
        "the commit {:.8} of {} was not released: {}",
        failed.commit,
        stack.name,
        one_line(&failed.text)
    );
    Some(Problem {
        since_ms: Some(failed.at_ms),
        ..Problem::new(Severity::Waiting, ProblemKind::UpdateFailed, cause)
    })
}

fn unchecked(stack: &StackKey, following: &Following, now_ms: u64) -> Option<Problem> {
    let (since_ms, why) = match &following.trouble {
        Some(trouble) => (trouble.since_ms, one_line(&trouble.text)),
        None => (following.reported_ms, "its follower does not report".to_owned()),
    };
    let most_ms = following.source.every_ms.saturating_mul(MAX_MISSED_CHECKS).max(MAX_SILENCE_MS);
    let cause = format!("{} cannot check its repository for new commits: {why}", stack.name);
    let problem = Problem::new(Severity::Waiting, ProblemKind::Following, cause);
    (now_ms.saturating_sub(since_ms) >= most_ms).then_some(Problem { since_ms: Some(since_ms), ..problem })
}

/// Returns the cause and the hint of a follower's report, without the output that it quotes.
fn one_line(text: &str) -> String {
    let cause = text.split_once(OUTPUT_HEADING).map_or(text, |(cause, _)| cause);
    cause.replace("\nhint: ", "; hint: ").split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use ledger::stacks::{Followed, Trouble};

    use super::*;

    #[test]
    fn a_problem_quotes_no_output() {
        assert_eq!(one_line(&format!("no\nimage\nhint: push{OUTPUT_HEADING}STEP 1")), "no image; hint: push");
    }

    #[test]
    fn a_repository_is_a_problem_after_ten_minutes_and_three_intervals() {
        let stack = StackKey { owner: "ann".into(), name: "shop".into() };
        for (every_ms, after_ms) in [(1000, MAX_SILENCE_MS), (3_600_000, 3 * 3_600_000)] {
            for trouble in [None, Some(Trouble::default())] {
                let source = Followed { every_ms, ..Followed::default() };
                let following = Following { source, trouble, ..Following::default() };
                assert!(unchecked(&stack, &following, after_ms - 1).is_none());
                assert!(unchecked(&stack, &following, after_ms).is_some());
            }
        }
    }
}
