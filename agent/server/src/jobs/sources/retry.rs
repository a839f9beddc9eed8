//! A change of variables gives the failed commits that read them another attempt (docs/following.md).

use agent_control::errors::no_quorum;
use ledger::{
    Command, Ledger,
    stacks::{Attempt, FollowStep, Report, StackKey, Tried},
};
use model::error::Refusal;

use crate::request::context::Context;

/// Returns the last commit of a followed stack, if it has failed.
pub(super) fn failed_commit<'a>(ledger: &'a Ledger, stack: &StackKey) -> Option<&'a str> {
    let tried = ledger.following(stack)?.tried.as_ref()?;
    matches!(tried.outcome, Attempt::Failed { .. }).then_some(tried.commit.as_str())
}

/// Reopens the failed commits of the stacks whose variables are stored under `key`, and returns a note for each.
/// Runs on the placer.
pub(crate) async fn failed_commits(cx: &Context<'_>, key: &StackKey) -> Result<Vec<String>, Refusal> {
    let ledger = cx.ledger();
    let stacks = ledger.stacks_of(&key.owner).map(|(stack, _)| stack.clone());
    let mut readers: Vec<StackKey> =
        stacks.filter(|stack| ledger.variables_for_preview(stack).as_ref() == Some(key)).collect();
    readers.push(key.clone());
    let mut notes = Vec::new();
    for stack in readers {
        let Some(commit) = failed_commit(&ledger, &stack) else { continue };
        notes.push(format!(
            "the failed commit {commit:.8} is tried again at the next check; `covey stack show {stack}` shows the result"
        ));
        let tried = Tried { commit: commit.to_owned(), outcome: Attempt::Running };
        let step = FollowStep::Report(Report::Tried(tried));
        cx.cell.commit(Command::Follow { stack, step }, no_quorum).await?;
    }
    Ok(notes)
}
