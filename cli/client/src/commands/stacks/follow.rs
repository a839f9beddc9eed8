//! `covey stack follow` and `covey stack unfollow`.

use std::{io, time::Duration};

use api::{
    JobName, calls,
    documents::following::{FollowingChanged, PreviewItem},
    stacks::follow::{Credential, Repository, dropped_previews},
};
use ledger::stacks::{Attempt, FOLLOWER_SUFFIX, Followed, Previews, Tried};
use model::error::ErrorCode;

use super::wait::OUTAGE_TIMEOUT;
use crate::{
    args::{jobs::follow::Follow, values::times::DurationArg},
    commands::{
        jobs::wait,
        waiting::{Step, Waiter},
    },
    context::remembered_owner,
    document,
    failure::Failure,
    input::compose_file::stored::check_owner,
    output::printable,
    question::confirm,
    session::Session,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The last part of a repository's path, as the name of a stack.
fn stack_name(url: &str) -> String {
    let path = url.trim_end_matches('/').trim_end_matches(".git").trim_end_matches('/');
    compose::job_name("", path.rsplit(['/', ':']).next().unwrap_or(path))
}

fn random_seed() -> Result<[u8; 32], Failure> {
    let mut seed = [0; 32];
    let filled = getrandom::fill(&mut seed).map_err(|why| io::Error::other(why.to_string()));
    filled.map_err(Failure::system("create a deploy key"))?;
    Ok(seed)
}

pub(super) async fn follow(args: Follow, session: &Session) -> Result<(), Failure> {
    let repository = Repository::new(&args.url);
    let named = args.stack.unwrap_or_else(|| JobName { owner: None, name: stack_name(&repository.url) });
    let stack = JobName { owner: named.owner.or(args.owner).or_else(remembered_owner), name: named.name };
    check_owner(&stack, &session.read(calls::ShowSource { stack: stack.clone(), release: None }).await?)?;
    let shown = session.read(calls::ShowFollowing { stack: stack.clone() }).await?.document;
    let previews =
        args.previews.zip(args.domain.clone()).map(|(pattern, domain)| Previews { pattern, domain });
    let source = Followed {
        url: repository.url.clone(),
        branch: args.branch,
        every_ms: args.every.millis(),
        files: args.file,
        rehearse: args.rehearse,
        previews,
    };
    confirm_deletion(&dropped_previews(&shown, &source), args.yes)?;
    let Credential { secret, public_key } = repository.credential(&stack.name, &shown, &random_seed()?)?;

    if let Some(Previews { pattern, domain }) = &source.previews {
        say!("note: each branch that matches {pattern} gets a preview at BRANCH.{domain}");
        say!("note: a preview and its volumes are deleted with its branch");
    }
    let branch = source.branch.as_deref().unwrap_or("the default branch");
    let mut text = format!("{stack} follows {branch} of {}", source.url);
    let call = calls::FollowStack {
        stack: stack.clone(),
        source,
        domain: args.domain,
        grants: args.grant,
        credential: secret,
        public_key: public_key.clone(),
    };
    let mut response = session.ask(call).await?;
    let FollowingChanged { owner, following, .. } = document::read(&response)?;
    if let Some(key) = following.as_ref().and_then(|following| following.public_key.as_ref()) {
        let lead = if public_key.is_some() { "the repository needs this" } else { "it keeps its" };
        text += &format!("\n{lead} read-only deploy key:\n  {}", printable(key));
    }
    session.out.print_unless_json(&text)?;
    if following.is_some_and(|following| !following.rights.contains("build")) {
        say!(
            "note: a commit that builds an image will fail, because you or the stack's owner lack the right `build`"
        );
        say!(
            "note: an admin can run `covey user grant {} build`; then repeat this command",
            printable(&owner)
        );
    }
    if args.waiting.wait {
        until_released(&stack, public_key.is_some(), args.waiting.timeout, session).await?;
        announce(&stack, args.waiting.timeout, session).await?;
        response["following"] = session.ask(calls::ShowFollowing { stack }).await?["following"].take();
    }
    if session.out.is_json() { session.out.print_json(&response) } else { Ok(()) }
}

/// Waits for the first listing and for the outcome of its commit. While the user has yet to install a new key, trouble is expected.
async fn until_released(
    stack: &JobName,
    has_new_key: bool,
    timeout: Option<DurationArg>,
    session: &Session,
) -> Result<(), Failure> {
    let hint = format!(
        "`covey stack show {stack}` shows its status, and `covey logs {stack}{FOLLOWER_SUFFIX}` the details; \
         it keeps following the repository until you run `covey stack unfollow {stack}`"
    );
    let waiter =
        Waiter::new(format!("{stack} still follows the repository"), hint).tolerating_outages(OUTAGE_TIMEOUT);
    let mut released = String::new();
    let goal = async || -> Result<Step, Failure> {
        let shown = match session.read(calls::ShowFollowing { stack: stack.clone() }).await {
            Err(Failure::Refused(why)) if why.code == ErrorCode::NoQuorum => {
                return Ok(Step::RetryAfter(POLL_INTERVAL));
            }
            shown => shown?.document,
        };
        let following = shown.following.ok_or_else(|| Failure::Unsettled {
            message: format!("{stack} was unfollowed"),
            hint: "`covey stack follow URL` follows it again".to_owned(),
        })?;
        match (following.trouble, following.checked_ms.and(following.tried)) {
            (Some(trouble), _) if has_new_key => {
                waiter.show(format!(
                    "waiting for the deploy key and the branch: {}",
                    printable(&trouble.text.replace('\n', " "))
                ));
            }
            (Some(trouble), _) => return Err(waiter.unsettled(printable_lines(&trouble.text))),
            (None, None) => waiter.show("waiting for the follower to read the repository".to_owned()),
            (None, Some(Tried { commit, outcome })) => match outcome {
                Attempt::Running => waiter.show(format!("releasing commit {}", printable(&commit))),
                Attempt::Failed { text, .. } => {
                    return Err(
                        waiter.unsettled(printable_lines(&format!("commit {commit} has failed:\n{text}")))
                    );
                }
                Attempt::Released { kept_changes } => {
                    released = format!("commit {commit} is released");
                    released.extend(kept_changes.iter().map(|change| format!("\n  kept: {change}")));
                    return Ok(Step::Done);
                }
            },
        }
        Ok(Step::RetryAfter(POLL_INTERVAL))
    };
    match waiter.until(timeout, goal).await? {
        Some(late) => Err(waiter.unsettled(format!("the head of the branch was not released {late}"))),
        None => session.out.print_unless_json(&printable_lines(&released)),
    }
}

/// Prints where the stack's jobs can be reached, or why their domains do not work, as `covey up --wait` does.
async fn announce(stack: &JobName, timeout: Option<DurationArg>, session: &Session) -> Result<(), Failure> {
    let details = session.read(calls::ShowStack { stack: stack.clone(), release: None }).await?.document;
    let mut jobs = Vec::new();
    for summary in details.jobs {
        let job = JobName { owner: stack.owner.clone(), name: summary.name };
        jobs.push(session.ask(calls::ShowJob { job }).await?);
    }
    wait::announce(&jobs, timeout, session).await
}

fn printable_lines(text: &str) -> String {
    text.lines().map(printable).collect::<Vec<_>>().join("\n")
}

fn confirm_deletion(previews: &[PreviewItem], is_confirmed: bool) -> Result<(), Failure> {
    if previews.is_empty() {
        return Ok(());
    }
    say!("this deletes these previews and their volumes:");
    previews.iter().for_each(|preview| say!("  {}", printable(&preview.stack)));
    if !is_confirmed {
        confirm("Delete them?")?;
    }
    Ok(())
}

pub(super) async fn unfollow(stack: JobName, is_confirmed: bool, session: &Session) -> Result<(), Failure> {
    let previews = session.read(calls::ShowFollowing { stack: stack.clone() }).await?.document.previews;
    confirm_deletion(&previews, is_confirmed)?;
    let text = format!("{stack} no longer follows a repository; its jobs stay as they are");
    session.out.print_either(&session.ask(calls::UnfollowStack { stack }).await?, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stack_is_named_after_the_repository() {
        for url in ["git@host:My_Shop.git", "https://host/a/my-shop/", "ssh://host/my.shop/.git"] {
            assert_eq!(stack_name(url), "my-shop");
        }
    }
}
