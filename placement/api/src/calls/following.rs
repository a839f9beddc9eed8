//! Calls about stacks that follow a git branch.

use ledger::stacks::{
    Attempt, Followed, MAX_FOLLOW_ITEMS, MAX_GIT_NAME, MAX_LISTED_BRANCHES, MAX_REPORT_TEXT, Previews,
    Report, Tried,
};

use super::{
    declaration::calls,
    route::{Change, Read},
};
use crate::{
    JobName, Secret,
    access::{Audited, Need, Verb},
    bounds::{Base64, Bounded, Checked, LABELS, MAX_HASH, MAX_LABEL, MAX_PASSWORD, Texts},
    documents::{
        Single,
        following::{FollowingChanged, FollowingShown},
    },
};

calls! {
    /// Calls about stacks that follow a git branch.
    pub enum FollowingCall;

    /// Keeps a stack at the head of a git branch. A repeated call replaces the settings, forgets a failed commit and unpins the
    /// host's key.
    pub struct FollowStack {
        stack: JobName,
        source: Followed,
        /// The domain under which the stack may serve names.
        domain: Option<String> [MAX_LABEL],
        /// Further rights for the stack's jobs. The caller must have them.
        #[serde(default)]
        grants: Vec<String> [LABELS],
        /// The deploy key or the URL's credentials, in base64. Without it, the stored one is kept if the URL is the same.
        credential: Option<Secret> [Base64 { bytes: MAX_PASSWORD }],
        /// The public half of the deploy key.
        public_key: Option<String> [MAX_REPORT_TEXT],
    } -> FollowingChanged {
        route: Change,
        verb: Verb::new("stack follow", Need::Change, Audited::AtEnd).not_for_tasks(),
        action: |call, action| {
            // The URL is left out, because a mistaken one may contain a password.
            let action = action.on_owned(&call.stack).each("--branch ", &call.source.branch);
            action.each("--domain ", &call.domain).each("--grant ", &call.grants)
        },
        events: ["stack_followed"],
        uses_sealed_values: true,
    }

    /// Stops following. The stack keeps running, and its follower, its credential and its previews are deleted.
    pub struct UnfollowStack {
        stack: JobName,
    } -> FollowingChanged {
        route: Change,
        verb: Verb::new("stack unfollow", Need::Change, Audited::AtEnd).not_for_tasks(),
        action: |call, action| action.on_owned(&call.stack),
        events: ["stack_unfollowed"],
    }

    /// Tells what a stack follows, and lists its previews.
    pub struct ShowFollowing {
        stack: JobName,
    } -> Single<FollowingShown> {
        route: Read,
        verb: super::ShowStack::VERB,
        action: |call, action| action.on_owned(&call.stack),
    }

    /// Records what the follower of a stack has seen or done. Nobody else may make this call, and the audit log
    /// records only the reports that fail.
    pub struct ReportFollowing {
        stack: JobName,
        report: Report,
    } -> FollowingChanged {
        route: Change,
        verb: Verb::new("stack follow (report)", Need::Change, Audited::AtEnd),
        action: |call, action| action.on_owned(&call.stack),
        uses_sealed_values: true,
    }
}

impl Bounded for Followed {
    fn check(&self, _: &str, (): ()) -> Checked {
        let Followed { url, branch, every_ms: _, files, rehearse: _, previews } = self;
        url.check("url", MAX_GIT_NAME)?;
        branch.check("branch", MAX_GIT_NAME)?;
        files.check("files", Texts { count: MAX_FOLLOW_ITEMS, bytes: MAX_GIT_NAME })?;
        let Some(Previews { pattern, domain }) = previews else { return Ok(()) };
        pattern.check("previews.pattern", MAX_GIT_NAME)?;
        domain.check("previews.domain", MAX_LABEL)
    }
}

impl Bounded for Report {
    fn check(&self, _: &str, (): ()) -> Checked {
        match self {
            Report::Listed { host_key, branches } => {
                host_key.check("host_key", MAX_REPORT_TEXT)?;
                branches.check("branches", Texts { count: MAX_LISTED_BRANCHES, bytes: MAX_GIT_NAME })
            }
            Report::Unreachable { text } => text.check("text", MAX_REPORT_TEXT),
            Report::Tried(Tried { commit, outcome }) => {
                commit.check("commit", MAX_HASH)?;
                match outcome {
                    Attempt::Running => Ok(()),
                    Attempt::Released { kept_changes } => kept_changes
                        .check("kept_changes", Texts { count: MAX_FOLLOW_ITEMS, bytes: MAX_GIT_NAME }),
                    Attempt::Failed { text, missing_variables } => {
                        text.check("text", MAX_REPORT_TEXT)?;
                        missing_variables.check(
                            "missing_variables",
                            Texts { count: MAX_FOLLOW_ITEMS, bytes: MAX_GIT_NAME },
                        )
                    }
                }
            }
        }
    }
}
