//! The follower's job, and the entry that starts it.

use std::collections::BTreeMap;

use agent_control::errors::no_quorum;
use host::clock;
use ledger::{
    Command, Expect, Ledger, Submission,
    stacks::{FollowStep, Following, NewFollowing, NewSecret, StackKey, follower_of},
};
use model::{error::Refusal, ids::Principal, job::Band};
use serde_json::{Value, json};

use crate::request::context::Context;

/// Returns the job that follows a branch for `stack`. It is not a part of the stack, so the repository's files cannot change it,
/// and no job of the stack can connect to it.
pub(super) fn follower_document(stack: &StackKey, following: &Following, image: &str) -> Value {
    let name = follower_of(stack).name;
    let mut identity = following.rights.clone();
    identity.insert(format!("stack:{}", stack.name));
    let mut document = json!({
        "name": name,
        "identity": identity,
        "networks": [name],
        "task": {
            "image": image,
            "command": ["/.covey/bin/covey", "stack", "follow-loop", stack.name],
            "cpu": { "min": "10m" },
            "memory": { "min": "32MiB" },
            "init": true,
            "restart": "always",
        },
    });
    if let Some(secret) = &following.secret {
        document["task"]["secrets"] = json!([{ "name": secret, "path": "/run/secrets/git", "mode": "0400" }]);
    }
    document
}

/// Returns the entry that records `following` and replaces the follower. `images` has the digest of the git image.
pub(super) fn begin_command(
    ledger: &Ledger,
    stack: &StackKey,
    following: Following,
    credential: Option<NewSecret>,
    images: BTreeMap<String, String>,
) -> Command {
    let image = images.keys().next().map(String::as_str).unwrap_or_default();
    let mut document = follower_document(stack, &following, image);
    if ledger.preview(stack).is_some() {
        // It checks out whatever anybody pushes, so it must give way like the preview's own tasks.
        document["band"] = Band::Batch.as_str().into();
    }
    let owner = Principal(stack.owner.clone());
    let mut bands = ledger.default_bands(&owner, &stack.owner, &[&document], clock::now().wall_ms);
    let document = bands.completed.remove(&0).unwrap_or(document);
    let follower =
        Submission { job: follower_of(stack), document, images, expect: Expect::Any, origin: None };
    let new = NewFollowing { following, credential, follower };
    Command::Follow { stack: stack.clone(), step: FollowStep::Begin(Box::new(new)) }
}

/// Lets a preview follow its branch, with the image of its original's follower. This replaces any earlier follower.
/// The cell acts for itself, so the caller must have narrowed the rights. Runs on the placer.
pub(super) async fn start_following(
    cx: &Context<'_>,
    stack: &StackKey,
    following: Following,
) -> Result<(), Refusal> {
    let ledger = cx.ledger();
    let original = ledger.stack_copy(stack).map(|copy| stack.sibling(&copy.original));
    let parent = original.and_then(|original| ledger.jobs.get(&follower_of(&original)));
    let parent =
        parent.ok_or_else(|| Refusal::invalid(format!("{stack} is not a copy of a followed stack")))?;
    propose_as_cell(cx, begin_command(&ledger, stack, following, None, parent.images.clone())).await
}

/// Commits a command without checking the caller's rights. Runs on the placer.
pub(super) async fn propose_as_cell(cx: &Context<'_>, command: Command) -> Result<(), Refusal> {
    cx.cell.commit(command, no_quorum).await.map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::job::Job;

    use super::*;

    #[test]
    fn a_follower_is_a_valid_job_outside_its_stack() {
        let stack = StackKey { owner: "ann".into(), name: "shop".into() };
        let following = Following { secret: Some("shop-covey-git".into()), ..Following::default() };
        let job = Job::from_document(&follower_document(&stack, &following, "git:1")).unwrap();
        assert_eq!(job.task.container.stack, None);
        assert_eq!(job.task.container.identity, Some(["stack:shop".to_owned()].into()));
    }
}
