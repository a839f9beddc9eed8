//! `covey stack`.

mod follow;
mod follower;
pub(crate) mod wait;

use std::{collections::BTreeSet, time::SystemTime};

use api::{
    JobName, calls,
    documents::stack::{ReleaseItem, StackSummary},
};
use serde_json::json;

use super::jobs::{run::default_file::files_of_default_stack, targets::Resolved};
use crate::{
    args::jobs::stack::Stack, context::remembered_owner, failure::Failure, input::compose_file, output,
    session::Session,
};

pub(crate) async fn request(verb: Stack, session: &Session) -> Result<(), Failure> {
    match verb {
        Stack::Ls => {
            let stacks = StackSummary::of_jobs(session.read(calls::ListJobs {}).await?);
            session.out.print(&json!(stacks), output::stacks::list)
        }
        Stack::Show { stack, release } => {
            let call = calls::ShowStack { stack: named_or_default(stack)?, release };
            session.show(call, |stack| output::stacks::details(stack, SystemTime::now())).await
        }
        Stack::History { stack } => {
            let call = calls::ListReleases { stack: named_or_default(stack)? };
            session.show(call, |list| output::stacks::history(list, SystemTime::now())).await
        }
        Stack::Follow(args) => follow::follow(*args, session).await,
        Stack::Unfollow { stack, yes } => follow::unfollow(named_or_default(stack)?, yes, session).await,
        Stack::FollowLoop { stack } => Box::pin(follower::run(&stack, session)).await,
        Stack::Source { stack } => super::sources::source(named_or_default(stack)?, session).await,
    }
}

/// Describes the verb's action, to complete "cannot …" in error messages.
pub(crate) fn describe(verb: &Stack) -> String {
    match verb {
        Stack::Ls => "list stacks".into(),
        Stack::Show { .. } => "show the stack".into(),
        Stack::History { .. } => "list the releases".into(),
        Stack::Follow(_) | Stack::FollowLoop { .. } => "follow the repository".into(),
        Stack::Unfollow { .. } => "stop following".into(),
        Stack::Source { .. } => "show the source".into(),
    }
}

/// Returns the stack that the user has named, or else the stack of the nearest Compose file.
pub(crate) fn named_or_default(stack: Option<JobName>) -> Result<JobName, Failure> {
    match stack {
        Some(stack) => Ok(stack),
        None => Ok(JobName {
            owner: remembered_owner(),
            name: compose_file::stack_name(&files_of_default_stack()?)?,
        }),
    }
}

/// Returns the failed release of each stack that the jobs belong to, if the user may read it.
pub(crate) async fn failed_releases(resolved: &Resolved, session: &Session) -> Vec<ReleaseItem> {
    let mut seen = BTreeSet::new();
    let mut releases = Vec::new();
    for job in resolved.items.iter().filter_map(|item| item.summary.as_ref()) {
        let Some(name) = job.stack.as_ref().filter(|_| job.failed_release.is_some()) else { continue };
        if seen.insert((&job.owner, name)) {
            let stack = JobName { owner: Some(job.owner.clone()), name: name.clone() };
            let details = session.try_read(calls::ShowStack { stack, release: job.failed_release }).await;
            releases.extend(details.map(|details| details.document.release));
        }
    }
    releases
}
