//! `covey stack follow-loop`, which runs in the task of a stack's follower (docs/following.md). All its state is in the ledger.
//!
//! One loop lists the repository, and another releases what the first has found, so that a long build delays no listing.

mod child;
mod decide;
mod git;

use std::{cell::Cell, time::Duration};

use api::{JobName, calls};
use ledger::stacks::{Attempt, Following, MAX_REPORT_TEXT, Report, Tried};
use model::{error::ErrorCode, util::text::truncate};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use self::{
    decide::{Action, Head, Listing},
    git::{Git, GitError},
};
use crate::{failure::Failure, output::printable, session::Session};

/// The pause after the cell has not responded.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The limit for fetching, building, rehearsing and releasing one commit.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2 * 3600);

/// Why a commit was not released.
#[derive(Debug, PartialEq, thiserror::Error)]
enum Setback {
    /// The commit is to blame, and is not tried again.
    #[error("{0}")]
    Failed(String),
    /// These variables have no value. The commit is tried again when one is set.
    #[error("{0}")]
    Unset(String, Vec<String>),
    /// The attempt is repeated after the next listing.
    #[error("{0}")]
    Postponed(String),
}

impl From<Failure> for Setback {
    fn from(why: Failure) -> Setback {
        Setback::Postponed(why.to_string())
    }
}

struct Follower<'a> {
    stack: &'a JobName,
    session: &'a Session,
    /// Why the last attempt was postponed. The next listing reports it as trouble.
    postponed: Cell<Option<String>>,
}

/// Runs until the task is stopped.
pub(super) async fn run(stack: &JobName, session: &Session) -> Result<(), Failure> {
    let follower = Follower { stack, session, postponed: Cell::new(None) };
    let (found, mut heads) = watch::channel(None::<Head>);
    let list = async {
        loop {
            let pause = follower.list(&found).await.unwrap_or_else(|why| {
                say!("cannot check the repository: {why}");
                RETRY_INTERVAL
            });
            sleep(pause).await;
        }
    };
    let release = async {
        while heads.changed().await.is_ok() {
            let Some(head) = heads.borrow_and_update().clone() else { continue };
            if let Err(why) = follower.advance(&head).await {
                say!("commit {} has to wait: {why}", head.commit);
            }
        }
    };
    tokio::select! {
        () = list => Ok(()),
        () = release => Ok(()),
    }
}

impl Follower<'_> {
    async fn report(&self, report: Report) -> Result<(), Failure> {
        self.session.ask(calls::ReportFollowing { stack: self.stack.clone(), report }).await.map(drop)
    }

    /// Returns the stack's record, and whether the cell is frozen.
    async fn read(&self) -> Result<(Following, bool), Failure> {
        let shown = self.session.read(calls::ShowFollowing { stack: self.stack.clone() }).await?;
        let missing = || Failure::new(ErrorCode::NotFound, "the stack follows no repository", None);
        Ok((shown.document.following.ok_or_else(missing)?, shown.coverage.frozen.is_some()))
    }

    /// Lists the repository once, and returns the time until the next listing.
    async fn list(&self, found: &watch::Sender<Option<Head>>) -> Result<Duration, Failure> {
        let (following, _) = self.read().await?;
        let git = Git::new(&following).map_err(Failure::system("prepare a folder for git"))?;
        let mut head: Option<Head> = None;
        let report = match git.list().await.map(|text| Listing::parse(&text)) {
            Err(why) => Report::Unreachable { text: why.to_string() },
            Ok(listing) => {
                head = listing.head(&following.source);
                match self.postponed.take() {
                    Some(text) => Report::Unreachable { text },
                    None => listing.report(&following.source, git.host_key()),
                }
            }
        };
        if let Report::Unreachable { text } = &report {
            say!("{text}");
        }
        // `follow --wait` takes the outcome that it sees after the first listing, which must not be that of an older commit.
        if let (None, Some(tried), Some(head)) = (following.checked_ms, &following.tried, &head)
            && tried.commit != head.commit
        {
            self.report(Report::Tried(Tried { commit: head.commit.clone(), outcome: Attempt::Running }))
                .await?;
        }
        // The report also fails if a preview cannot start, which must not hold up this stack.
        let reported = self.report(report).await;
        found.send_replace(head);
        reported?;
        Ok(Duration::from_millis(following.source.every_ms))
    }

    /// Releases the head of the branch, unless it has had its attempt.
    async fn advance(&self, head: &Head) -> Result<(), Failure> {
        let (following, is_frozen) = self.read().await?;
        let action = decide::action(&following, head, is_frozen);
        if action == Action::Nothing {
            return Ok(());
        }
        let commit = &head.commit;
        let tried = |outcome| Report::Tried(Tried { commit: commit.clone(), outcome });
        self.report(tried(Attempt::Running)).await?;
        say!("releasing commit {commit} of {}", printable(&head.branch));
        let late =
            format!("the commit was not released within {}", humantime::format_duration(ATTEMPT_TIMEOUT));
        let ended = timeout(ATTEMPT_TIMEOUT, self.attempt(action, &following, head)).await;
        let outcome = match ended.unwrap_or(Err(Setback::Failed(late))) {
            Ok(kept_changes) => {
                say!("commit {commit} is released");
                Attempt::Released { kept_changes }
            }
            // A freeze pauses releases, so the failure says nothing about the commit.
            Err(Setback::Failed(text)) if !self.read().await?.1 => {
                say!("commit {commit} has failed, and is not tried again");
                Attempt::Failed { text, missing_variables: Vec::new() }
            }
            Err(Setback::Unset(text, mut missing_variables)) => {
                missing_variables.truncate(ledger::stacks::MAX_FOLLOW_ITEMS);
                Attempt::Failed { text, missing_variables }
            }
            Err(why) => {
                self.postponed.set(Some(bounded(format!("commit {commit} will be tried again: {why}"))));
                return Ok(());
            }
        };
        self.report(tried(outcome)).await
    }

    /// Returns the manual changes that the release has kept.
    async fn attempt(
        &self,
        action: Action,
        following: &Following,
        head: &Head,
    ) -> Result<Vec<String>, Setback> {
        if action == Action::Repeat {
            let releases = match self.session.read(calls::ListReleases { stack: self.stack.clone() }).await {
                Err(why) if why.is_not_found() => Vec::new(),
                list => list?.items,
            };
            if let Some(release) = decide::release_of(&releases, &head.commit) {
                let ended = super::wait::until_ended(self.stack, release.release, None, self.session).await;
                ended.map_err(|why| decide::setback(Some(&why.refusal().code), bounded(why.to_string())))?;
                return Ok(decide::edits(release));
            }
        }
        let new_git = || Git::new(following).map_err(Failure::system("prepare a folder for git"));
        let git = new_git()?;
        let message = match git.check_out(head).await {
            Ok(message) => message,
            // An outage of the git host is not the commit's fault. `git` may have erased its copy of a refused token.
            Err(why @ GitError::Incomplete(_)) if new_git()?.list().await.is_ok() => {
                let text = bounded(printable(&why.to_string()).into_owned());
                say!("{text}");
                return Err(Setback::Failed(text));
            }
            Err(why) => return Err(Setback::Postponed(why.to_string())),
        };
        let checkout = child::Checkout { folder: &git.files(), commit: &head.commit, message: &message };
        child::up(self.stack, &following.source, &checkout).await
    }
}

/// Shortens a text to the size that a report may have.
fn bounded(text: String) -> String {
    truncate(text, MAX_REPORT_TEXT - '…'.len_utf8())
}
