//! Rewrites the cell's explanations and refusals in the words of the Compose file that a job came from.

use api::documents::why::{Diagnosis, FailureKind, FailureStage, Why, WhyJob};
use compose::Job;
use model::{
    error::Refusal,
    fix::{Action, Fix},
    problem::Problem,
};
use serde_json::Value;

use crate::blame::refused_key;

/// Whether a fix changes a job's definition, which a Compose file would undo.
pub fn changes_job(fix: &Fix) -> bool {
    fix.actions.iter().any(|action| matches!(action, Action::Set { .. }))
}

/// Rewrites the explanation of a job for the user `asker`.
pub fn reword_job(why: &mut WhyJob, job: &Job, asker: &str) {
    why.list.items.iter_mut().for_each(|task| reword_task(task, job, asker));
    why.diagnoses.iter_mut().for_each(|diagnosis| reword_diagnosis(diagnosis, job, asker));
    why.names.iter_mut().flatten().for_each(|problem| problem.hint = job.reword(&problem.hint));
}

/// Rewrites the explanation of a task for the user `asker`.
pub fn reword_task(why: &mut Why, job: &Job, asker: &str) {
    for obstacle in &mut why.obstacles {
        obstacle.place = obstacle.key.as_ref().and_then(|key| job.locate_written(key));
    }
    why.fixes.iter_mut().for_each(|fix| reword_fix(fix, job, None, asker));
    why.diagnosis.iter_mut().for_each(|diagnosis| reword_diagnosis(diagnosis, job, asker));
}

/// Rewrites an item in the list of the cell's problems.
pub fn reword_problem(problem: &mut Problem, job: &Job) {
    problem.fixes.iter_mut().for_each(|fix| reword_fix(fix, job, None, ""));
}

fn reword_diagnosis(diagnosis: &mut Diagnosis, job: &Job, asker: &str) {
    let has = |key: &str| !job.document["task"][key].is_null();
    let key = match diagnosis.kind.known() {
        Some(FailureKind::OutOfMemory) => "task.memory",
        Some(FailureKind::OtherPort) => "task.ports",
        Some(FailureKind::MissingSecret) => "task.secrets",
        Some(FailureKind::MissingProgram) if has("command") => "task.command",
        Some(FailureKind::MissingProgram) if has("args") => "task.args",
        Some(FailureKind::MissingProgram | FailureKind::FailedPull) => "task.image",
        Some(FailureKind::FailedCheck) if has("health") => "task.health",
        Some(FailureKind::FailedCheck) => "task.ready",
        Some(FailureKind::Crash) | None => "name",
    };
    diagnosis.place = Some(job.locate_key(key));
    // After a rollback, `covey set` repeats all changes of the failed version. The file already has those.
    let table = diagnosis.stage.is(FailureStage::RolledBack).then_some(key);
    diagnosis.fixes.iter_mut().for_each(|fix| reword_fix(fix, job, table, asker));
}

/// Replaces a `covey set` of this job with a change of the file and `covey up`. Only keys within `table` count, if it is given.
fn reword_fix(fix: &mut Fix, job: &Job, table: Option<&str>, asker: &str) {
    fix.text = job.reword(&fix.text);
    for action in &mut fix.actions {
        if let Action::Set { job: key, values, .. } = action
            && key.name == job.name
        {
            let edits: Vec<String> = values
                .iter()
                .filter_map(|it| job.describe_edit(&it.key, &it.value, it.text(), table))
                .collect();
            *action = Action::covey(["up"]);
            if !edits.is_empty() {
                fix.text = format!("{}, and deploy again ({})", edits.join(", "), fix.text);
            }
        }
    }
    // A cell of 2.1 sends only the command.
    if !fix.actions.is_empty() {
        *fix = std::mem::take(fix).for_user(asker);
    }
}

/// Adds the line, the service and the Compose key to a refusal, if it is about one of these jobs.
pub fn reword_refusal(mut refusal: Refusal, jobs: &[Job]) -> Refusal {
    let documents: Vec<&Value> = jobs.iter().map(|job| &job.document).collect();
    let Some(blamed) = refused_key(&documents, &refusal) else { return refusal };
    let job = &jobs[blamed.job];
    let place = job.place_of(&blamed.path);
    let file = place.source.path.display();
    let key = job.name_key(&blamed.path.join("."));
    refusal.message = format!("{file}:{}: {} (see {key})", place.line(), job.reword(&refusal.message));
    refusal.hint = refusal.hint.map(|hint| job.reword(&hint));
    refusal
}
