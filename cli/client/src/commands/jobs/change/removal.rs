//! `covey rm`.

use api::{
    JobName, calls,
    documents::{change::Changed, job::JobSummary},
    stacks,
};
use jobtext::source::is_yaml;
use ledger::stacks::{FOLLOWER_SUFFIX, follower_of};
use model::{ids::base_name, job::stack::STACK_LABEL};

use super::{Outcomes, about_volumes};
use crate::{
    args::{
        jobs::{select::Rm, targets::Name, wait_options::WaitOptions},
        values::names::Target,
    },
    commands::{
        jobs::{
            goal::{Goal, wait_for},
            stack,
            stop_order::StopOrder,
            targets::{Item, Resolved, Source, read_files, resolve_among},
        },
        volumes::removal::Removal,
    },
    failure::Failure,
    output::{current_user, volumes_removed},
    session::Session,
};

/// The volumes are deleted last, so that they stay if a job cannot be removed.
pub(crate) async fn remove(args: Rm, session: &Session) -> Result<(), Failure> {
    if args.targets.is_empty() {
        return Err(Failure::Arguments("name a job, a stack or a file, or use -l".to_owned()));
    }
    args.targets.check_whole_jobs().map_err(Failure::Arguments)?;
    let jobs = session.read(calls::ListJobs {}).await?.items;
    if let Some(stack) = removed_stack(&args, &jobs, session).await? {
        let follower = follower_of(&stack.key(current_user()));
        if jobs.iter().any(|job| job.owner == follower.owner && job.name == follower.name) {
            check_not_followed(&stack, session).await?;
        }
        if args.data.volumes {
            return stack::remove_leftover_volumes(&stack, args.data, session).await;
        }
    }
    let mut resolved = resolve_among(&args.targets, &jobs, session).await?;
    if args.ended && !resolved.items.iter().all(Item::has_ended) {
        // The active jobs still need the stack's secrets.
        resolved.stacks.clear();
        resolved.narrow("has ended", Item::has_ended)?;
    }
    for stack in &resolved.stacks {
        check_not_followed(stack, session).await?;
    }
    // Otherwise, `--force` would stop a follower that it then cannot remove.
    for item in resolved.items.iter().filter(|item| item.source == Source::Name) {
        if let Some(name) = item.target.job.name.strip_suffix(FOLLOWER_SUFFIX) {
            let stack = JobName { owner: item.target.job.owner.clone(), name: name.to_owned() };
            check_not_followed(&stack, session).await?;
        }
    }
    if !args.force {
        spare_active_jobs(&mut resolved, &args, &jobs)?;
    }
    let names: Vec<JobName> = resolved.targets().map(|target| target.job.clone()).collect();
    let volumes = match args.data.volumes {
        true => Removal::of_jobs(&names, &resolved.stacks, args.data.yes, session).await?,
        false => Removal::default(),
    };
    stop_and_wait(&resolved, &args, session).await?;
    for stack in &resolved.stacks {
        stack::remove_secrets(stack, session).await?;
    }
    // Removing a schedule removes its runs, so runs that were named too must go first.
    resolved.items.sort_by_key(|item| base_name(&item.target.job.name) == item.target.job.name);
    let mut outcomes = Outcomes::new(&resolved, session);
    let mut keeps_volumes = false;
    for target in resolved.targets() {
        let response = session.ask(calls::DeleteJob { job: target.job.clone() }).await;
        outcomes.add(target, response.map_err(|why| with_force_hint(why, target)), |done: &Changed| {
            keeps_volumes |= done.keeps_volumes && !args.data.volumes;
            format!("{target} is removed{}", if args.data.volumes { "" } else { about_volumes(done) })
        })?;
    }
    if outcomes.all_accepted() {
        for removed in volumes.carry_out(session).await? {
            say!("{}", volumes_removed(&removed).trim_end());
        }
    }
    for stack in resolved.stacks.iter().filter(|_| keeps_volumes) {
        let call = calls::ListVariables { stack: stack.clone(), release: None, show_env: false };
        if session.try_read(call).await.is_some_and(|variables| !variables.items.is_empty()) {
            say!(
                "the variables of {stack} stay until its volumes are deleted, because the data may need them"
            );
        }
    }
    let has_waited = resolved.items.iter().all(|item| is_stopped_first(item, &args));
    outcomes.finish(Goal::Gone, if has_waited { WaitOptions::default() } else { args.wait }).await
}

async fn check_not_followed(stack: &JobName, session: &Session) -> Result<(), Failure> {
    let shown = session.try_read(calls::ShowFollowing { stack: stack.clone() }).await;
    let Some(shown) = shown else { return Ok(()) };
    Ok(stacks::remove::check_not_followed(stack, &shown.document)?)
}

fn is_stopped_first(item: &Item, args: &Rm) -> bool {
    args.force || matches!(item.source, Source::Stack(_) | Source::File)
}

/// Returns the only target if no job has its name or belongs to it. A stack's volumes outlive its jobs.
async fn removed_stack(
    args: &Rm,
    jobs: &[JobSummary],
    session: &Session,
) -> Result<Option<JobName>, Failure> {
    let names = args.targets.names.as_slice();
    let stack = match names {
        _ if args.targets.selector.is_some() => None,
        [Name::JobOrStack(stack) | Name::Stack(stack)] => Some(stack.clone()),
        _ if names.iter().all(|name| matches!(name, Name::File(path) if is_yaml(path))) => {
            read_files(names, session).await?.stack
        }
        _ => None,
    };
    Ok(stack.filter(|stack| {
        let key = stack.key(current_user());
        let mut of_owner = jobs.iter().filter(|job| job.owner == key.owner);
        !of_owner.any(|job| job.name == key.name || job.labels.get(STACK_LABEL) == Some(&key.name))
    }))
}

/// Scripts use `rm -l` to clean up, so it selects only what has ended, including the past runs of an active schedule.
fn spare_active_jobs(resolved: &mut Resolved, args: &Rm, jobs: &[JobSummary]) -> Result<(), Failure> {
    let Some(selector) = &args.targets.selector else { return Ok(()) };
    let is_spared = |item: &Item| item.source == Source::Selector && !item.has_ended();
    let mut runs = Vec::new();
    for spared in resolved.items.iter().filter(|item| is_spared(item)) {
        let key = spared.target.job.key(current_user());
        let of_schedule =
            jobs.iter().filter(|job| job.owner == key.owner && base_name(&job.name) == key.name);
        for run in of_schedule.filter(|run| run.has_ended() && selector.matches(run)) {
            let job = JobName { owner: spared.target.job.owner.clone(), name: run.name.clone() };
            let target = Target { job, index: None };
            runs.push(Item { target, summary: Some(run.clone()), source: Source::Selector });
        }
    }
    resolved.items.extend(runs);
    resolved.narrow("has ended; --force also removes active jobs", |item| !is_spared(item))
}

/// Stops the jobs of stacks and files, or all jobs with `--force`, and waits until their containers have exited.
async fn stop_and_wait(resolved: &Resolved, args: &Rm, session: &Session) -> Result<(), Failure> {
    let mut stopping = Vec::new();
    for item in &resolved.items {
        if is_stopped_first(item, args) {
            stopping.push(item.target.clone());
        }
    }
    let mut waiting = WaitOptions { wait: true, ..args.wait };
    let order = StopOrder::of(&stopping, resolved, session).await?;
    order.stop(&mut waiting, session, |_, response| response.map(drop)).await?;
    wait_for(Goal::Stopped, &stopping, waiting, session).await
}

/// Replaces the advice to stop the job. Other conflicts keep their hints.
fn with_force_hint(mut failure: Failure, target: &Target) -> Failure {
    if let Failure::Refused(refusal) = &mut failure
        && refusal.hint.as_deref().is_some_and(|hint| hint.starts_with("stop it first"))
    {
        refusal.hint = Some(format!("`covey rm --force {target}` stops it first"));
    }
    failure
}
