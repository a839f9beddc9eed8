//! Rewrites the cell's explanations and refusals in the words of the Compose file that a job came from.

use api::documents::why::{Diagnosis, FailureKind, FailureStage, Why, WhyJob};
use compose::Job;
use model::{error::Refusal, problem::Problem};
use serde_json::Value;

use crate::blame::refused_key;

/// What marks a status text that has a translation.
const JOB_WORDS: [&str; 6] =
    ["covey set ", "the job's file", "memory: needs ", "cpu: needs ", "`max_per`", "`max_unavailable`"];

/// Whether a status text is worth the conversion of its stack.
pub fn has_job_words(text: &str) -> bool {
    JOB_WORDS.iter().any(|words| text.contains(words))
}

/// Rewrites a status text, such as the reason for which a task waits.
pub fn reword_status(text: &mut String, job: &Job) {
    if has_job_words(text) {
        *text = job.reword(text);
    }
}

/// Rewrites the explanation of a job.
pub fn reword_job(why: &mut WhyJob, job: &Job) {
    why.list.items.iter_mut().for_each(|task| reword_task(task, job));
    why.diagnoses.iter_mut().for_each(|diagnosis| reword_diagnosis(diagnosis, job));
    for problem in why.names.iter_mut().flatten() {
        problem.hint = match problem.hint.contains("ports = [") {
            true => format!("write the port that the program uses in {}", job.locate_key("task.ports")),
            false => job.reword(&problem.hint),
        };
    }
}

/// Rewrites the explanation of a task.
pub fn reword_task(why: &mut Why, job: &Job) {
    why.reason.iter_mut().for_each(|reason| reword_status(reason, job));
    why.obstacles.iter_mut().for_each(|obstacle| reword_status(&mut obstacle.text, job));
    why.fixes.iter_mut().for_each(|fix| reword_fix(&mut fix.command, &mut fix.text, job, None));
    why.diagnosis.iter_mut().for_each(|diagnosis| reword_diagnosis(diagnosis, job));
}

/// Rewrites an item in the list of the cell's problems.
pub fn reword_problem(problem: &mut Problem, job: &Job) {
    reword_status(&mut problem.cause, job);
    problem.fixes.iter_mut().for_each(|fix| reword_fix(&mut fix.command, &mut fix.text, job, None));
}

fn reword_diagnosis(diagnosis: &mut Diagnosis, job: &Job) {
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
    diagnosis.fixes.iter_mut().for_each(|fix| reword_fix(&mut fix.command, &mut fix.text, job, table));
}

fn reword_fix(command: &mut String, text: &mut String, job: &Job, table: Option<&str>) {
    *text = job.reword(text);
    let Some(advice) = job.advise(command, table) else { return };
    *command = advice.command;
    if !advice.edits.is_empty() {
        *text = format!("{}, and deploy again ({text})", advice.edits.join(", "));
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
