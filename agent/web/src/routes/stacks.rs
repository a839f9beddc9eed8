//! Stacks and their releases.

use std::time::Duration;

use api::{
    calls,
    documents::{
        List,
        following::{FollowingChanged, PreviewItem},
        operations::OperationItem,
        stack::{StackChanged, StackSummary},
    },
    stacks::follow::{Credential, Repository, dropped_previews},
};
use ledger::stacks::{Followed, Previews};
use model::error::{ErrorCode, Refusal};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::time::sleep;

use crate::{
    error::{internal, invalid},
    route::{Context, Document, Route, route},
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn routes() -> Vec<Route> {
    vec![
        route!(GET "/v1/stacks", "Lists stacks", () -> List<StackSummary>,
            |c| Document(StackSummary::of_jobs(c.ask(calls::ListJobs {}).await?))),
        Route::get::<calls::ShowStack>("/v1/stacks/{owner}/{name}"),
        Route::get::<calls::ListReleases>("/v1/stacks/{owner}/{name}/releases"),
        Route::get::<calls::DiffRelease>("/v1/stacks/{owner}/{name}/releases/{release}/diff"),
        route!(POST "/v1/stacks/{owner}/{name}/stop", "Stops each job of a stack after the jobs that need it",
            () -> StackChanged, |c| {
            let stack = c.job()?;
            let done = c.ask(calls::StopStack { stack: stack.clone() }).await?;
            watch(c, stack.owner, done.operation, |it| !it.has_stages_left).await?;
            Document(done)
        })
        .for_page(),
        Route::post::<calls::StartStack>("/v1/stacks/{owner}/{name}/start").for_page(),
        Route::post::<calls::RestartStack>("/v1/stacks/{owner}/{name}/restart").for_page(),
        route!(POST "/v1/stacks/{owner}/{name}/remove", "Stops a stack, waits for its tasks, and removes it", (
            /// Deletes the stack's volumes and their data too, except those that are `external`.
            volumes: bool = false,
        ) -> StackChanged, |c| {
            let stack = c.job()?;
            Document(remove(c, calls::RemoveJobs { owner: stack.owner, stack: Some(stack.name), names: Vec::new(), volumes }).await?)
        })
        .for_page(),
        route!(POST "/v1/jobs/{owner}/{name}/remove", "Stops a job, waits for its tasks, and removes it", () -> StackChanged, |c| {
            let job = c.job()?;
            Document(remove(c, calls::RemoveJobs { owner: job.owner, stack: None, names: vec![job.name], volumes: false }).await?)
        })
        .for_page(),
        Route::get::<calls::ListOperations>("/v1/operations"),
        Route::post::<calls::RestoreAll>("/v1/volumes/restore").for_page(),
        route!(POST "/v1/stacks/{owner}/{name}/follow", "Keeps a stack at the head of a git branch", (
            /// The repository. An http URL may contain `USER:TOKEN@`. For an ssh URL, the response has the deploy key in
            /// `following.public_key`.
            url: String,
            /// Defaults to the repository's default branch.
            branch: Option<String>,
            /// How often the repository is checked.
            every_ms: u64 = 60_000,
            /// The Compose files in the repository.
            files: Option<Vec<String>>,
            /// Tries each commit on a copy of the stack and its data first.
            rehearse: bool = false,
            /// Gives each branch that matches this pattern a preview. Needs `domain`.
            previews: Option<String>,
            /// Lets the stack serve this domain and the names below it.
            domain: Option<String>,
            /// Further rights that the stack's jobs need.
            grants: Option<Vec<String>>,
            /// Confirms that the previews which the new settings leave out are deleted with their volumes.
            delete_previews: bool = false,
        ) -> FollowingChanged, |c| {
            let stack = c.job()?;
            let repository = Repository::new(&url);
            let previews = previews.map(|pattern| previews_at(pattern, domain.clone())).transpose()?;
            let files = files.unwrap_or_default();
            let source = Followed { url: repository.url.clone(), branch, every_ms, files, rehearse, previews };
            let shown = c.ask(calls::ShowFollowing { stack: stack.clone() }).await?.document;
            check_deletion(&dropped_previews(&shown, &source), delete_previews)?;
            let Credential { secret, public_key } = repository.credential(&stack.name, &shown, &random_seed()?)?;
            let grants = grants.unwrap_or_default();
            calls::FollowStack { stack, source, domain, grants, credential: secret, public_key }
        })
        .for_page(),
        route!(POST "/v1/stacks/{owner}/{name}/unfollow", "Stops following a branch, and leaves the stack running", (
            /// Confirms that the stack's previews are deleted with their volumes.
            delete_previews: bool = false,
        ) -> FollowingChanged, |c| {
            let stack = c.job()?;
            let shown = c.ask(calls::ShowFollowing { stack: stack.clone() }).await?.document;
            check_deletion(&shown.previews, delete_previews)?;
            calls::UnfollowStack { stack }
        })
        .for_page(),
    ]
}

async fn remove(context: &Context, call: calls::RemoveJobs) -> Result<StackChanged, Refusal> {
    let owner = call.owner.clone();
    let begun = context.ask(call).await?;
    let OperationItem { deleted, notes, .. } = watch(context, owner, begun.operation, |_| false).await?;
    Ok(StackChanged { volumes: deleted, notes: [begun.notes, notes].concat(), ..begun })
}

/// Waits until an operation is done, or has come far enough. It goes on if the request is cancelled.
async fn watch(
    context: &Context,
    owner: Option<String>,
    id: Option<u64>,
    is_enough: fn(&OperationItem) -> bool,
) -> Result<OperationItem, Refusal> {
    loop {
        match context.ask(calls::ListOperations { owner: owner.clone(), id }).await {
            Ok(List { mut items, .. }) => {
                let operation =
                    items.pop().ok_or_else(|| Refusal::failed("the cell does not know the operation"))?;
                if operation.is_done()? || is_enough(&operation) {
                    return Ok(operation);
                }
            }
            Err(why) if why.code == ErrorCode::NoQuorum => {}
            Err(why) => return Err(why),
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn previews_at(pattern: String, domain: Option<String>) -> Result<Previews, Refusal> {
    Ok(Previews { pattern, domain: domain.ok_or_else(|| invalid("`previews` needs a `domain`"))? })
}

fn check_deletion(previews: &[PreviewItem], is_confirmed: bool) -> Result<(), Refusal> {
    if previews.is_empty() || is_confirmed {
        return Ok(());
    }
    let names: Vec<&str> = previews.iter().map(|preview| preview.stack.as_str()).collect();
    let message = format!("this would delete these previews and their volumes: {}", names.join(", "));
    Err(Refusal::conflict(message, "confirm it with `delete_previews`").of_key("delete_previews"))
}

fn random_seed() -> Result<[u8; 32], Refusal> {
    let mut seed = [0; 32];
    SystemRandom::new().fill(&mut seed).map_err(|_| internal("cannot get random numbers from the kernel"))?;
    Ok(seed)
}
