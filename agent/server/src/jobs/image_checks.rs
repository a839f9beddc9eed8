//! Completes a submitted service with its image's `HEALTHCHECK`, as a readiness check.
//!
//! The check is marked with `from_image`, so that it follows the image when a stored job is edited and submitted again.

use agent_images::Images;
use api::JobDocument;
use model::{error::Refusal, ids::JobKey, image::Pinned};
use serde_json::{Value, json};

use crate::{
    request::context::{Context, owner_of},
    storage::images::store,
};

/// Docker's default for both the interval and the timeout.
const DEFAULT_TIME_MS: u64 = 30_000;
const DEFAULT_FAILURES: u64 = 3;
/// The limits of a check in a job file.
const MIN_INTERVAL_MS: u64 = 100;
const MAX_TIME_MS: u64 = 86_400_000;
const MAX_FAILURES: u64 = 1_000;
/// The command is stored in the ledger, and an image's author chooses its size.
const MAX_COMMAND_BYTES: usize = 16 << 10;

/// Adds, replaces or removes the image's check. Returns a note for the user if the job did not have this check before.
pub(crate) async fn add_image_check(
    cx: &Context<'_>,
    images: &Images,
    document: &mut JobDocument,
    owner: Option<&String>,
) -> Result<Option<String>, Refusal> {
    let job = document.job()?;
    let key = JobKey { owner: owner_of(&cx.stamp, owner)?, name: job.name.clone() };
    let mut check = None;
    if takes_image_check(document.json()) {
        check = current_check(cx, images, &key, &job.task.image).await?;
    }
    if let Some(Value::Object(keys)) = &mut check
        && let Some(timing) = document.json()["task"]["image_check"].as_object()
    {
        keys.extend(timing.clone());
    }
    if check.as_ref() == copied_check(&document.json()["task"]) {
        return Ok(None);
    }
    let is_new = check.is_some() && check != stored_check(cx, &key);
    let mut completed = document.json().clone();
    if let Some(task) = completed["task"].as_object_mut() {
        task.remove("ready");
        task.extend(check.map(|check| ("ready".to_owned(), check)));
    }
    *document = completed.into();
    Ok(is_new.then(|| {
        format!(
            "the image of {} has a HEALTHCHECK, so a task is ready only while that check passes",
            job.name
        )
    }))
}

/// The check of the image that the job is going to run.
async fn current_check(
    cx: &Context<'_>,
    images: &Images,
    key: &JobKey,
    image: &str,
) -> Result<Option<Value>, Refusal> {
    let Some(resolved) = &cx.forwarded.images else {
        // A job that keeps its image keeps its check. Such a change must work while the image is unavailable.
        cx.cell.catch_up().await;
        return Ok(stored_check(cx, key));
    };
    let Some(pinned) = resolved.get(image) else { return Ok(None) };
    let config = store::config(cx, images, image, Pinned(pinned)).await?;
    Ok(config.healthcheck.as_ref().and_then(readiness_check))
}

fn stored_check(cx: &Context<'_>, key: &JobKey) -> Option<Value> {
    let ledger = cx.ledger();
    let record = ledger.jobs.get(key)?;
    copied_check(&record.document["task"]).cloned()
}

/// The check that an earlier submission has copied into this `[task]` table.
fn copied_check(task: &Value) -> Option<&Value> {
    task.get("ready").filter(|check| check["from_image"].as_bool() == Some(true))
}

/// Whether the job is a service that has no check of its own and does not disable the image's.
fn takes_image_check(document: &Value) -> bool {
    let declines =
        |table: &Value| table["image_check"].as_bool() == Some(false) || !table["health"].is_null();
    let task = &document["task"];
    // An override inherits `ready`, and has no way to remove it.
    let mut overrides = document["override"].as_array().into_iter().flatten();
    matches!(document["kind"].as_str(), None | Some("service" | "system"))
        && (task["ready"].is_null() || copied_check(task).is_some())
        && !declines(task)
        && !overrides.any(|table| declines(table) || !table["image"].is_null())
}

/// Converts Docker's `Healthcheck` object. Returns `None` if it has no usable command.
fn readiness_check(healthcheck: &Value) -> Option<Value> {
    // Variables are left to the container's shell, so covey must not expand them.
    let literal = |word: &Value| word.as_str().map(|text| text.replace('$', "$$"));
    let test: Vec<String> = healthcheck["Test"].as_array()?.iter().map(literal).collect::<Option<_>>()?;
    let (form, words) = test.split_first()?;
    let line = words.join(" ");
    if words.first()?.is_empty() || line.len() > MAX_COMMAND_BYTES || line.contains('\0') {
        return None;
    }
    let command = match form.as_str() {
        "CMD" => json!(words),
        "CMD-SHELL" => json!(["/bin/sh", "-c", line]),
        _ => return None,
    };
    // Zero selects the default.
    let number = |key: &str| healthcheck[key].as_u64().filter(|number| *number > 0);
    let time = |key: &str, default_ms: u64, min_ms: u64| {
        let ms = number(key).map_or(default_ms, |nanoseconds| nanoseconds / 1_000_000);
        format!("{}ms", ms.clamp(min_ms, MAX_TIME_MS))
    };
    let mut check = json!({
        "command": command,
        "interval": time("Interval", DEFAULT_TIME_MS, MIN_INTERVAL_MS),
        "timeout": time("Timeout", DEFAULT_TIME_MS, 1),
        "start": time("StartPeriod", 0, 0),
        "failures": number("Retries").unwrap_or(DEFAULT_FAILURES).min(MAX_FAILURES),
        "from_image": true,
    });
    if number("StartInterval").is_some() {
        check["start_interval"] = time("StartInterval", 0, MIN_INTERVAL_MS).into();
    }
    Some(check)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_healthcheck_gets_the_defaults_of_docker_and_keeps_its_variables() {
        let healthcheck = json!({"Test": ["CMD-SHELL", "ping $HOST"], "Interval": 1, "Timeout": 0});
        let wanted = json!({
            "command": ["/bin/sh", "-c", "ping $$HOST"],
            "interval": "100ms",
            "timeout": "30000ms",
            "start": "0ms",
            "failures": 3,
            "from_image": true,
        });
        assert_eq!(readiness_check(&healthcheck), Some(wanted));
    }

    #[test]
    fn a_disabled_or_malformed_healthcheck_is_no_check() {
        for test in [json!(["NONE"]), json!([]), json!(["CMD"]), json!(["CMD", 1]), json!("true")] {
            assert_eq!(readiness_check(&json!({"Test": test})), None, "{test}");
        }
    }

    #[test]
    fn only_a_service_without_its_own_checks_takes_that_of_the_image() {
        assert!(takes_image_check(&json!({"task": {}})));
        assert!(takes_image_check(&json!({"task": {"image_check": {"failures": 9}}})));
        assert!(takes_image_check(&json!({"task": {"ready": {"from_image": true}}})));
        for document in [
            json!({"kind": "batch"}),
            json!({"task": {"image_check": false}}),
            json!({"task": {"ready": {"tcp": "http"}}}),
            json!({"task": {"health": {"tcp": "http"}}}),
            json!({"override": [{"image": "other:1"}]}),
        ] {
            assert!(!takes_image_check(&document), "{document}");
        }
    }
}
