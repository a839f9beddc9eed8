//! `covey rm`.

use std::{collections::BTreeMap, time::Instant};

use api::{
    JobName, calls,
    documents::{change::Changed, job::JobSummary},
};
use jobtext::source::is_yaml;
use ledger::stacks::FOLLOWER_SUFFIX;
use model::{error::ErrorCode, ids::base_name, job::stack::STACK_LABEL};
use serde_json::json;

use super::{Outcomes, about_volumes};
use crate::{
    args::{
        jobs::{select::Rm, targets::Name, wait_options::WaitOptions},
        values::names::Target,
    },
    commands::{
        jobs::{
            goal::{Goal, time_left},
            targets::{Item, Resolved, Source, read_files, resolve_among},
        },
        operations::Begun,
        volumes::removal::confirm_deletion,
    },
    failure::Failure,
    output::{current_user, printable, volumes_removed},
    session::Session,
};

pub(crate) async fn remove(args: Rm, session: &Session) -> Result<(), Failure> {
    if args.targets.is_empty() {
        return Err(Failure::Arguments("name a job, a stack or a file, or use -l".to_owned()));
    }
    args.targets.check_whole_jobs().map_err(Failure::Arguments)?;
    let jobs = session.read(calls::ListJobs {}).await?.items;
    let mut resolved = match (
        resolve_among(&args.targets, &jobs, session).await,
        removed_stack(&args, &jobs, session).await?,
    ) {
        (unresolved, Some(stack)) => match remove_leftovers(&stack, &args, session).await {
            Err(why) if why.is_not_found() && !args.data.volumes => unresolved?,
            removed => return removed,
        },
        (resolved, None) => resolved?,
    };
    if args.ended && !resolved.items.iter().all(Item::has_ended) {
        resolved.stacks.clear();
        resolved.narrow("has ended", Item::has_ended)?;
    }
    if !args.force {
        spare_active_jobs(&mut resolved, &args, &jobs)?;
    }
    // Removing a schedule removes its runs, so runs that were named too must go first.
    resolved.items.sort_by_key(|item| base_name(&item.target.job.name) == item.target.job.name);

    let mut removals: Vec<_> = resolved.stacks.iter().map(|stack| of_stack(stack, &args)).collect();
    let mut by_owner = BTreeMap::<Option<String>, Vec<String>>::new();
    let mut outcomes = Outcomes::new(&resolved, session);
    for item in resolved.items.iter().filter(|item| !resolved.is_in_named_stack(item)) {
        let Target { job, .. } = &item.target;
        let may_stop = args.force || item.source == Source::File;
        // The containers of a stopped job may still be exiting.
        let takes_time = if item.has_ended() { may_stop || args.data.volumes } else { may_stop };
        if takes_time && item.summary.is_some() {
            by_owner.entry(job.owner.clone()).or_default().push(job.name.clone());
            continue;
        }
        let response = session.ask(calls::DeleteJob { job: job.clone() }).await;
        outcomes.add(
            &item.target,
            response.map_err(|why| with_force_hint(why, item)),
            |done: &Changed| describe(&item.target, done),
        )?;
    }
    let has_deleted_at_once = removals.is_empty() && by_owner.is_empty();
    // The volumes stay if a job could not be removed.
    let volumes = args.data.volumes && outcomes.all_accepted();
    removals.extend(by_owner.into_iter().map(|(owner, names)| calls::RemoveJobs {
        owner,
        stack: None,
        names,
        volumes,
    }));
    outcomes.add_all(carry_out(removals, &args, session).await?, describe)?;
    outcomes.finish(Goal::Gone, if has_deleted_at_once { args.wait } else { WaitOptions::default() }).await
}

fn of_stack(stack: &JobName, args: &Rm) -> calls::RemoveJobs {
    let JobName { owner, name } = stack.clone();
    calls::RemoveJobs { owner, stack: Some(name), names: Vec::new(), volumes: args.data.volumes }
}

fn describe(target: &Target, done: &Changed) -> String {
    format!("{target} is removed{}", about_volumes(done))
}

/// Begins the removals, waits for their end, and returns the removed jobs.
async fn carry_out(
    removals: Vec<calls::RemoveJobs>,
    args: &Rm,
    session: &Session,
) -> Result<Vec<Changed>, Failure> {
    let mut volumes = Vec::new();
    for calls::RemoveJobs { owner, stack, names, .. } in removals.iter().filter(|it| it.volumes).cloned() {
        volumes.extend(session.read(calls::PlanRemoval { owner, stack, names }).await?.list.items);
    }
    confirm_deletion(&volumes, args.data.yes)?;
    let mut begun = Vec::new();
    for call in removals {
        begun.push((call.owner.clone(), session.read(call).await?));
    }
    let began = Instant::now();
    let mut jobs = Vec::new();
    for (owner, done) in begun {
        let timeout = args.wait.timeout.map(|timeout| time_left(timeout, began.elapsed()));
        let removal = Begun { owner, id: done.operation, what: "the removal" };
        let ended = removal.watch(timeout, |_| false, session).await?;
        ended.deleted.iter().for_each(|removed| say!("{}", volumes_removed(removed).trim_end()));
        done.notes.iter().chain(&ended.notes).for_each(|note| say!("{}", printable(note)));
        jobs.extend(done.jobs);
    }
    Ok(jobs)
}

/// Handles a stack that has no jobs. Its volumes may have outlived them, or their deletion may be stuck.
async fn remove_leftovers(stack: &JobName, args: &Rm, session: &Session) -> Result<(), Failure> {
    carry_out(vec![of_stack(stack, args)], args, session).await?;
    let owner = stack.owner.as_deref().unwrap_or(current_user());
    let document = json!({"name": stack.name, "owner": owner, "jobs": [], "changed": true});
    session.out.print_either(&document, &format!("{stack} is removed"))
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

/// Replaces the cell's advice to stop an active job first.
fn with_force_hint(failure: Failure, item: &Item) -> Failure {
    let is_follower = item.target.job.name.ends_with(FOLLOWER_SUFFIX);
    match failure {
        Failure::Refused(refusal)
            if refusal.code == ErrorCode::Conflict && !item.has_ended() && !is_follower =>
        {
            refusal.with_hint(&format!("`covey rm --force {}` stops it first", item.target)).into()
        }
        other => other,
    }
}
