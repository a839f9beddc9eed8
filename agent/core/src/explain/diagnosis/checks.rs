//! Tells apart the ways in which a health check fails, since each needs another fix.

use api::documents::why::Fix;
use model::{
    fix::Action,
    ids::JobKey,
    job::{Check, Template, quantity::format_duration},
    task::symptom::{CheckFailure, SymptomKind},
};
use serde_json::Value;

use super::{ADVICE_COST, CORRECTION_COST};

pub(in crate::explain) const ADD_PROGRAM: &str =
    "make the check use a program that the image has, or add the program to the image";
/// A check that has used up its time may need much more, so the step is large.
const TIMEOUT_FACTOR: u64 = 5;
const MAX_TIMEOUT_MS: u64 = 24 * 3_600_000;

/// Returns the fix for a check that has timed out. `job` is set if `covey set` can change this version.
pub(in crate::explain) fn longer_timeout(
    symptom: &SymptomKind,
    task: &Template,
    document: &Value,
    job: Option<&JobKey>,
) -> Option<Fix> {
    let SymptomKind::FailedCheck { check, how: Some(CheckFailure::Timeout), .. } = symptom else {
        return None;
    };
    let (health, table) = match check {
        Check::Live => (&task.health, "health"),
        Check::Ready if document["task"]["ready"]["from_image"] == true => (&task.ready, "image_check"),
        Check::Ready => (&task.ready, "ready"),
    };
    let timeout_ms = health.as_ref()?.timeout_ms.saturating_mul(TIMEOUT_FACTOR);
    let timeout = format_duration(timeout_ms.min(MAX_TIMEOUT_MS));
    let key = format!("task.{table}.timeout");
    Some(match job {
        Some(job) => Fix::new(Action::set(job, key, timeout, false), "give the check a longer `timeout`")
            .with_cost(CORRECTION_COST),
        None => Fix::advice(format!("in its file, raise `{key}` to {timeout}")).with_cost(ADVICE_COST),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::job::Job;
    use serde_json::json;

    use super::*;

    fn fix(how: Option<CheckFailure>, from_image: bool, name: Option<&JobKey>) -> Option<Fix> {
        let ready = json!({"command": ["true"], "timeout": "2s", "from_image": from_image});
        let document = json!({"name": "web", "task": {"image": "app:1", "ready": ready}});
        let job = Job::from_document(&document).unwrap();
        let symptom = SymptomKind::FailedCheck { check: Check::Ready, has_no_path: false, how };
        longer_timeout(&symptom, &job.task, &document, name)
    }

    #[test]
    fn only_a_check_that_times_out_gets_a_longer_timeout() {
        let web = JobKey { owner: "ann".into(), name: "web".into() };
        let command = |how, from_image| fix(how, from_image, Some(&web)).map(|fix| fix.command);
        let slow = Some(CheckFailure::Timeout);
        assert_eq!(command(slow, false).unwrap(), "covey set ann/web task.ready.timeout=10s");
        assert_eq!(command(slow, true).unwrap(), "covey set ann/web task.image_check.timeout=10s");
        assert_eq!(command(None, false), None);
        assert_eq!(fix(slow, false, None).unwrap().text, "in its file, raise `task.ready.timeout` to 10s");
    }
}
