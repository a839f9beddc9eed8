//! Tells apart the ways in which a health check fails, since each needs another fix.

use api::documents::why::Fix;
use model::{
    job::{Check, Template, quantity::format_duration},
    task::symptom::SymptomKind,
};
use serde_json::Value;

use super::{ADVICE_COST, CORRECTION_COST};

pub(in crate::explain) const ADD_PROGRAM: &str =
    "make the check use a program that the image has, or add the program to the image";
/// A check that has used up its time may need much more, so the step is large.
const TIMEOUT_FACTOR: u64 = 5;
const MAX_TIMEOUT_MS: u64 = 24 * 3_600_000;

/// Whether the output of a check says that its program is missing. A shell then exits with code 127, unless its script
/// hides that with `|| exit 1`.
pub(in crate::explain) fn lacks_program(output: &str) -> bool {
    const SIGNS: [&str; 4] =
        ["` exited with code 127", "` was not run", ": not found", ": command not found"];
    SIGNS.iter().any(|sign| output.contains(sign))
}

/// Returns the fix for a check that has timed out. `job` is the job's name, if `covey set` can change this version.
pub(in crate::explain) fn longer_timeout(
    symptom: &SymptomKind,
    cause: &str,
    task: &Template,
    document: &Value,
    job: Option<&str>,
) -> Option<Fix> {
    let SymptomKind::FailedCheck { check, .. } = symptom else { return None };
    // The ledger stores symptoms, so a kind of their own would not be readable in a cell that is being upgraded.
    if !cause.contains("did not end within") && !cause.contains("did not answer within") {
        return None;
    }
    let (health, table) = match check {
        Check::Live => (&task.health, "health"),
        Check::Ready if document["task"]["ready"]["from_image"] == true => (&task.ready, "image_check"),
        Check::Ready => (&task.ready, "ready"),
    };
    let timeout_ms = health.as_ref()?.timeout_ms.saturating_mul(TIMEOUT_FACTOR);
    let timeout = format_duration(timeout_ms.min(MAX_TIMEOUT_MS));
    Some(match job {
        Some(job) => Fix {
            command: format!("covey set {job} task.{table}.timeout={timeout}"),
            text: "give the check a longer `timeout`".to_owned(),
            cost: CORRECTION_COST,
        },
        None => Fix {
            command: String::new(),
            text: format!("in the job's file, raise `task.{table}.timeout` to {timeout}"),
            cost: ADVICE_COST,
        },
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::job::Job;
    use serde_json::json;

    use super::*;

    fn fix(cause: &str, from_image: bool, name: Option<&str>) -> Option<Fix> {
        let ready = json!({"command": ["true"], "timeout": "2s", "from_image": from_image});
        let document = json!({"name": "web", "task": {"image": "app:1", "ready": ready}});
        let job = Job::from_document(&document).unwrap();
        let symptom = SymptomKind::FailedCheck { check: Check::Ready, has_no_path: false };
        longer_timeout(&symptom, cause, &job.task, &document, name)
    }

    #[test]
    fn only_a_check_that_times_out_gets_a_longer_timeout() {
        let command = |cause, from_image| fix(cause, from_image, Some("web")).map(|fix| fix.command);
        let slow = "GET http://10.0.0.1/ did not answer within 2000 ms";
        assert_eq!(command(slow, false).unwrap(), "covey set web task.ready.timeout=10s");
        let hangs = "the command did not end within 2s and was killed";
        assert_eq!(command(hangs, true).unwrap(), "covey set web task.image_check.timeout=10s");
        assert_eq!(command("GET http://10.0.0.1/ answered 500", false), None);
        let edit = fix(hangs, false, None).unwrap().text;
        assert_eq!(edit, "in the job's file, raise `task.ready.timeout` to 10s");
    }
}
