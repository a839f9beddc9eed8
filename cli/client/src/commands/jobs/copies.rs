//! `covey up --data-from` and `covey up --rehearse`, which deploy Compose files to a copy of a stack.
//!
//! Both convert the files before the copy exists. Bad input therefore changes nothing, and no build or question can block
//! the renewal of the copy's lease.

use std::time::{Duration, Instant};

use api::{
    JobName, calls,
    documents::{copies::StackCopied, diff::JobDiff},
};
use compose::Outline;
use ledger::stacks::{ReleaseState, rehearsal_prefix};
use model::{error::ErrorCode, job::builder};
use serde_json::{Map, Value, json};
use tokio::time::sleep;

use super::{
    run::{follow_release, print_notes, send, submit},
    stack::{self, Prepared},
};
use crate::{
    args::{
        Run,
        jobs::{stack::ForCopy, up::CopyOptions},
    },
    commands::{signals::Signals, waiting::Waiter},
    context::remembered_owner,
    document,
    failure::Failure,
    input::compose_file::{self, Purpose, Request, services::outline, stored::job_in_copy},
    output::{current_user, printable, stacks::stack_copied},
    session::{Session, random_bits},
};

/// The cell removes a temporary copy after a minute without a renewal.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);
const LEASE_HINT: &str = "the cell removes a temporary copy within a few minutes; `covey stack ls` shows it";

/// Runs `covey up` with one of the options for copies.
pub(super) async fn up(mut args: Run, options: &CopyOptions, session: &Session) -> Result<(), Failure> {
    if !compose_file::is_compose(&args.sources)? {
        return Err(Failure::Arguments("--rehearse and --data-from are only for Compose files".into()));
    }
    let named_owner = options.data_from.as_ref().and_then(|from| from.owner.clone());
    args.owner = args.owner.or(named_owner).or_else(remembered_owner);
    let stack = JobName { owner: args.owner.clone(), name: outline(&args.sources, &args.compose)?.stack };
    session.out.hold_json();
    let (key, report) = match &options.data_from {
        Some(from) => ("copy", Box::pin(start_copy(args, stack, from, options, session)).await?),
        None => ("rehearsal", Box::pin(rehearse_and_release(args, stack, options, session)).await?),
    };
    // Earlier documents are about the copy of a rehearsal.
    let Some(mut result) = session.out.take_json().pop() else { return Ok(()) };
    if let Some(fields) = result.as_object_mut() {
        fields.insert(key.to_owned(), report);
    }
    session.out.print_json(&result)
}

/// Implements `--data-from`. Returns the report for `--json`.
async fn start_copy(
    mut args: Run,
    stack: JobName,
    from: &JobName,
    options: &CopyOptions,
    session: &Session,
) -> Result<Value, Failure> {
    let original = JobName { owner: from.owner.clone().or(args.owner.clone()), name: from.name.clone() };
    // A build would replace the images of that stack before the cell could refuse it.
    if exists(&stack, session).await? {
        let hint = "choose another name with --stack; a copy never replaces a stack or its data";
        return Err(Failure::conflict(format!("the stack {stack} already exists"), hint));
    }
    if !exists(&original, session).await? {
        let message = format!("there is no stack {original} that you may read");
        return Err(Failure::not_found(message, "`covey stack ls` lists the stacks"));
    }
    let first = ForCopy { original: original.clone(), shares_images: false, is_repeat: false };
    args.compose.copy = Some(Box::new(first.clone()));
    // The original loses nothing if the files win, so there is no question to ask.
    args.overwrite = !args.keep_changes;
    compose_file::read(&Request::of(&args, &args.sets()), Purpose::Run, session).await?;
    // The second conversion sees the copy's volumes.
    args.compose.copy = Some(Box::new(ForCopy { is_repeat: true, ..first }));

    let mut signals = Signals::new()?;
    let mut copy = StackCopy::new(stack, original, options, session);
    let mut accepted = None;
    let work = async {
        let copied = copy.make().await?;
        let deploy = async {
            let prepared = prepare_for_copy(&args, &copy.stack, session).await?;
            warn_about_unused_data(&copied, &prepared);
            accepted = Some(send(prepared, &args, session).await?);
            Ok(())
        };
        renewing(&copy.stack, deploy, session).await
    };
    let done = until_signal(work, &mut signals, "the command was cancelled").await;
    let report = copy.finish(done, &mut signals).await?;
    if let Some(accepted) = accepted {
        until_signal(accepted.follow(&args, session), &mut signals, "the copy continues to start").await?;
    }
    Ok(report)
}

/// Names the copied volumes that the files do not mount, because a service that was meant to get them would start empty.
fn warn_about_unused_data(copied: &StackCopied, prepared: &Prepared) {
    let containers = prepared.jobs.iter().map(|job| &job.file.job.task.container);
    let mounted: Vec<&str> = containers.flat_map(|container| container.kept_volumes()).collect();
    for data in &copied.data {
        for name in data.names.iter().filter(|name| !mounted.contains(&name.as_str())) {
            let volume = format!("{name} of {}/{}", data.job, data.index);
            say!("warning: no service mounts the copy of the volume {}", printable(&volume));
        }
    }
}

/// Implements `--rehearse`. Returns the report for `--json`.
async fn rehearse_and_release(
    args: Run,
    stack: JobName,
    options: &CopyOptions,
    session: &Session,
) -> Result<Value, Failure> {
    let real = prepare(&args, session).await?;
    if let Some(why) = reason_to_skip(&real, &stack, &args, session).await? {
        say!("note: there is nothing to rehearse, because {}", printable(&why));
        Box::pin(submit(real, &args, session)).await?;
        return Ok(json!({"skipped": why}));
    }
    let name = rehearsal_name(&stack.name, random_bits()?);
    let trial = arguments_for_rehearsal(&args, &stack, &name, real.keeps_changes)?;
    say!("rehearsing on {}, a copy of {stack}", printable(&name));

    let mut signals = Signals::new()?;
    let mut copy = StackCopy::new(JobName { name, ..stack.clone() }, stack.clone(), options, session);
    let done = until_signal(copy.rehearse(&trial), &mut signals, "the rehearsal was cancelled").await;
    let report = copy.finish(done, &mut signals).await;
    let report = report.inspect_err(|_| say!("the rehearsal has not passed, so {stack} stays as it is"))?;
    session.out.print_unless_json(&format!("the rehearsal has passed; releasing {stack}"))?;
    let goes_on = "the release continues if the cell has received it";
    until_signal(submit(real, &args, session), &mut signals, goes_on).await?;
    Ok(report)
}

async fn prepare(args: &Run, session: &Session) -> Result<Prepared, Failure> {
    Box::pin(stack::prepare(&Request::of(args, &args.sets()), args, session)).await
}

/// Also renews the copy's lease. If this client was suspended and the cell has removed the copy meanwhile, a submission
/// would create an ordinary stack, which nothing confines.
async fn prepare_for_copy(args: &Run, copy: &JobName, session: &Session) -> Result<Prepared, Failure> {
    let prepared = prepare(args, session).await?;
    session.ask(calls::RenewCopy { stack: copy.clone(), keep: false }).await?;
    Ok(prepared)
}

/// Whether a stack has jobs or volumes, apart from its build.
async fn exists(stack: &JobName, session: &Session) -> Result<bool, Failure> {
    let key = stack.key(current_user());
    let is_it = |owner: &str, name: Option<&String>| key.owner == owner && name == Some(&stack.name);
    let build = builder::name(&stack.name);
    let jobs = session.read(calls::ListJobs {}).await?.items;
    let held = session.read(calls::ListVolumes {}).await?.items;
    Ok(jobs.iter().any(|job| job.name != build && is_it(&job.owner, job.stack.as_ref()))
        || held
            .iter()
            .any(|item| item.volumes.job != build && is_it(&item.volumes.owner, item.stack.as_ref())))
}

/// Returns why a rehearsal could show nothing. In case of doubt, there is no such reason.
async fn reason_to_skip(
    real: &Prepared,
    stack: &JobName,
    args: &Run,
    session: &Session,
) -> Result<Option<String>, Failure> {
    if !exists(stack, session).await? {
        return Ok(Some(format!("the stack {stack} does not exist yet")));
    }
    // After a failed release, unchanged files may run a step again.
    let latest = session.try_read(calls::ShowStack { stack: stack.clone(), release: None }).await;
    let is_done = latest.is_some_and(|latest| latest.document.release.state.is(ReleaseState::Done));
    if !is_done || args.prune || !real.patch.is_empty() {
        return Ok(None);
    }
    let documents = real.jobs.iter().map(|job| job.file.document.clone().into()).collect();
    let call = calls::DiffJobs::new(documents, args.owner.clone());
    let is_same = |job: &JobDiff| job.from.is_some() && job.from == job.to && job.changed.is_empty();
    let is_unchanged = session.try_read(call).await.is_some_and(|diff| diff.jobs.iter().all(is_same));
    Ok(is_unchanged.then(|| format!("the files change nothing in {stack}")))
}

fn rehearsal_name(original: &str, random: [u8; 16]) -> String {
    let suffix: String = random.iter().take(3).map(|byte| format!("{byte:02x}")).collect();
    format!("{}{suffix}", rehearsal_prefix(original))
}

/// Returns the arguments that give the copy `name` the same release as `real` gives the original.
fn arguments_for_rehearsal(
    real: &Run,
    original: &JobName,
    name: &str,
    keeps_changes: bool,
) -> Result<Run, Failure> {
    let mut args = real.clone();
    args.waiting.wait = true;
    args.keep_changes = keeps_changes;
    args.overwrite = !keeps_changes;
    args.compose.stack = Some(name.to_owned());
    args.compose.in_place = false;
    args.compose.copy =
        Some(Box::new(ForCopy { original: original.clone(), shares_images: true, is_repeat: true }));
    let Outline { services, .. } = outline(&args.sources, &args.compose)?;
    let renamed = |job: &String| job_in_copy(job, &original.name, &services);
    let chosen = &real.compose.selection;
    args.compose.selection.jobs = chosen.jobs.iter().filter_map(renamed).collect();
    args.compose.selection.counts =
        chosen.counts.iter().filter_map(|(job, count)| Some((renamed(job)?, *count))).collect();
    Ok(args)
}

/// A copy that this command makes.
struct StackCopy<'a> {
    stack: JobName,
    original: JobName,
    options: &'a CopyOptions,
    session: &'a Session,
    /// Whether the cell may have created the copy for this command. Nothing else is ever removed.
    is_ours: bool,
    /// The cell's response, once the data is copied.
    made: Option<Value>,
    /// How many milliseconds each step has taken.
    steps: Map<String, Value>,
}

impl<'a> StackCopy<'a> {
    fn new(stack: JobName, original: JobName, options: &'a CopyOptions, session: &'a Session) -> Self {
        StackCopy { stack, original, options, session, is_ours: false, made: None, steps: Map::new() }
    }

    /// Creates the copy with its data.
    async fn make(&mut self) -> Result<StackCopied, Failure> {
        let began = Instant::now();
        let call = calls::CopyStack {
            stack: self.stack.clone(),
            from: self.original.clone(),
            live: self.options.live,
            allow: self.options.allow.clone(),
            is_temporary: true,
            at_current_release: self.options.rehearse,
        };
        let waiter = Waiter::new("the copy was cancelled", LEASE_HINT);
        self.is_ours = true;
        let show = |what: &str, done, total| waiter.show_with_bar(printable(what).into_owned(), done, total);
        let response = waiter.during(self.session.ask_with_progress(call, show)).await;
        // After a refusal, the name may belong to somebody else's copy.
        self.is_ours = !matches!(response, Err(Failure::Refused(_)));
        let response = response?;
        let copied: StackCopied = document::read(&response)?;
        self.made = Some(response);
        self.session.out.print_unless_json(&stack_copied(&copied))?;
        self.record("copy_ms", "copying the data", began);
        Ok(copied)
    }

    /// Makes the copy at the current release, and then gives it the new release.
    async fn rehearse(&mut self, trial: &Run) -> Result<(), Failure> {
        let session = self.session;
        let stack = self.stack.clone();
        let copied = self.make().await?;
        if self.options.keep {
            self.keep().await?;
        }
        if !copied.left_out.is_empty() {
            let message = format!("the copy lacks some of the data: {}", copied.left_out.join("; "));
            return Err(Failure::new(ErrorCode::Conflict, message, None));
        }
        let first = copied.submitted.unwrap_or_default();
        print_notes(&first.notes);
        let releases = async {
            let began = Instant::now();
            let started = follow_release(first.release, stack.owner.clone(), trial.waiting, session).await;
            self.record("current_release_ms", "starting the current release", began);
            started.inspect_err(|_| {
                say!(
                    "the current release does not start in the copy; if it needs other services, add --allow"
                );
            })?;

            let began = Instant::now();
            let prepared = prepare_for_copy(trial, &stack, session).await?;
            let released = Box::pin(submit(prepared, trial, session)).await;
            self.record("new_release_ms", "the new release", began);
            released
        };
        renewing(&stack, releases, session).await
    }

    /// Keeps or removes the copy after the work on it has ended with `done`. Returns the report for `--json`.
    async fn finish(
        mut self,
        mut done: Result<(), Failure>,
        signals: &mut Signals,
    ) -> Result<Value, Failure> {
        let is_kept = self.made.is_some() && (self.options.keep || (!self.options.rehearse && done.is_ok()));
        if is_kept {
            let kept = self.keep().await;
            if kept.is_ok() {
                say!("the copy {0} stays; `covey down {0} --volumes` deletes it", self.stack);
            }
            done = done.and(kept);
        } else if self.is_ours {
            let removed = until_signal(self.remove(), signals, "the cell removes the copy by itself").await;
            if let Err(Failure::Unsettled { hint, .. }) = &mut done {
                *hint = "the copy is gone; to examine it, repeat the command with --keep".to_owned();
            }
            done = done.and(removed);
        }
        done?;
        let mut report = self.made.unwrap_or_default();
        if let Some(fields) = report.as_object_mut() {
            fields.remove("submitted");
            fields.insert("is_kept".to_owned(), is_kept.into());
            fields.extend(self.steps);
        }
        Ok(report)
    }

    async fn keep(&self) -> Result<(), Failure> {
        self.session.ask(calls::RenewCopy { stack: self.stack.clone(), keep: true }).await.map(drop)
    }

    /// A failure is only a warning, because the lease ends anyway.
    async fn remove(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        let stack = self.stack.clone();
        match self.session.read(calls::RemoveCopy { stack: stack.clone() }).await {
            Ok(removed) if removed.is_gone => self.record("removal_ms", "removing the copy", began),
            Ok(_) => say!("note: the cell is still removing {stack}, and finishes that by itself"),
            Err(why) if why.is_not_found() => {}
            Err(why) => say!("warning: cannot remove {stack}: {}; {LEASE_HINT}", printable(&why.to_string())),
        }
        Ok(())
    }

    /// Reports how long a step has taken. `key` names it in JSON.
    fn record(&mut self, key: &str, what: &str, began: Instant) {
        let elapsed = began.elapsed();
        self.steps.insert(key.to_owned(), u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).into());
        say!("{what} took {:.1} s", elapsed.as_secs_f64());
    }
}

/// Runs `work`, and keeps the cell from removing the copy meanwhile.
async fn renewing(
    stack: &JobName,
    work: impl Future<Output = Result<(), Failure>>,
    session: &Session,
) -> Result<(), Failure> {
    let mut work = Box::pin(work);
    loop {
        let renewal = async {
            sleep(RENEWAL_INTERVAL).await;
            // The next renewal makes up for a lost one. If the lease ends, `work` fails.
            session.try_read(calls::RenewCopy { stack: stack.clone(), keep: false }).await;
        };
        tokio::select! {
            done = &mut work => return done,
            () = renewal => {}
        }
    }
}

/// Runs `work` until it ends or a signal arrives. `goes_on` describes the state after a signal.
async fn until_signal(
    work: impl Future<Output = Result<(), Failure>>,
    signals: &mut Signals,
    goes_on: &str,
) -> Result<(), Failure> {
    tokio::select! {
        // A wait inside `work` also sees Ctrl-C. If it came first, the signal would stay pending and end the clean-up.
        biased;
        _ = signals.next() => Err(Failure::Interrupted {
            goes_on: goes_on.to_owned(),
            hint: "`covey stack ls` shows the state of the stacks".to_owned(),
        }),
        done = Box::pin(work) => done,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn the_name_of_a_rehearsal_is_short_and_valid() {
        assert_eq!(rehearsal_name("notes", [10; 16]), "notes-try-0a0a0a");
        assert_eq!(rehearsal_name("application-with-a-long-name", [255; 16]), "application-try-ffffff");
    }

    #[test]
    fn the_options_for_copies_are_never_ignored() {
        let is_valid = |line: &str| Cli::try_parse_from(format!("covey up {line}").split(' ')).is_ok();
        for line in ["--rehearse --keep --live --allow mail", "--stack b --data-from a --live"] {
            assert!(is_valid(line), "{line}");
        }
        let both = "--stack b --data-from a --rehearse";
        for line in ["--keep", "--live", "--allow mail", "--data-from a", "--rehearse --dry-run", both] {
            assert!(!is_valid(line), "{line}");
        }
    }
}
