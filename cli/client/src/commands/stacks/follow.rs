//! `covey stack follow` and `covey stack unfollow`.

use std::{io, time::Duration};

use api::{
    JobName, Secret, calls,
    documents::following::{FollowingChanged, PreviewItem},
};
use ledger::stacks::{Attempt, FOLLOWER_SUFFIX, Followed, Previews, Tried};
use model::{error::ErrorCode, preview};
use ssh_key::{LineEnding, PrivateKey, private::Ed25519Keypair};

use super::wait::OUTAGE_TIMEOUT;
use crate::{
    args::{jobs::follow::Follow, values::times::DurationArg},
    commands::waiting::{Step, Waiter},
    context::remembered_owner,
    document,
    failure::Failure,
    input::{compose_file::stored::check_owner, question::confirm},
    output::printable,
    session::Session,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The address of a repository.
#[derive(Debug, PartialEq)]
struct Repository {
    /// Contains no credentials.
    url: String,
    /// A line in the format of `git credential-store`.
    login: Option<String>,
}

impl Repository {
    fn new(url: &str) -> Repository {
        let split = url.split_once("://").filter(|(scheme, _)| scheme.to_lowercase().starts_with("http"));
        let Some((scheme, (user, place))) =
            split.and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?)))
        else {
            return Repository { url: url.to_owned(), login: None };
        };
        // A password may contain a `/`. If a host and a port precede the `/`, the `@` belongs to the path.
        let is_host = |text: &str| text.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_ok());
        if user.split_once('/').is_some_and(|(first, _)| is_host(first)) {
            return Repository { url: url.to_owned(), login: None };
        }
        let user = user.replace('@', "%40").replace('/', "%2F").replace('#', "%23").replace('?', "%3F");
        let separator = if user.contains(':') { "" } else { ":" };
        let host = place.split('/').next().unwrap_or(place);
        Repository {
            url: format!("{scheme}://{place}"),
            login: Some(format!("{scheme}://{user}{separator}@{host}\n")),
        }
    }

    fn uses_ssh(&self) -> bool {
        self.url.starts_with("ssh://") || !self.url.contains("://")
    }

    /// The last part of the path, as the name of a stack.
    fn name(&self) -> String {
        let path = self.url.trim_end_matches('/').trim_end_matches(".git").trim_end_matches('/');
        compose::job_name("", path.rsplit(['/', ':']).next().unwrap_or(path))
    }
}

/// Both halves of a deploy key, in the formats of OpenSSH.
struct DeployKey {
    private: Secret,
    public: String,
}

impl DeployKey {
    fn generate(stack: &str) -> io::Result<DeployKey> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(|why| io::Error::other(why.to_string()))?;
        let key = PrivateKey::from(Ed25519Keypair::from_seed(&seed));
        let failed = |why: ssh_key::Error| io::Error::other(why.to_string());
        let private = key.to_openssh(LineEnding::LF).map_err(failed)?;
        let public = key.public_key().to_openssh().map_err(failed)?;
        Ok(DeployKey {
            private: Secret::encode(private.as_bytes()),
            public: format!("{public} covey-{stack}"),
        })
    }
}

pub(super) async fn follow(args: Follow, session: &Session) -> Result<(), Failure> {
    let repository = Repository::new(&args.url);
    let named = args.stack.unwrap_or_else(|| JobName { owner: None, name: repository.name() });
    let stack = JobName { owner: named.owner.or(args.owner).or_else(remembered_owner), name: named.name };
    check_owner(&stack, &session.read(calls::ShowSource { stack: stack.clone(), release: None }).await?)?;
    let shown = session.read(calls::ShowFollowing { stack: stack.clone() }).await?.document;
    let before = shown.following.filter(|before| before.source.url == repository.url);
    let pattern = args.previews.as_ref().filter(|_| before.is_some());
    let mut dropped = shown.previews;
    let keeps_preview = |branch: &String| {
        args.branch.as_ref() != Some(branch) && pattern.is_some_and(|it| preview::matches(it, branch))
    };
    dropped.retain(|it| !keeps_preview(&it.branch));
    confirm_deletion(&dropped, args.yes)?;
    let old_key = before.and_then(|before| before.public_key);
    let new_key = (repository.uses_ssh() && old_key.is_none()).then(|| DeployKey::generate(&stack.name));
    let new_key = new_key.transpose().map_err(Failure::system("create a deploy key"))?;
    let public_key = new_key.as_ref().map(|key| key.public.clone());
    let login = repository.login.map(|line| Secret::encode(line.as_bytes()));

    let previews =
        args.previews.zip(args.domain.clone()).map(|(pattern, domain)| Previews { pattern, domain });
    if let Some(Previews { pattern, domain }) = &previews {
        say!("note: each branch that matches {pattern} gets a preview at BRANCH.{domain}");
        say!("note: a preview and its volumes are deleted with its branch");
    }
    let branch = args.branch.as_deref().unwrap_or("the default branch");
    let mut text = format!("{stack} follows {branch} of {}", repository.url);
    if let Some(key) = public_key.as_ref().or(old_key.as_ref()) {
        text += &format!("\nthe repository needs this read-only deploy key:\n  {}", printable(key));
    }
    let source = Followed {
        url: repository.url,
        branch: args.branch,
        every_ms: args.every.millis(),
        files: args.file,
        rehearse: args.rehearse,
        previews,
    };
    let call = calls::FollowStack {
        stack: stack.clone(),
        source,
        domain: args.domain,
        grants: args.grant,
        credential: new_key.map(|key| key.private).or(login),
        public_key: public_key.clone(),
    };
    let mut response = session.ask(call).await?;
    session.out.print_unless_json(&text)?;
    let FollowingChanged { owner, following, .. } = document::read(&response)?;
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
                Attempt::Failed { text } => {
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
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn credentials_leave_the_url() {
        for (user, stored) in [("ann:pw", "ann:pw"), ("token", "token:"), ("ann:a/b@c", "ann:a%2Fb%40c")] {
            let repository = Repository::new(&format!("https://{user}@host:8443/shop.git"));
            assert_eq!(repository.url, "https://host:8443/shop.git");
            assert_eq!(repository.login, Some(format!("https://{stored}@host:8443\n")));
        }
        for url in ["https://host/@ann/shop", "https://host:8443/a@b", "ssh://git@host/shop", "git@host:shop"]
        {
            assert_eq!(Repository::new(url), Repository { url: url.to_owned(), login: None });
        }
    }

    #[test]
    fn the_stack_is_named_after_the_repository() {
        for url in ["git@host:My_Shop.git", "https://host/a/my-shop/", "ssh://host/my.shop/.git"] {
            assert_eq!(Repository::new(url).name(), "my-shop");
        }
    }

    #[test]
    fn the_halves_of_a_deploy_key_belong_together() {
        let key = DeployKey::generate("shop").unwrap();
        let private = PrivateKey::from_openssh(key.private.decode().unwrap()).unwrap();
        assert_eq!(key.public, private.public_key().to_openssh().unwrap() + " covey-shop");
    }
}
