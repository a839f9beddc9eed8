//! What a stack follows, in `covey stack show` and `covey why`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::documents::following::FollowingShown;
use ledger::stacks::{Attempt, Following};
use model::job::quantity::format_duration;

use super::{joined, printable, table::paragraph, text, units::rough_time};

/// Returns nothing for a stack that follows no branch.
pub(crate) fn describe(shown: &FollowingShown, now: SystemTime) -> String {
    let Some(following) = &shown.following else { return String::new() };
    let source = &following.source;
    let branch = source.branch.as_ref().map_or("the default branch".to_owned(), text);
    let every = format_duration(source.every_ms);
    let checked = following.checked_ms.map_or("never".to_owned(), |at_ms| ago(at_ms, now));
    let mut lines = String::new();
    if let Some(original) = &shown.preview_of {
        lines += &paragraph(&format!("this stack is a preview of the branch {branch} of {}", text(original)));
    }
    lines += &paragraph(&format!("follows {branch} of {}, every {every}", text(&source.url)));
    lines += &format!("last checked: {checked}\n");
    if let Some(trouble) = &following.trouble {
        lines += &format!("the checks began to fail {}:\n", ago(trouble.since_ms, now));
        lines += &quoted(&trouble.text);
    }
    lines += &format!("last commit: {}\n", last_commit(following));
    if let Some(Attempt::Released { kept_changes }) = following.tried.as_ref().map(|tried| &tried.outcome)
        && !kept_changes.is_empty()
    {
        lines += &paragraph(&format!("kept manual changes: {}", joined(kept_changes, ", ")));
    }
    if let Some(failed) = following.failed.as_ref().filter(|_| has_failed(following)) {
        lines += &format!("the commit {:.8} failed {}:\n", text(&failed.commit), ago(failed.at_ms, now));
        lines += &quoted(&failed.text);
    }
    lines.extend(following.public_key.as_ref().map(|key| format!("deploy key: {}\n", text(key.trim()))));
    if let Some(previews) = &source.previews {
        lines += &paragraph(&format!(
            "previews: {} at BRANCH.{}",
            text(&previews.pattern),
            text(&previews.domain)
        ));
    }
    if !following.without_preview.is_empty() {
        lines += &paragraph(&format!(
            "no preview yet for {}: a stack has at most {} previews, and each needs a free name",
            joined(&following.without_preview, ", "),
            model::preview::MAX_PREVIEWS
        ));
    }
    for preview in &shown.previews {
        let state = preview.following.as_ref().map_or("-".to_owned(), last_commit);
        let stack = text(&preview.stack);
        lines += &paragraph(&format!(
            "preview of {}: {}, stack {stack}, {state}",
            text(&preview.branch),
            text(&preview.host)
        ));
    }
    lines
}

/// Whether the last commit has failed, and no other attempt has begun.
pub(crate) fn has_failed(following: &Following) -> bool {
    following.tried.as_ref().is_some_and(|tried| matches!(tried.outcome, Attempt::Failed { .. }))
}

fn last_commit(following: &Following) -> String {
    let Some(tried) = &following.tried else { return "none yet".to_owned() };
    let state = match tried.outcome {
        Attempt::Running => "is being released",
        Attempt::Released { .. } => "was released",
        Attempt::Failed { .. } => "has failed",
    };
    format!("{:.8} {state}", text(&tried.commit))
}

/// Indents the output of git or of a build, so that it cannot pass for covey's own.
fn quoted(output: &str) -> String {
    let mut lines = String::new();
    for line in output.lines() {
        lines += &format!("  | {}\n", printable(line));
    }
    lines
}

fn ago(at_ms: u64, now: SystemTime) -> String {
    let age = now.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(Duration::from_millis(at_ms));
    let (age, unit) = rough_time(age.as_secs());
    format!("{age}{unit:.1} ago")
}
