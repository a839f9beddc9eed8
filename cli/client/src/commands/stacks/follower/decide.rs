//! The decisions of a follower. They are pure.

use std::collections::BTreeMap;

use api::documents::stack::ReleaseItem;
use ledger::stacks::{
    Attempt, Followed, Following, MAX_FOLLOW_ITEMS, MAX_GIT_NAME, MAX_LISTED_BRANCHES, ReleaseKind, Report,
};
use model::{error::ErrorCode, preview, util::text::truncate};

use super::Setback;

/// The followed branch, and its newest commit.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Head {
    pub(super) branch: String,
    pub(super) commit: String,
}

/// The branches of a repository.
#[derive(Debug, Default)]
pub(super) struct Listing {
    default_branch: Option<String>,
    /// The commit of each branch.
    commits: BTreeMap<String, String>,
}

impl Listing {
    /// Parses the output of `git ls-remote --symref`.
    pub(super) fn parse(text: &str) -> Listing {
        let mut listing = Listing::default();
        for (value, name) in text.lines().filter_map(|line| line.split_once('\t')) {
            if let ("HEAD", Some(branch)) = (name, value.strip_prefix("ref: refs/heads/")) {
                listing.default_branch = Some(branch.to_owned());
            } else if let Some(branch) = name.strip_prefix("refs/heads/")
                && branch.len() <= MAX_GIT_NAME
                && value.bytes().all(|byte| byte.is_ascii_hexdigit())
            {
                listing.commits.insert(branch.to_owned(), value.to_owned());
            }
        }
        listing
    }

    pub(super) fn head(&self, source: &Followed) -> Option<Head> {
        let branch = source.branch.as_ref().or(self.default_branch.as_ref())?;
        Some(Head { branch: branch.clone(), commit: self.commits.get(branch)?.clone() })
    }

    /// Returns what to tell the cell. It deletes the previews that a listing lacks, so a doubtful one is reported as trouble.
    pub(super) fn report(&self, source: &Followed, host_key: Option<String>) -> Report {
        let Some(head) = self.head(source) else {
            let text = match &source.branch {
                Some(branch) => {
                    format!("the repository has no branch {branch}; push it, or follow another one")
                }
                None => {
                    "the repository has no default branch; push one, or follow it with --branch".to_owned()
                }
            };
            return Report::Unreachable { text };
        };
        let has_preview = |branch: &&String| {
            **branch != head.branch
                && source.previews.as_ref().is_some_and(|it| preview::matches(&it.pattern, branch))
        };
        let branches: Vec<String> = self.commits.keys().filter(has_preview).cloned().collect();
        if branches.len() > MAX_LISTED_BRANCHES {
            let text = format!(
                "more than {MAX_LISTED_BRANCHES} branches match --previews; choose a narrower pattern"
            );
            return Report::Unreachable { text };
        }
        Report::Listed { host_key, branches }
    }
}

/// What to do with the head of the branch.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Action {
    Nothing,
    Release,
    /// An earlier attempt has no outcome, and may have begun a release.
    Repeat,
}

/// Looks neither at the commit's ancestors nor at what the stack runs. So a force push is released, and a manual rollback holds.
pub(super) fn action(following: &Following, head: &Head, is_frozen: bool) -> Action {
    match following.tried.as_ref().filter(|tried| tried.commit == head.commit) {
        _ if is_frozen => Action::Nothing,
        None => Action::Release,
        Some(tried) if tried.outcome != Attempt::Running => Action::Nothing,
        // New variables have reopened the commit, so its earlier release does not count.
        Some(_) if following.failed.as_ref().is_some_and(|it| it.commit == head.commit) => Action::Release,
        Some(_) => Action::Repeat,
    }
}

/// Returns the release that an interrupted attempt has begun. The newest of `releases` comes first.
pub(super) fn release_of<'a>(releases: &'a [ReleaseItem], commit: &str) -> Option<&'a ReleaseItem> {
    let deployed = releases.iter().find(|release| release.kind.is(ReleaseKind::Deploy))?;
    (deployed.commit.as_deref() == Some(commit)).then_some(deployed)
}

/// Lists the manual changes that a release contains.
pub(super) fn edits(release: &ReleaseItem) -> Vec<String> {
    let edits = release.edited.iter().map(|(job, keys)| format!("{job}: {}", keys.join(", ")));
    edits.map(kept_change).take(MAX_FOLLOW_ITEMS).collect()
}

/// Shortens the description of a manual change to the size that a report may have.
pub(super) fn kept_change(text: String) -> String {
    truncate(text, MAX_GIT_NAME - '…'.len_utf8())
}

/// Decides whether the commit is to blame for an error.
pub(super) fn setback(code: Option<&ErrorCode>, text: String) -> Setback {
    use ErrorCode::{Busy, Interrupted, NoAgent, NoQuorum, NotStarted, Timeout, Unreachable};
    match code {
        Some(Busy | Interrupted | NoAgent | NoQuorum | NotStarted | Timeout | Unreachable) => {
            Setback::Postponed(text)
        }
        _ => Setback::Failed(text),
    }
}

#[cfg(test)]
mod tests {
    use ledger::stacks::{FailedCommit, Previews, Tried};

    use super::*;

    const LISTED: &str = "ref: refs/heads/main\tHEAD\naa\tHEAD\nbb\trefs/heads/feature/x\naa\trefs/heads/main\n\
                          --help\trefs/heads/evil\n";

    fn head(branch: &str, commit: &str) -> Head {
        Head { branch: branch.into(), commit: commit.into() }
    }

    fn source(branch: Option<&str>) -> Followed {
        let previews = Some(Previews { pattern: "*".into(), domain: "example.org".into() });
        Followed { branch: branch.map(String::from), previews, ..Followed::default() }
    }

    #[test]
    fn the_followed_branch_gets_no_preview() {
        let listing = Listing::parse(LISTED);
        assert_eq!(listing.head(&source(None)), Some(head("main", "aa")));
        assert_eq!(listing.head(&source(Some("feature/x"))), Some(head("feature/x", "bb")));
        let listed = Report::Listed { host_key: None, branches: vec!["feature/x".into()] };
        assert_eq!(listing.report(&source(None), None), listed);
    }

    #[test]
    fn a_missing_branch_is_trouble_and_deletes_no_preview() {
        for (text, branch) in [(LISTED, Some("gone")), ("", None)] {
            let listing = Listing::parse(text);
            assert_eq!(listing.head(&source(branch)), None);
            assert!(matches!(listing.report(&source(branch), None), Report::Unreachable { .. }));
        }
    }

    #[test]
    fn a_commit_is_tried_until_it_has_an_outcome() {
        assert_eq!(action(&Following::default(), &head("main", "aa"), false), Action::Release);
        for (outcome, expected) in [
            (Attempt::Running, Action::Repeat),
            (Attempt::Released { kept_changes: Vec::new() }, Action::Nothing),
            (Attempt::Failed { text: String::new(), missing_variables: Vec::new() }, Action::Nothing),
        ] {
            let following =
                Following { tried: Some(Tried { commit: "aa".into(), outcome }), ..Following::default() };
            assert_eq!(action(&following, &head("main", "aa"), false), expected);
            assert_eq!(action(&following, &head("main", "bb"), false), Action::Release);
            assert_eq!(action(&following, &head("main", "bb"), true), Action::Nothing);
        }
    }

    #[test]
    fn a_reopened_commit_gets_a_new_release() {
        for (failed, expected) in [("aa", Action::Release), ("bb", Action::Repeat)] {
            let following = Following {
                tried: Some(Tried { commit: "aa".into(), outcome: Attempt::Running }),
                failed: Some(FailedCommit { commit: failed.into(), ..FailedCommit::default() }),
                ..Following::default()
            };
            assert_eq!(action(&following, &head("main", "aa"), false), expected);
        }
    }

    #[test]
    fn a_force_push_to_an_old_commit_does_not_find_its_old_release() {
        let release = |release: u64, kind: ReleaseKind, commit: &str| ReleaseItem {
            release,
            kind: kind.into(),
            commit: Some(commit.into()),
            ..ReleaseItem::default()
        };
        let releases = [
            release(3, ReleaseKind::Rollback { to: 1 }, "aa"),
            release(2, ReleaseKind::Deploy, "bb"),
            release(1, ReleaseKind::Deploy, "aa"),
        ];
        assert_eq!(release_of(&releases, "bb"), Some(&releases[1]));
        assert_eq!(release_of(&releases, "aa"), None);
    }

    #[test]
    fn an_outage_is_not_the_fault_of_the_commit() {
        assert!(matches!(setback(Some(&ErrorCode::NoQuorum), String::new()), Setback::Postponed(_)));
        assert!(matches!(setback(Some(&ErrorCode::Unsettled), String::new()), Setback::Failed(_)));
    }
}
