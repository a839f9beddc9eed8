//! Finds the cause of a job's failures, and the commands that help.

pub(super) mod checks;
mod corrections;

use api::documents::why::{Diagnosis, FailureKind, FailureStage, Fix, Why};
use ledger::{JobRecord, StuckTask, UpdateCause, UpdateState, VersionRecord};
use model::{
    change::Change,
    fix::{Action, JobVerb},
    ids::{JobKey, Version},
    image::folder,
    job::Job,
    obstacle::format_amount,
    resources::MEMORY,
    sizing::Sizing,
    task::{
        Cause, State,
        symptom::{CheckFailure, PullFailure, Symptom, SymptomKind},
    },
};
use placement::{forecast::Forecast, intent::DesiredJob, plan::is_current, why::LimitKill};
use serde_json::Value;

use self::corrections::Correction;
use crate::place::TaskRow;

/// The maximum number of different causes for one job.
const MAX_DIAGNOSES: usize = 4;
/// A client should wait for the outcome of an update whose deadline is at most this long.
const SHORT_DEADLINE_MS: u64 = 60_000;

const CORRECTION_COST: u32 = 5;
const ROLLBACK_COST: u32 = 20;
const WEAKER_CHECK_COST: u32 = 30;
const ADVICE_COST: u32 = 90;

/// A failure of one task.
struct Evidence {
    symptom: SymptomKind,
    cause: String,
    /// The command of a failed check, and its output.
    output: Option<String>,
    overdue: bool,
    index: u32,
    version: Version,
    stage: FailureStage,
}

/// The job that is being diagnosed.
struct Case<'a> {
    cell: &'a Forecast,
    wanted: &'a DesiredJob,
    record: &'a JobRecord,
    key: &'a JobKey,
}

/// Returns one diagnosis for each way in which the tasks fail, or else for the version that was rolled back.
/// `whys` has an item for each row. The fixes quote the job's definition, so `asker` must be allowed to read it.
pub fn diagnose(
    cell: &Forecast,
    job: &JobKey,
    rows: &[TaskRow],
    whys: &[Why],
    asker: &str,
) -> Vec<Diagnosis> {
    let for_asker = |found: Diagnosis| Diagnosis {
        fixes: found.fixes.into_iter().map(|fix| fix.for_user(asker)).collect(),
        ..found
    };
    find_causes(cell, job, rows, whys).into_iter().map(for_asker).collect()
}

fn find_causes(cell: &Forecast, job: &JobKey, rows: &[TaskRow], whys: &[Why]) -> Vec<Diagnosis> {
    let Some(wanted) = cell.intent.jobs.get(job).filter(|wanted| !wanted.record.stopped) else {
        return Vec::new();
    };
    let case = Case { cell, wanted, record: &wanted.record, key: job };
    if let Some(diagnosis) = rows.iter().zip(whys).find_map(|(row, why)| case.missing_secret(row, why)) {
        return vec![diagnosis];
    }
    let mut seen: Vec<Evidence> = Vec::new();
    let mut diagnoses: Vec<Diagnosis> = Vec::new();
    for (row, why) in rows.iter().zip(whys) {
        let Some(evidence) = case.of_successor(row).or_else(|| case.of_task(row)) else { continue };
        if let Some(position) = seen.iter().position(|other| other.is_like(&evidence)) {
            diagnoses[position].indexes.push(evidence.index);
        } else if diagnoses.len() < MAX_DIAGNOSES
            && let Some(diagnosis) = case.diagnosis(&evidence, row, why)
        {
            diagnoses.push(diagnosis);
            seen.push(evidence);
        }
    }
    if diagnoses.is_empty()
        && !cell.ledger.has_outlived_failures(job)
        && let Some(evidence) = case.of_update()
        && let Some((row, why)) = rows.iter().zip(whys).find(|(row, _)| row.key.index == evidence.index)
    {
        diagnoses.extend(case.diagnosis(&evidence, row, why));
    }
    diagnoses
}

impl Evidence {
    fn new(symptom: &Symptom, index: u32, version: Version, stage: FailureStage) -> Evidence {
        let Symptom { kind, cause, output, overdue } = symptom.clone();
        Evidence { symptom: kind, cause, output, overdue, index, version, stage }
    }

    /// Causes may contain a task's address, so they are compared only for crashes.
    fn is_like(&self, other: &Evidence) -> bool {
        self.symptom == other.symptom
            && self.version == other.version
            && (self.symptom != SymptomKind::Crash || self.cause == other.cause)
    }
}

impl Case<'_> {
    /// A node waits for a missing secret for ever, so only a user can end that wait.
    fn missing_secret(&self, row: &TaskRow, why: &Why) -> Option<Diagnosis> {
        let reason = why.reason.as_ref().filter(|_| !matches!(row.state, State::Running | State::Failed))?;
        let job = self.wanted.job.as_ref().ok()?;
        let names = job.template(row.key.index).container.files.secret_names();
        let mut secrets =
            names.into_iter().filter(|name| reason.contains(*name)).map(|name| self.wanted.key.sibling(name));
        let secret = secrets.find(|secret| self.cell.ledger.secrets.get(secret).is_none())?;
        let text = "set the secret; the task then starts by itself";
        Some(Diagnosis {
            kind: FailureKind::MissingSecret.into(),
            cause: reason.clone(),
            place: None,
            indexes: vec![row.key.index],
            condition: why.condition.clone(),
            version: row.version.number,
            stage: FailureStage::Current.into(),
            // An update ends by itself, at its deadline.
            persistent: self.record.open_update().is_none(),
            fixes: vec![Fix::new(Action::SetSecret { secret }, text).with_cost(CORRECTION_COST)],
        })
    }

    fn of_successor(&self, row: &TaskRow) -> Option<Evidence> {
        let copy = row.report.as_ref()?;
        let next = copy.successor.as_ref().filter(|next| next.version == self.record.version)?;
        Some(Evidence::new(next.symptom.as_deref()?, row.key.index, next.version, FailureStage::Updating))
    }

    fn of_task(&self, row: &TaskRow) -> Option<Evidence> {
        let index = row.key.index;
        let evidence = |symptom: &Symptom| Evidence::new(symptom, index, row.version, FailureStage::Current);
        let reported = || row.report.as_ref()?.symptom.as_deref().map(evidence);
        let last_exit = || row.exit.as_ref().and_then(Symptom::of_exit).map(|symptom| evidence(&symptom));
        if row.state == State::Failed {
            return if row.reason.is_some() { reported() } else { last_exit() };
        }
        let copy = row.report.as_ref()?;
        let is_active = matches!(row.state, State::Starting | State::Running | State::Stopping);
        let is_well = copy.ready && copy.settling_ms.is_none();
        // A new version does not help with an image that it needs too.
        let lacks_image =
            copy.symptom.as_ref().is_some_and(|it| matches!(it.kind, SymptomKind::FailedPull { .. }))
                && self.record.images.values().any(|pinned| pinned.starts_with(&copy.digest));
        let is_outdated = self.wanted.change(copy.version, index) != Change::None && !lacks_image;
        if !is_active || is_well || is_outdated || !row.is_wanted_by(self.wanted) {
            return None;
        }
        // An earlier failure must not hide what keeps the task from starting now.
        if copy.symptom.is_some() || copy.reason.is_some() && row.state != State::Stopping {
            return reported();
        }
        // After a move, only the former node knows why the task failed.
        let nodes = self.cell.view.nodes.values().filter_map(|node| node.info.as_ref());
        let remembered = nodes
            .flat_map(|info| &info.failures)
            .filter(|failure| failure.key == row.key && !failure.reclaimed && !failure.external)
            .filter(|failure| is_current(failure, self.wanted) && failure.version >= copy.version)
            .max_by_key(|failure| failure.generation);
        match remembered {
            Some(failure) => failure.symptom.as_deref().map(evidence),
            None if copy.failures > 0 => last_exit(),
            None => None,
        }
    }

    fn of_update(&self) -> Option<Evidence> {
        let update = self.record.update.as_ref().filter(|update| !is_superseded(self.record, update.to))?;
        let stage = match update.state {
            UpdateState::Back => FailureStage::RolledBack,
            UpdateState::Halted => FailureStage::Updating,
            _ => return None,
        };
        match update.reason.as_ref()? {
            UpdateCause::TaskFailed { index, symptom, .. }
            | UpdateCause::NoProgress { task: Some(StuckTask { index, symptom, .. }), .. } => {
                Some(Evidence::new(symptom.as_deref()?, *index, update.to, stage))
            }
            _ => None,
        }
    }

    fn diagnosis(&self, evidence: &Evidence, row: &TaskRow, why: &Why) -> Option<Diagnosis> {
        let failed = self.record.versions.iter().find(|it| it.version == evidence.version)?;
        let job = failed.job()?;
        let mut cause = evidence.cause.clone();
        cause.extend(evidence.output.iter().map(|output| format!(": {output}")));
        let mut fixes = Vec::new();
        let mut correction = corrections::correct(&evidence.symptom, &job.task);
        if evidence.symptom == SymptomKind::OutOfMemory {
            let copy = row.report.as_ref().filter(|_| evidence.stage == FailureStage::Current);
            let reported = copy.and_then(|copy| copy.limit().0.get(MEMORY).copied());
            let limit = reported.or_else(|| memory_limit(&job, evidence.index));
            cause.extend(limit.map(|bytes| format!(" of {}", format_amount(MEMORY, bytes))));
            match evidence.stage {
                // The limit that has worked is a better guess than twice a limit that has not.
                _ if self.had_more_memory(evidence, &job) => {}
                FailureStage::RolledBack => {
                    correction = limit.map(|bytes| corrections::double_memory(&job.task, bytes))
                }
                FailureStage::Current if !why.fixes.is_empty() => fixes.clone_from(&why.fixes),
                FailureStage::Current | FailureStage::Updating => fixes.extend(self.more_memory(row, limit)),
            }
        }
        if let Some(correction) = correction.filter(|_| !job.overrides.contains_key(&evidence.index)) {
            fixes.push(self.apply(evidence, correction, failed.document.value()));
        }
        let is_settable = evidence.stage != FailureStage::RolledBack
            && self.record.run.is_none()
            && !job.overrides.contains_key(&evidence.index);
        fixes.extend(checks::longer_timeout(
            &evidence.symptom,
            job.template(evidence.index),
            &failed.document.value(),
            is_settable.then_some(self.key),
        ));
        // If the failing version has worked too, the cause lies elsewhere, for example in its data.
        let rollback =
            self.rollback(evidence).filter(|_| !failed.passed && !self.needs_same_image(evidence, failed));
        // A worker could name any image.
        if let SymptomKind::FailedPull { image, failure } = &evidence.symptom
            && job.images().contains(image.as_str())
        {
            let can_set = *image == job.task.image
                && evidence.stage != FailureStage::RolledBack
                && self.record.run.is_none()
                && !self.record.is_batch();
            fixes.extend(pull_fixes(image, failure, can_set.then_some(self.key)));
            fixes.retain(|fix| rollback.is_none() || fix.cost < ADVICE_COST);
        }
        fixes.extend(rollback);
        if evidence.symptom.check_failure() == Some(CheckFailure::NoProgram) {
            fixes.push(Fix::advice(checks::ADD_PROGRAM).with_cost(ADVICE_COST));
        }
        if fixes.is_empty() || evidence.symptom == SymptomKind::OnlyLocalhost {
            fixes.push(self.advice(evidence, row, &job));
            fixes.extend(self.run_again(evidence));
        }
        fixes.sort_by_key(|fix| fix.cost);
        Some(Diagnosis {
            kind: FailureKind::of(&evidence.symptom).into(),
            cause,
            place: None,
            indexes: vec![evidence.index],
            condition: why.condition.clone(),
            version: evidence.version.number,
            stage: evidence.stage.into(),
            persistent: self.is_persistent(evidence, row, &job),
            fixes,
        })
    }

    /// Whether the task has had its time to start, and the cell will not soon declare the job failed by itself.
    fn is_persistent(&self, evidence: &Evidence, row: &TaskRow, job: &Job) -> bool {
        let task = job.template(evidence.index);
        let is_updating = self.record.open_update().is_some();
        let Some(copy) = &row.report else { return false };
        if evidence.stage == FailureStage::RolledBack
            || is_updating && job.update.deadline_ms <= SHORT_DEADLINE_MS
            || self.record.is_converting_data() && matches!(evidence.symptom, SymptomKind::FailedCheck { .. })
        {
            return false;
        }
        let was_killed =
            copy.failures > 0 && copy.exit.as_ref().is_some_and(|it| it.cause == Cause::Unhealthy);
        match evidence.symptom {
            // The tasks in an alloc share a network, so the open port may belong to another task.
            SymptomKind::OtherPort { .. } | SymptomKind::OnlyLocalhost if !task.is_checked() => {
                evidence.overdue && job.alloc.is_none()
            }
            SymptomKind::OtherPort { .. } | SymptomKind::OnlyLocalhost | SymptomKind::FailedCheck { .. } => {
                evidence.overdue || was_killed && !is_updating
            }
            // The node retries for ever, but these failures end only when somebody acts.
            SymptomKind::FailedPull {
                failure: PullFailure::Deleted | PullFailure::NeedsLogin { .. },
                ..
            } => true,
            _ => false,
        }
    }

    /// The newest version before the failing one that has worked.
    fn working_version(&self, evidence: &Evidence) -> Option<&VersionRecord> {
        let mut newest_first = self.record.versions.iter().rev().filter(|_| !self.record.is_batch());
        newest_first.find(|it| it.version < evidence.version && it.passed && it.went_back.is_none())
    }

    /// Whether the version that has worked needs the very image that cannot be pulled.
    fn needs_same_image(&self, evidence: &Evidence, failed: &VersionRecord) -> bool {
        let SymptomKind::FailedPull { image, .. } = &evidence.symptom else { return false };
        let digest = failed.images.get(image);
        self.working_version(evidence)
            .is_some_and(|working| working.images.values().any(|it| Some(it) == digest))
    }

    fn had_more_memory(&self, evidence: &Evidence, failed: &Job) -> bool {
        let limit = |job: &Job| memory_limit(job, evidence.index).unwrap_or(u64::MAX);
        let working = self.working_version(evidence).and_then(VersionRecord::job);
        working.is_some_and(|working| limit(&working) > limit(failed))
    }

    fn more_memory(&self, row: &TaskRow, limit_bytes: Option<u64>) -> Option<Fix> {
        let info = row.node.and_then(|node| self.cell.view.nodes.get(&node)?.info.as_ref());
        let node_bytes = info.map(|info| info.capacity.get(MEMORY));
        LimitKill { job: &row.job, index: row.key.index, limit_bytes, node_bytes }.fix(&self.cell.ledger)
    }

    /// After a rollback, `covey set` changes the older version, so the command repeats the changes of `failed`.
    fn apply(&self, evidence: &Evidence, correction: Correction, failed: Value) -> Fix {
        let current = self.record.document.value();
        let base = if evidence.stage == FailureStage::RolledBack { failed } else { current.clone() };
        let is_check = matches!(evidence.symptom, SymptomKind::FailedCheck { .. });
        // A scheduled run cannot be changed.
        let Some(values) = correction.settings(&current, base).filter(|_| self.record.run.is_none()) else {
            return Fix::advice(format!("in its file, {}", correction.text)).with_cost(ADVICE_COST);
        };
        let set = Action::Set { job: self.key.clone(), values, again: self.record.is_ended() };
        Fix::new(set, correction.text).with_cost(if is_check { WEAKER_CHECK_COST } else { CORRECTION_COST })
    }

    fn rollback(&self, evidence: &Evidence) -> Option<Fix> {
        let working =
            self.working_version(evidence).filter(|_| evidence.stage != FailureStage::RolledBack)?;
        let ledger = &self.cell.ledger;
        if let Some(key) = ledger.stack_of(&self.wanted.key)
            && let Some(stack) = ledger.stacks.get(&key)
        {
            let previous = stack.previous()?;
            let number = previous.number;
            // With a number, the command would also give databases their old images (PROTOCOL no-downgrade).
            let has_newer_data =
                ledger.members(&key).any(|(job, _)| ledger.keeps_newer_image(job, stack, previous));
            let action =
                Action::RollBack { job: key, is_stack: true, to: (!has_newer_data).then_some(number) };
            let text = format!("return the stack to release {number}, which worked");
            return Some(Fix::new(action, text).with_cost(ROLLBACK_COST));
        }
        let number = working.version.number;
        // With its number, the command stays correct if the update is rolled back automatically in the meantime.
        let action = Action::RollBack { job: self.key.clone(), is_stack: false, to: Some(number) };
        Some(Fix::new(action, format!("return to version {number}, which worked")).with_cost(ROLLBACK_COST))
    }

    /// A batch task that has used up its retries does not start again by itself.
    fn run_again(&self, evidence: &Evidence) -> Option<Fix> {
        (self.record.is_batch() && self.record.finished.contains_key(&evidence.index)).then(|| {
            let text = "run the failed tasks again, once the cause is gone";
            Fix::new(JobVerb::RestartFailed.on(self.key), text).with_cost(ADVICE_COST)
        })
    }

    /// The next step if covey does not know a change that helps.
    fn advice(&self, evidence: &Evidence, row: &TaskRow, job: &Job) -> Fix {
        // The row's exit belongs to the failing version only if that version is the task's current one.
        let has_finished =
            evidence.stage == FailureStage::Current && row.exit.as_ref().is_some_and(|exit| exit.success());
        let (action, text) = match evidence.symptom {
            SymptomKind::OnlyLocalhost => (None, "make the program listen on 0.0.0.0"),
            _ if evidence.stage == FailureStage::RolledBack => (
                Some(JobVerb::History.on(self.key)),
                "see what the failed version changed, and correct its file",
            ),
            SymptomKind::FailedPull { .. }
            | SymptomKind::MissingProgram { .. }
            | SymptomKind::OtherPort { .. } => {
                (Some(JobVerb::Show.on(self.key)), "compare the job's command and ports with its image")
            }
            SymptomKind::Crash if has_finished && !self.record.is_batch() => (
                None,
                "a service must keep running: if the program is meant to finish, run it with kind = \"batch\" \
                 (in a Compose file, restart: \"no\"); if it starts a daemon, make it stay in the foreground",
            ),
            // The output of a check's command is not in the log. If the symptom lacks it, an event has it.
            SymptomKind::FailedCheck { check, .. }
                if evidence.overdue
                    && evidence.output.is_none()
                    && corrections::checked_port(job.template(evidence.index), check).is_none() =>
            {
                (Some(JobVerb::Events.on(self.key)), "read the output of the failed check")
            }
            SymptomKind::Crash | SymptomKind::OutOfMemory | SymptomKind::FailedCheck { .. } => {
                (Some(JobVerb::Logs.on_task(self.key, evidence.index)), "read the whole log")
            }
        };
        let mut text = text.to_owned();
        if matches!(evidence.symptom, SymptomKind::FailedCheck { has_no_path: false, .. }) {
            text.push_str("; if the program is slow to start, give its check a longer `start_period` (`start` in a job file)");
        }
        Fix::steps(Vec::from_iter(action), text).with_cost(ADVICE_COST)
    }
}

/// Whether a user has submitted another version since `failed`, and the job has it.
pub(super) fn is_superseded(record: &JobRecord, failed: Version) -> bool {
    record.version > failed
}

/// The memory limit in the job file, if there is one.
fn memory_limit(job: &Job, index: u32) -> Option<u64> {
    let task = job.template(index);
    Sizing::new(task.automatic).limit(&task.request).0.get(MEMORY).copied()
}

// The commands that help when a node cannot get an image.

/// Returns the fixes, best first. `job` is set if `covey set` can change this image.
fn pull_fixes(image: &str, failure: &PullFailure, job: Option<&JobKey>) -> Vec<Fix> {
    let advice = |actions: Vec<Action>, text: &str| Fix::steps(actions, text).with_cost(ADVICE_COST);
    if folder::is_seed(image) {
        let text = "send the folder again, from the directory of the Compose file";
        return vec![advice(vec![Action::covey(["up"])], text)];
    }
    // A job is pinned to a digest, so other content under the same name helps only once the job is submitted again.
    let resubmit_after = |action: Action, text: &str| match job {
        Some(job) => advice(vec![action, Action::set(job, "task.image", image, false)], text),
        None => advice(vec![action], &format!("{text}, and then deploy its file again")),
    };
    let pull = Action::covey(["image", "pull", image]);
    let retry =
        advice(vec![pull.clone()], "pull the image again; if it came from a file, use `covey image load`");
    let load = resubmit_after(
        Action::covey(["image", "load", "FILE", "--name", image]),
        "load the image from a file",
    );
    match failure {
        PullFailure::Unavailable => vec![retry, load],
        PullFailure::Deleted => {
            let replace = job.map(|job| Action::set(job, "task.image", Value::Null, false));
            vec![
                advice(Vec::from_iter(replace), "use an image that the registry still has"),
                resubmit_after(pull, "if the tag was pushed again, pull its new content"),
                load,
            ]
        }
        PullFailure::NeedsLogin { registry } => {
            let login = Action::covey(["image", "login", registry, "--user", "USER", "--password-stdin"]);
            vec![Fix::new(login, "log in to the registry").with_cost(CORRECTION_COST), load]
        }
        PullFailure::NoSource => vec![load],
        PullFailure::Other => vec![retry],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_of_a_pull_has_its_own_command() {
        let web = JobKey { owner: "ann".into(), name: "web".into() };
        let best = |failure: PullFailure| {
            pull_fixes("r.example/app:1", &failure, Some(&web)).remove(0).for_user("ann").command
        };
        assert_eq!(best(PullFailure::Unavailable), "covey image pull r.example/app:1");
        assert_eq!(best(PullFailure::Deleted), "covey set web task.image=IMAGE");
        assert_eq!(
            best(PullFailure::NeedsLogin { registry: "r.example".into() }),
            "covey image login r.example --user USER --password-stdin"
        );
        assert_eq!(
            best(PullFailure::NoSource),
            "covey image load FILE --name r.example/app:1 && covey set web task.image=r.example/app:1"
        );
        let seed = "files.invalid/shop-db/exact/covey-fill-dir-data";
        assert_eq!(pull_fixes(seed, &PullFailure::NoSource, None).remove(0).command, "covey up");
    }
}
