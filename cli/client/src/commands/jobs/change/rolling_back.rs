//! `covey rollback`.

use api::{
    JobName, calls,
    documents::change::{Changed, Submitted},
};
use ledger::UpdateVerb;
use serde_json::json;

use super::Outcomes;
use crate::{
    args::{jobs::update::Rollback, values::names::Target},
    commands::jobs::{
        goal::Goal,
        run::{print_notes, report},
        targets::{Source, resolve},
    },
    failure::Failure,
    output::{self, printable},
    session::Session,
};

pub(crate) async fn rollback(args: Rollback, session: &Session) -> Result<(), Failure> {
    let (targets, to) = args.split().map_err(Failure::Arguments)?;
    let mut resolved = resolve(&targets, session).await?;
    resolved.narrow("is active", |item| !item.has_ended())?;
    let separate = || resolved.items.iter().filter(|item| !matches!(item.source, Source::Stack(_)));
    if to.is_some() && separate().count() + resolved.stacks.len() > 1 {
        let message = "each job and stack has its own numbers: name only one, or leave out the number";
        return Err(Failure::Arguments(message.to_owned()));
    }
    let mut outcomes = Outcomes::new(&resolved, session);
    for stack in &resolved.stacks {
        roll_back_stack(stack, to, &mut outcomes, session).await?;
    }
    for target in separate().map(|item| &item.target) {
        let call = calls::ControlUpdate { job: target.job.clone(), verb: UpdateVerb::Rollback { to } };
        outcomes.add(target, session.ask(call).await, |done: &Changed| {
            let state = if done.changed { "is rolling back to" } else { "already has" };
            format!("{target} {state} {}", output::version(done.version.unwrap_or_default()))
        })?;
    }
    let waiting =
        if resolved.stacks.is_empty() { args.wait } else { outcomes.follow_releases(args.wait).await? };
    outcomes.finish(Goal::Ready, waiting).await
}

async fn roll_back_stack(
    stack: &JobName,
    release: Option<u64>,
    outcomes: &mut Outcomes<'_>,
    session: &Session,
) -> Result<(), Failure> {
    let done = session.read(calls::RollBackStack { stack: stack.clone(), release }).await?;
    print_notes(&done.notes);
    if !done.jobs.iter().any(|job| job.changed) {
        say!("note: the jobs of {} already match that release", printable(&stack.to_string()));
    }
    for job in done.jobs.into_iter().filter(|job| job.changed) {
        let target =
            Target { job: JobName { owner: stack.owner.clone(), name: job.name.clone() }, index: None };
        let document = json!(Submitted { release: done.release.clone(), ..job });
        outcomes.add(&target, Ok(document), |done: &Submitted| report(&target.to_string(), done))?;
    }
    Ok(())
}
