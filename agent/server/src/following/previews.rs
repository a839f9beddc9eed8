//! Creates and removes the previews of a stack, and gives each a follower of its own (docs/following.md).

use ledger::{
    Command, Ledger,
    stacks::{CopyStep, Followed, Following, StackKey},
};
use model::error::Refusal;

use super::start::{propose_as_cell, start_following};
use crate::request::context::Context;

/// Leaves a stack with the previews of these branches. They must come from a successful listing, or be empty because the
/// stack stops following. If this fails, the next call continues.
pub(super) async fn reconcile(
    cx: &Context<'_>,
    stack: &StackKey,
    branches: &[String],
) -> Result<(), Refusal> {
    if cx.ledger().would_change_previews(stack, branches) {
        let step = CopyStep::Previews { branches: branches.to_vec() };
        propose_as_cell(cx, Command::Copy { stack: stack.clone(), step }).await?;
        cx.cell.catch_up().await;
    }
    let outdated = outdated_followers(&cx.ledger(), stack);
    // One preview that cannot start must not hold up the others.
    let mut result = Ok(());
    for (key, wanted) in outdated {
        result = result.and(start_following(cx, &key, wanted).await);
    }
    result
}

/// Returns the previews that have no follower, or one with earlier settings, and what each must follow.
fn outdated_followers(ledger: &Ledger, stack: &StackKey) -> Vec<(StackKey, Following)> {
    let Some(original) = ledger.following(stack) else { return Vec::new() };
    let outdated = ledger.previews_of(stack).filter_map(|(key, preview)| {
        let wanted = following_of(original, &preview.branch);
        let is_current = ledger.following(key).is_some_and(|known| has_settings(known, &wanted));
        (!is_current).then(|| (key.clone(), wanted))
    });
    outdated.collect()
}

/// Returns what the preview of a branch follows. It gets none of the further rights that the original was granted.
fn following_of(original: &Following, branch: &str) -> Following {
    let branch = Some(branch.to_owned());
    let rights = original.rights.iter().filter(|right| *right == "build" || right.starts_with("domain:"));
    Following {
        source: Followed { branch, rehearse: false, previews: None, ..original.source.clone() },
        rights: rights.cloned().collect(),
        secret: original.secret.clone(),
        host_key: original.host_key.clone(),
        ..Following::default()
    }
}

fn has_settings(known: &Following, wanted: &Following) -> bool {
    known.source == wanted.source
        && known.rights == wanted.rights
        && known.secret == wanted.secret
        && (wanted.host_key.is_none() || known.host_key == wanted.host_key)
}
