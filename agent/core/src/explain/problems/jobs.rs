//! The problems of one job: at most one of each kind, however many tasks it affects.

use api::{documents::mirrors::MirrorState, observe::summary::Condition};
use ledger::{Ledger, UpdateState};
use model::{
    fix::{Action, Fix, JobVerb, NodeVerb},
    ids::{JobKey, NodeId},
    job::Band,
    node::DETECTED_LABELS,
    obstacle::{Infeasible, Obstacle, resource_name},
    problem::{
        Problem, ProblemKind,
        Severity::{Broken, Waiting},
    },
    resources::{CPU, DISK, MEMORY},
    task::{Cause, Report, symptom::CheckFailure},
    time::Now,
    util::text::counted,
    volume::{UnavailableVolume, VolumeKey},
};
use placement::{
    timed::{BlockingRun, MAX_COUNTED_MISSES},
    view::{NodeStatus, View},
    why::{Outgrown, exact_amount},
};

use super::{FailedRun, Found, following};
use crate::{
    event::RunId,
    explain::{
        diagnosis::{checks, is_superseded},
        doctor::mirrors::{almost_full, state},
        mirrors::all_of_job,
    },
    node::total_backoff_ms,
    place::{
        needs_approval,
        status::{
            census::{Census, Counted},
            condition::{has_crashed, has_settled},
        },
    },
};

/// A task that has failed this many times is a problem until it has run for `MIN_STABLE_MS`.
const MIN_FAILURES: u32 = 2;
const MIN_STABLE_MS: u64 = 15 * 60_000;
/// After running for this long, such a task is no longer described as restarting.
const MIN_RECOVERED_MS: u64 = 60_000;
/// A task that is not ready after `USUAL_START_MS` is a problem. After `MAX_START_MS`, it no longer counts as
/// starting, unless its checks allow it a longer `start`.
const USUAL_START_MS: u64 = 10_000;
const MAX_START_MS: u64 = 5 * 60_000;
/// How long a failed batch job is listed as a problem.
const MAX_FAILED_AGE_MS: u64 = 24 * 3_600_000;
/// A suggested limit is never lower than the current one divided by this value.
const MAX_CUT_DIVISOR: u64 = 4;

struct Job<'a> {
    census: &'a Census<'a>,
    key: &'a JobKey,
    view: &'a View,
    now: Now,
}

/// Returns the problems of a job. Tasks that were lost with their node are reported under the node's problem
/// instead.
pub(crate) fn of_job(census: &Census<'_>, view: &View, ledger: &Ledger, now: Now) -> Vec<Found> {
    let record = &census.wanted.record;
    let job = Job { census, key: &census.wanted.key, view, now };
    // A rollback prunes a job that the release had added, and the failure must still be listed.
    let release = job.failed_release(ledger).filter(|_| !record.stopped || record.pruned);
    if record.stopped || record.summary.is_some() {
        return Vec::from_iter(release);
    }
    if let Err(why) = &census.wanted.job {
        let mut found = job.problem(ProblemKind::Pending, format!("its job file cannot be read: {why}"));
        found.fix(JobVerb::History.on(job.key), "lists the versions that it can roll back to");
        return vec![found.broken()];
    }
    let is_left_to_stack =
        (release.is_some() || ledger.has_outlived_failures(job.key)) && record.open_update().is_none();
    let update = job.update().filter(|_| !is_left_to_stack).or_else(|| job.not_replaced());
    let update = job.lacks_published_port().or(update);
    let restarting = job.restarting();
    // A task that keeps restarting is not listed a second time for not being ready.
    let is_other_task =
        |found: &Found| restarting.as_ref().is_none_or(|listed| listed.problem.index != found.problem.index);
    let unhealthy = job.unhealthy().or_else(|| job.not_ready().filter(is_other_task));
    let restarting = restarting.or_else(|| job.loses_processes());
    let blocked = job.blocked().or_else(|| job.schedule_blocked());
    let all = [
        blocked,
        job.cannot_follow_tag(ledger),
        job.waits_for_volume(),
        job.failing(),
        job.failed(),
        job.pending(),
        unhealthy,
        restarting,
        update,
        release,
        job.backup_refused(ledger),
    ];
    let of_follower = following::of_follower(ledger, job.key, now.wall_ms).into_iter().map(|problem| {
        let mut found = job.problem(problem.kind, problem.cause);
        found.problem.since_ms = problem.since_ms;
        found.problem.fixes = problem.fixes;
        found.problem.private_to = problem.private_to;
        found
    });
    all.into_iter().chain(job.mirror_problems()).flatten().chain(of_follower).collect()
}

/// Returns a task's most informative obstacle. An issue with the job itself comes first, then a shortage,
/// then an obstacle specific to some nodes.
pub(super) fn main_obstacle<'a>(task: &Counted<'a>) -> Option<&'a Obstacle> {
    let lasting = task.pending?.obstacles.iter().filter(|obstacle| !obstacle.reason.is_passing());
    lasting.min_by_key(|obstacle| {
        let order = match &obstacle.reason {
            Infeasible::Job(_)
            | Infeasible::AfterFailed { .. }
            | Infeasible::Alloc(_)
            | Infeasible::GangTooLarge { .. }
            | Infeasible::NoMatchingNode { .. }
            | Infeasible::NoRoomForDiskImage { .. }
            | Infeasible::Volume { .. }
            | Infeasible::VolumeUnavailable(_) => 0,
            Infeasible::InsufficientResource { .. } if obstacle.reason.is_permanent() => 1,
            Infeasible::GangDoesNotFit { .. } | Infeasible::ReservedForOther => 1,
            Infeasible::InsufficientResource { .. } | Infeasible::Refused(_) => 2,
            Infeasible::UnmetConstraint { .. }
            | Infeasible::OtherValues { .. }
            | Infeasible::NoVariant(_)
            | Infeasible::Taint(_) => 4,
            _ => 3,
        };
        (order, std::cmp::Reverse(obstacle.nodes.len() + obstacle.more))
    })
}

fn unavailable_volume<'a>(task: &Counted<'a>) -> Option<&'a UnavailableVolume> {
    task.pending?.obstacles.iter().find_map(|obstacle| match &obstacle.reason {
        Infeasible::VolumeUnavailable(volume) => Some(&**volume),
        _ => None,
    })
}

/// Whether the copy's last run was killed because its node ran out of memory.
fn was_killed_by_node(report: &Report) -> bool {
    report.exit.as_ref().is_some_and(|exit| exit.cause == Cause::OomHost)
}

/// Whether a node has recorded the task's repeated failures, and no run has settled since.
fn is_crash_looping(task: &Counted<'_>) -> bool {
    task.condition == Condition::Failing
        && task.failure.is_some()
        && !task.copy.is_some_and(|copy| has_settled(copy.report))
}

/// Whether the task is up or may still come up, because neither a check nor a series of failures says otherwise.
fn may_work(task: &Counted<'_>) -> bool {
    match task.condition {
        Condition::Running | Condition::Starting | Condition::Sleeping => true,
        Condition::Failing => !is_crash_looping(task),
        Condition::Unhealthy => task.copy.is_some_and(|copy| copy.report.healthy.is_none()),
        _ => false,
    }
}

/// Whether the task is failing, and its current run is not ready either.
fn is_retrying(task: &Counted<'_>) -> bool {
    task.condition == Condition::Failing && !task.copy.is_some_and(|copy| copy.report.ready)
}

impl<'a> Job<'a> {
    fn problem(&self, kind: ProblemKind, cause: String) -> Found {
        let wanted = self.census.wanted;
        let mut found = Found::new(Waiting, kind, self.key.name.clone(), cause);
        found.problem.job = Some(self.key.name.clone());
        found.problem.owner = Some(self.key.owner.clone());
        found.problem.band = Some(wanted.job.as_ref().map_or(Band::Batch, |job| job.band).into());
        found.jobs.insert(wanted.uid());
        found.jobs.extend(self.census.parent());
        found
    }

    /// Builds a problem for the selected tasks, and returns it with the first of them. The cause starts with
    /// the singular verb `one` or the plural verb `several`.
    fn select(
        &self,
        kind: ProblemKind,
        [one, several]: [&str; 2],
        selects: impl Fn(&Counted<'_>) -> bool,
    ) -> Option<(Found, &'a Counted<'a>)> {
        let tasks = || self.census.tasks.iter().filter(|task| selects(task));
        let first = tasks().next()?;
        let count = tasks().map(|task| task.count).sum();
        let cause = match (count, self.census.wanted.record.last_count()) {
            (1, ..=1) => format!("its task {one}"),
            (1, all) => format!("1 of {all} tasks {one}"),
            (some, all) if some < all => format!("{some} of {all} tasks {several}"),
            (all, _) => format!("all {all} tasks {several}"),
        };
        let mut found = self.problem(kind, cause);
        found.problem.index = Some(first.index);
        found.problem.tasks = count;
        found.nodes = tasks().filter_map(|task| Some(task.copy?.id)).collect();
        found.problem.since_ms = self.census.last_report(first).map(|(_, report)| report.since_ms);
        let serves = |task: &Counted<'_>| {
            may_work(task) && !is_retrying(task) && self.starting_ms(task) <= self.max_start_ms(task)
        };
        if found.band().is_some_and(Band::is_prod) && !self.census.tasks.iter().any(serves) {
            found.problem.severity = Broken;
        }
        Some((found, first))
    }

    fn blocked(&self) -> Option<Found> {
        let mut found = self.problem(ProblemKind::Pending, self.census.blocked()?);
        found.fix(JobVerb::Show.on(self.key), "shows the job, and why it has no tasks");
        Some(found.broken())
    }

    fn backup_refused(&self, ledger: &Ledger) -> Option<Found> {
        let finding = self.view.refused_backup(ledger, self.key)?;
        let mut found =
            self.problem(ProblemKind::BackupPause, format!("{}; {}", finding.cause, finding.hint));
        found.problem.since_ms = finding.since_ms;
        found.fix(JobVerb::BackUp.on(self.key), "tries again");
        Some(found)
    }

    fn schedule_blocked(&self) -> Option<Found> {
        let BlockingRun { run, since_ms, missed } = self.census.blocking_run(self.now.wall_ms)?;
        let at_least = if missed >= MAX_COUNTED_MISSES { "at least " } else { "" };
        let cause = format!(
            "the run {} has not ended and blocks the schedule, which has missed {at_least}{}",
            run.key.name,
            counted(missed, "run")
        );
        let mut found = self.problem(ProblemKind::ScheduleBlocked, cause);
        found.problem.since_ms = Some(since_ms);
        // A single late run is usual for a job whose duration varies.
        if missed > 1 {
            found.problem.severity = Broken;
        }
        found.fix(JobVerb::Logs.on(&run.key), "shows what the run is doing");
        found.fix(JobVerb::Stop.on(&run.key), "ends the run, so that the schedule continues");
        if self.census.wanted.job.as_ref().is_ok_and(|job| job.timing.deadline_ms.is_none()) {
            found.fix(
                Action::set(self.key, "deadline", "1h", false),
                "ends later runs that take longer than that",
            );
        }
        Some(found)
    }

    fn waits_for_volume(&self) -> Option<Found> {
        let verbs = ["waits for data", "wait for data"];
        let (mut found, task) =
            self.select(ProblemKind::VolumeUnavailable, verbs, |task| unavailable_volume(task).is_some())?;
        let volume = unavailable_volume(task)?;
        found.problem.cause += &match found.problem.tasks {
            1 => format!(": {volume}"),
            _ => format!(", such as {}/{}: {volume}", self.key.name, task.index),
        };
        // The task's last report is from before its node was lost.
        found.problem.since_ms = None;
        found.problem.fixes = volume.ways_out();
        Some(found.broken())
    }

    fn failing(&self) -> Option<Found> {
        let (mut found, task) = self.select(ProblemKind::Failing, ["fails", "fail"], is_crash_looping)?;
        let failure = task.failure?;
        found.problem.cause += &match failure.count {
            ..=1 => format!(": {}", failure.reason),
            times => format!(", {times} times in a row: {}", failure.reason),
        };
        // The state of a task that has never run has not changed since its first failure.
        let restarts = task.copy.map_or(0, |copy| copy.report.restarts);
        let pauses = total_backoff_ms(failure.count.saturating_sub(1).min(restarts));
        let first_ms = found.problem.since_ms.map(|last| last.saturating_sub(pauses));
        found.problem.since_ms = first_ms.map(|ms| ms.max(self.census.wanted.record.created_ms));
        self.explain_failure(&mut found, task);
        Some(found.broken())
    }

    /// Adds the output of a task's failed check, and the fix if it is evident.
    fn explain_check(&self, found: &mut Found, task: &Counted<'_>) {
        let of_copy = task.copy.and_then(|copy| copy.report.symptom.as_deref());
        let Some(symptom) = of_copy.or_else(|| task.failure?.symptom.as_deref()) else { return };
        found.check_output.clone_from(&symptom.output);
        if symptom.kind.check_failure() == Some(CheckFailure::NoProgram) {
            found.problem.cause += "; the check's program is missing";
            found.fix(JobVerb::Why.on(self.key), format!("shows more; {}", checks::ADD_PROGRAM));
        }
        let wanted = self.census.wanted;
        let Some(template) = wanted.template(task.index) else { return };
        let document = wanted.record.document.value();
        let job = self.key.base();
        found.problem.fixes.extend(checks::longer_timeout(&symptom.kind, template, &document, Some(&job)));
    }

    fn failed(&self) -> Option<Found> {
        let record = &self.census.wanted.record;
        // The client of a build reports its failure.
        if record.stored().is_builder() {
            return None;
        }
        let (mut found, task) = self.select(ProblemKind::Failed, ["has failed", "have failed"], |task| {
            task.condition == Condition::Failed
        })?;
        let age_ms =
            self.now.wall_ms.saturating_sub(found.problem.since_ms.unwrap_or(0).max(record.changed_ms));
        if record.is_finished() && (age_ms > MAX_FAILED_AGE_MS || self.census.is_superseded()) {
            return None;
        }
        if let Some(why) = &record.failure {
            found.problem.cause += &format!(": {why}");
            found.fix(JobVerb::Events.on(self.key), "shows how far its tasks got");
            found.fix(JobVerb::Restart.on(self.key), "starts the failed tasks again");
            found.problem.since_ms = Some(record.changed_ms);
            return Some(found.broken());
        }
        let row = self.census.row(task, task.index);
        let why = row.reason.or(row.exit.map(|exit| exit.to_string()));
        found.problem.cause.extend(why.map(|why| format!(": {why}")));
        self.explain_failure(&mut found, task);
        // If the task is not recorded as finished, its node stopped it (for example, when a lease expired),
        // and the next placer restarts it anyway.
        if record.is_batch() && found.problem.tasks > 1 {
            found.fix(JobVerb::RestartFailed.on(self.key), "starts the failed tasks again");
        } else if record.finished.contains_key(&task.index)
            || task.copy.is_some_and(|copy| has_crashed(copy.report))
        {
            found.fix(JobVerb::Restart.on_task(self.key, task.index), "starts the task again");
        }
        Some(found.broken())
    }

    fn restarting(&self) -> Option<Found> {
        // A copy counts from 0 after a move. The record on its earlier node still has the failures there.
        let failures = |task: &Counted<'_>| {
            let earlier = task.failure.filter(|record| !record.external).map(|record| record.count);
            // A kill by the kernel on a full node is not the task's fault, so only its restarts show it.
            let here = |report: &Report| {
                report.failures.max(if was_killed_by_node(report) { report.restarts } else { 0 })
            };
            earlier.max(task.copy.map(|copy| here(copy.report))).unwrap_or(0)
        };
        let failed = self.census.tasks.iter().filter(|task| failures(task) >= MIN_FAILURES);
        let have_recovered = failed.filter_map(|task| task.copy).all(|copy| {
            copy.report.ready && self.now.wall_ms.saturating_sub(copy.report.since_ms) >= MIN_RECOVERED_MS
        });
        let verbs = match have_recovered {
            true => ["is running again", "are running again"],
            false => ["keeps restarting", "keep restarting"],
        };
        let (mut found, task) = self.select(ProblemKind::Restarting, verbs, |task| {
            let report = task.copy.map(|copy| copy.report).filter(|_| failures(task) >= MIN_FAILURES);
            may_work(task)
                && report
                    .is_some_and(|report| self.now.wall_ms.saturating_sub(report.since_ms) < MIN_STABLE_MS)
        })?;
        let last = last_failure(task);
        found.problem.cause += &format!(" after {} failures", failures(task));
        found.problem.cause.extend(last.map(|last| format!("; the last run: {last}")));
        self.explain_failure(&mut found, task);
        let copy = task.copy?;
        let may_recur = !have_recovered || self.outgrown(copy.id).is_some();
        let is_broken = copy.report.band.is_prod() && was_killed_by_node(copy.report) && may_recur;
        Some(if is_broken { found.broken() } else { found })
    }

    fn outgrown(&self, node: NodeId) -> Option<Outgrown<'a>> {
        Outgrown::of(self.census.intent(), self.view, node)
    }

    /// Adds the fixes for a task that has failed, and the run whose output is to be shown.
    fn explain_failure(&self, found: &mut Found, task: &Counted<'a>) {
        let on_task = |verb: JobVerb| verb.on_task(self.key, task.index);
        let Some((node, report)) = self.census.last_report(task).filter(|(_, report)| report.exit.is_some())
        else {
            // A new placer has no report of a task that has ended, but the task's node still has the log.
            let completion = self.census.wanted.record.finished.get(&task.index);
            if completion.is_some_and(|done| done.exit.code.or(done.exit.signal).is_some()) {
                return found.fix(on_task(JobVerb::Logs), "shows the output of a failed run");
            }
            return found.fix(on_task(JobVerb::Why), "shows what would make it run");
        };
        self.suggest_more_memory(found, task);
        self.explain_check(found, task);
        // A task without a limit was stopped for filling its node's disk.
        if report.exit.as_ref().is_some_and(|exit| exit.cause == Cause::Disk) && report.request.get(DISK) > 0
        {
            let doubled = report.request.get(DISK).saturating_mul(2);
            let record = &self.census.wanted.record;
            let again = record.is_ended() && record.run.is_none();
            let text = if again { "doubles the limit; all tasks run again" } else { "doubles the limit" };
            found.fix(self.set_limit(DISK, doubled, again), text);
        }
        let has_restarted = report.restarts > 1 && !report.state.is_final();
        let logs = if has_restarted { JobVerb::PreviousLogs } else { JobVerb::Logs };
        found.fix(on_task(logs), "shows the output of a failed run");
        let run = RunId { key: report.key, generation: report.generation, run: report.restarts };
        found.failed = Some(FailedRun { node, run });
    }

    /// After an OOM kill, adds the command that raises the memory limit or relieves the node, or says why there is none.
    fn suggest_more_memory(&self, found: &mut Found, task: &Counted<'_>) {
        let relief = || {
            let copy = task.copy.filter(|copy| copy.report.band.is_prod())?;
            let lost_processes = copy.report.oom_kills.is_some_and(|kills| kills.cause == Cause::OomHost);
            let node = (lost_processes || was_killed_by_node(copy.report)).then_some(copy.id)?;
            let outgrown = self.outgrown(node).filter(|outgrown| !outgrown.can_leave(copy.report))?;
            Some(outgrown.fix(&self.key.owner, ""))
        };
        match self.census.more_memory(task).or_else(relief) {
            Some(fix) if fix.actions.is_empty() => found.problem.cause += &format!("; {}", fix.text),
            fix => found.problem.fixes.extend(fix),
        }
    }

    /// Returns the command that sets a limit. For a scheduled run, it changes the parent job, and so affects
    /// later runs.
    fn set_limit(&self, resource: &str, amount: u64, again: bool) -> Action {
        let key = format!("task.{}", resource_name(resource));
        Action::set(&self.key.base(), key, exact_amount(resource, amount), again)
    }

    fn unhealthy(&self) -> Option<Found> {
        let (mut found, task) =
            self.select(ProblemKind::Unhealthy, ["is unhealthy", "are unhealthy"], |task| {
                task.condition == Condition::Unhealthy && !may_work(task)
            })?;
        let copy = task.copy?;
        found.problem.cause.extend(copy.report.reason.as_ref().map(|why| format!(": {why}")));
        found.problem.since_ms =
            copy.node.unready.get(&copy.report.key).map(|(_, mono_ms)| self.now.wall_at(*mono_ms));
        self.explain_check(&mut found, task);
        if copy.node.has_failed_disk() {
            found.fix(JobVerb::Why.on(self.key), "shows how to get the task running again");
        } else if copy.report.healthy.is_none() {
            found.fix(JobVerb::Why.on(self.key), "shows on which port it has to listen");
        } else if found.problem.fixes.is_empty() {
            found.fix(JobVerb::Events.on(self.key), "shows the output of the failed check");
        }
        Some(found)
    }

    /// Returns how long a task has been starting, for example because its image pull is stuck or it never
    /// opens a port.
    fn starting_ms(&self, task: &Counted<'_>) -> u64 {
        let unready = task.copy.filter(|_| may_work(task));
        let unready = unready.and_then(|copy| copy.node.unready.get(&copy.report.key));
        unready.map_or(0, |(_, mono_ms)| self.now.mono_ms.saturating_sub(*mono_ms))
    }

    /// Returns how long a task may take to become ready before it no longer counts as starting.
    fn max_start_ms(&self, task: &Counted<'_>) -> u64 {
        let template = self.census.wanted.template(task.index);
        let checks = template.into_iter().flat_map(|template| [&template.health, &template.ready]).flatten();
        checks.map(|check| check.start_ms).fold(MAX_START_MS, u64::max)
    }

    fn not_ready(&self) -> Option<Found> {
        let verbs = ["has not become ready", "have not become ready"];
        let (mut found, task) =
            self.select(ProblemKind::Unhealthy, verbs, |task| self.starting_ms(task) > USUAL_START_MS)?;
        let why = self.census.row(task, task.index).reason;
        found.problem.cause.extend(why.map(|why| format!(": {why}")));
        self.explain_check(&mut found, task);
        found.fix(JobVerb::Why.on(self.key), "shows what it waits for");
        Some(found)
    }

    fn loses_processes(&self) -> Option<Found> {
        let kills = |task: &Counted<'_>| {
            let report = task.copy.filter(|copy| copy.report.ready && may_work(task))?.report;
            report.oom_kills.filter(|kills| kills.may_recur(&report.limit()))
        };
        let verbs = ["has lost processes", "have lost processes"];
        let (mut found, task) = self.select(ProblemKind::Restarting, verbs, |task| kills(task).is_some())?;
        found.problem.cause += &format!(": {}", kills(task)?.why());
        self.suggest_more_memory(&mut found, task);
        found.fix(JobVerb::Why.on(self.key), "shows which tasks are affected");
        Some(found)
    }

    fn pending(&self) -> Option<Found> {
        let (mut found, task) = self.select(ProblemKind::Pending, ["waits", "wait"], |task| {
            task.condition == Condition::Pending
                && main_obstacle(task).is_some()
                && unavailable_volume(task).is_none()
        })?;
        let main = main_obstacle(task)?;
        let all = &task.pending?.obstacles;
        let others = all.iter().filter(|other| *other != main && other.reason != Infeasible::Gone).count();
        found.problem.cause += &format!(": {main}");
        if others > 0 {
            found.problem.cause += &format!(" (and {})", counted(others, "more obstacle"));
        }
        found.problem.since_ms = found.problem.since_ms.max(Some(self.census.wanted.record.changed_ms));
        match &main.reason {
            Infeasible::After { .. } | Infeasible::ReservedForOther => found.problem.severity = Waiting,
            _ if all.iter().all(|obstacle| obstacle.reason.is_permanent()) => found.problem.severity = Broken,
            Infeasible::InsufficientResource { resource, .. } if !main.reason.is_permanent() => {
                found.shortage = Some(resource.clone());
            }
            _ => {}
        }
        if let Some((action, text)) =
            self.remove_obstacle(main, task.index, found.problem.tasks).filter(|_| others == 0)
        {
            found.fix(action, text);
        }
        found.fix(JobVerb::Why.on(self.key), "searches for the cheapest changes that make it run");
        Some(found)
    }

    /// Suggests a command that removes the only obstacle of the `waiting` tasks starting at index `first`.
    /// Unlike `covey why JOB`, this does not search for a fix.
    fn remove_obstacle(
        &self,
        obstacle: &Obstacle,
        first: u32,
        waiting: u32,
    ) -> Option<(Action, &'static str)> {
        let record = &self.census.wanted.record;
        match &obstacle.reason {
            Infeasible::Draining => {
                Some((NodeVerb::Undrain.on(obstacle.nodes.first()?), "lets the node accept tasks again"))
            }
            Infeasible::NoMatchingNode { constraint, label, .. } => {
                let is_equality = constraint.strip_prefix(label.as_str())?.starts_with('=');
                let mut nodes = self.view.nodes.values();
                let node = nodes.find(|node| {
                    node.status == NodeStatus::Live && !node.draining && node.label(label).is_none()
                })?;
                let labels = vec![constraint.clone()];
                (is_equality && !DETECTED_LABELS.contains(&label.as_str())).then(|| {
                    (Action::Label { node: node.name.clone(), labels }, "if that is true of the node")
                })
            }
            Infeasible::InsufficientResource { .. }
                if first > 0
                    && first + waiting == record.count()
                    && !record.is_batch()
                    && !record.is_system() =>
            {
                Some((
                    Action::Scale { job: self.key.clone(), count: first },
                    "keeps only the tasks that have a node",
                ))
            }
            Infeasible::InsufficientResource { resource, wanted, free, .. }
                if record.run.is_none() && !record.is_system() =>
            {
                let each = free / u64::from(waiting.max(1));
                // An automatic request is measured, so a limit below it would starve the task.
                let is_written = self.census.wanted.template(first)?.automatic.get(resource).is_none();
                (is_written
                    && [CPU, MEMORY, DISK].contains(&resource.as_str())
                    && each > wanted / MAX_CUT_DIVISOR)
                    .then(|| (self.set_limit(resource, each, false), "requests only what is free"))
            }
            _ => None,
        }
    }
}

// The problems of a job's mirrored volumes.

impl Job<'_> {
    fn mirror_problems(&self) -> [Option<Found>; 3] {
        let mirrors = all_of_job(self.census.intent(), self.view, self.key);
        // A resync counts too, so that an alert is resolved only when a failover is possible again.
        let out_of_sync = mirrors.iter().filter(|it| !it.status.state.is(MirrorState::InSync));
        [
            self.merge(ProblemKind::VolumeDegraded, out_of_sync.filter_map(state)),
            self.diverged(),
            self.merge(ProblemKind::VolumeFull, mirrors.iter().filter_map(almost_full)),
        ]
    }

    /// PROTOCOL mirror-divergence
    fn diverged(&self) -> Option<Found> {
        let intent = self.census.intent();
        // This spares most jobs the search.
        self.census.wanted.templates().find_map(|task| task.container.mirror_bytes())?;
        let mut records = intent.volumes.mirrors().filter(|(_, mirror)| mirror.has_diverged);
        let (aside, from, node) = records.find_map(|(aside, _)| {
            let record = intent.volumes.get(aside)?;
            let from = record.set_aside_from.as_ref().filter(|from| from.job == *self.key)?;
            Some((aside, from, &record.node_name))
        })?;
        let cause = format!(
            "{}/{} lacks some acknowledged writes; they are in the copy {}/{} on {node}",
            from.job.name, from.index, aside.job.name, aside.index
        );
        let mut found = self.problem(ProblemKind::VolumeDiverged, cause);
        found.problem.index = Some(from.index);
        let has_reader = intent.jobs.contains_key(&aside.job);
        let stop = |key: &VolumeKey| JobVerb::Stop.with_options(&key.job, key.index, &["--wait"]);
        let steps = [
            has_reader.then(|| stop(aside)),
            Some(stop(from)),
            intent.volumes.get(from).map(|_| JobVerb::StartEmpty.on_task(&from.job, from.index)),
            Some(JobVerb::RenameVolumes.with_options(&aside.job, aside.index, &[&from.to_string()])),
            Some(JobVerb::Restart.on_task(&from.job, from.index)),
        ];
        let text = "continues with that copy, and sets the present data aside";
        found.problem.fixes.push(Fix::steps(steps.into_iter().flatten().collect(), text));
        let remove = JobVerb::RemoveVolumes.on_task(&aside.job, aside.index);
        found.fix(remove, "deletes that copy, if you do not need its data");
        Some(found.broken())
    }

    /// Makes one problem of the job from those of its tasks.
    fn merge(&self, kind: ProblemKind, of_tasks: impl Iterator<Item = Problem>) -> Option<Found> {
        let all: Vec<Problem> = of_tasks.collect();
        let others = all.len().saturating_sub(1);
        let first = all.into_iter().min_by_key(|problem| problem.severity)?;
        let mut found = self.problem(kind, first.cause);
        found.problem.severity = first.severity.min(Waiting);
        if others > 0 {
            found.problem.cause += &format!("; likewise {}", counted(others, "more task"));
        }
        found.problem.index = first.index;
        found.problem.tasks = others as u32 + 1;
        found.problem.fixes = first.fixes;
        Some(found)
    }
}

// The problems of a job's update.

/// How long a rolled-back update is listed as a problem.
const MAX_ROLLED_BACK_AGE_MS: u64 = 3_600_000;

impl Job<'_> {
    /// Tasks that an open update or a rollback cannot replace: their successors fail or wait, or the version has no place.
    fn not_replaced(&self) -> Option<Found> {
        let record = &self.census.wanted.record;
        let update = record.update.as_ref().filter(|update| update.state != UpdateState::Done)?;
        let is_open = update.state.is_open();
        let to = if is_open { update.to } else { record.version };
        let why = |task: &Counted<'_>| {
            // A drain has its own problem.
            let copy =
                task.copy.filter(|copy| !copy.node.draining && (is_open || copy.report.version != to))?;
            if let Some(next) = copy.report.successor.as_ref().filter(|next| next.version == to) {
                let reason = next.reason.as_deref();
                if next.failures > 0 {
                    return Some(format!("a successor has failed: {}", reason.unwrap_or("it ended")));
                }
                let is_late = self.now.wall_ms.saturating_sub(next.since_ms) > USUAL_START_MS;
                if let Some(reason) = reason.filter(|_| is_late) {
                    return Some(format!("a successor is not ready: {reason}"));
                }
            }
            let lasting = self.census.obstacles_to_replace(task).iter().find(|obstacle| {
                !obstacle.reason.is_passing()
                    && !matches!(obstacle.reason, Infeasible::OtherStage | Infeasible::After { .. })
            });
            lasting.map(ToString::to_string)
        };
        let (mut found, task) =
            self.select(ProblemKind::UpdateWaits, ["waits", "wait"], |task| why(task).is_some())?;
        found.problem.cause += &format!(" for version {}: {}", to.number, why(task)?);
        found.problem.since_ms = Some(record.changed_ms);
        found.fix(JobVerb::Why.on(self.key), "shows what would help");
        if is_open {
            found.fix(JobVerb::Abort.on(self.key), "aborts the update");
        }
        Some(found)
    }

    /// Reports a job that was rolled back to a version that lacks one of its published ports.
    fn lacks_published_port(&self) -> Option<Found> {
        let wanted = self.census.wanted;
        let job = wanted.job.as_ref().ok()?;
        let exists = |port| job.has_port(port) || wanted.moved_ports.iter().any(|(new, _)| *new == port);
        let is_lost = |port| !exists(port) && wanted.record.newest_version_has_port(port);
        let port = wanted.record.published(job).into_iter().find(|port| is_lost(port.target))?;
        let cause = format!(
            "the published port {} does not answer: the job was rolled back to version {}, which has no port {}",
            port.port, wanted.record.version.number, port.target
        );
        let mut found = self.problem(ProblemKind::UpdateFailed, cause);
        found.fix(JobVerb::History.on(self.key), "shows why; then run the corrected file");
        Some(found.broken())
    }

    /// Reports the release that this job has failed, until a later release of the stack is done.
    fn failed_release(&self, ledger: &Ledger) -> Option<Found> {
        let stack = self.key.sibling(self.census.wanted.record.stored().stack()?);
        let release = ledger.stacks.get(&stack)?.failed_release()?;
        let failure = release.failure.as_ref().filter(|failure| failure.job == self.key.name)?;
        let mut found = self.problem(ProblemKind::UpdateFailed, release.headline(&stack.name));
        found.problem.since_ms = Some(release.ended_ms.unwrap_or(release.at_ms));
        found.problem.index = failure.index;
        found.fix(JobVerb::Why.on(self.key), "shows the failure, and what became of the other jobs");
        found.fix(JobVerb::StackHistory.on(&stack), "lists the releases");
        Some(found)
    }

    /// Reports that the checks of the job's tag, or the backups before its release, have failed for a while.
    fn cannot_follow_tag(&self, ledger: &Ledger) -> Option<Found> {
        self.census.wanted.record.stored().pull_every_ms()?;
        let stack = ledger.stack_of(self.key)?;
        let (image, tag) = ledger
            .followed_tags(&stack)
            .into_iter()
            .find(|(_, tag)| tag.jobs.contains_key(&self.key.name))?;
        let trouble = tag.lasting_trouble(self.now.wall_ms)?;
        let cause = format!("cannot follow the tag {image}: {}", trouble.text);
        let mut found = self.problem(ProblemKind::Following, cause);
        found.problem.private_to = Some(Box::new(self.key.clone()));
        found.problem.since_ms = Some(trouble.since_ms);
        found.fix(JobVerb::ShowStack.on(&stack), "shows the last check; covey retries by itself");
        Some(found)
    }

    fn update(&self) -> Option<Found> {
        let update = self.census.wanted.record.update.as_ref()?;
        let key = self.key;
        let to = update.to.number;
        let since_ms = update.ended_ms.unwrap_or(update.progress_ms);
        let is_recent = self.now.wall_ms.saturating_sub(since_ms) < MAX_ROLLED_BACK_AGE_MS
            && !is_superseded(&self.census.wanted.record, update.to);
        let why = update.reason_text().unwrap_or_else(|| "it failed".into());
        let (state, action, text) = match (update.state, update.failed) {
            (UpdateState::Halted, _) => (format!("is halted: {why}"), JobVerb::Resume.on(key), "tries again"),
            (UpdateState::Back, Some(index)) if is_recent => {
                let state = format!(
                    "was rolled back: {why}; the job has version {} again, and this is listed for an hour as a reminder",
                    self.census.wanted.record.version.number
                );
                (state, JobVerb::PreviousLogs.on_task(key, index), "shows the output of the failed run")
            }
            (UpdateState::Paused, _) => ("is paused".into(), JobVerb::Resume.on(key), "continues the update"),
            _ if needs_approval(self.census.wanted) => {
                let all = self.census.wanted.record.last_count();
                let state = format!("waits for approval after {} of {all} tasks", update.released.len());
                (state, JobVerb::Promote.on(key), "begins the next stage")
            }
            _ => return None,
        };
        let has_failed = matches!(update.state, UpdateState::Halted | UpdateState::Back);
        let kind = if has_failed { ProblemKind::UpdateFailed } else { ProblemKind::UpdateWaits };
        let mut found = self.problem(kind, format!("the update to version {to} {state}"));
        found.problem.since_ms = Some(since_ms);
        found.problem.index = update.failed;
        found.problem.tasks = update.released.len() as u32;
        found.problem.severity = if update.state == UpdateState::Halted { Broken } else { Waiting };
        found.fix(action, text);
        if update.state.is_open() {
            found.fix(JobVerb::Abort.on(key), format!("rolls back to version {}", update.from.number));
        }
        Some(found)
    }
}

/// Describes the task's last failure. Its last exit may be older, since a start that fails leaves no exit.
fn last_failure(task: &Counted<'_>) -> Option<String> {
    let report = task.copy?.report;
    let record = task.failure.filter(|record| !record.external);
    let failed_to_start = record.is_some_and(|record| {
        record.failed_run_ms == 0 && record.generation == report.generation && record.count >= report.failures
    });
    let is_failure =
        |cause| !matches!(cause, Cause::ShimLost | Cause::Stopped | Cause::Shutdown | Cause::Reclaimed);
    let exit = report.exit.as_ref().filter(|exit| !failed_to_start && is_failure(exit.cause));
    exit.map(ToString::to_string).or(record.map(|record| record.reason.clone()))
}
