//! A submitted job: its document, and the result of parsing it.

use std::{
    borrow::Cow,
    fmt,
    sync::{Arc, OnceLock},
};

use model::{
    error::Refusal,
    job::{Job, document::expands_when_parsed},
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

/// The job file that a user submits. Only the JSON is transmitted. A process parses it on first use, and all clones share the
/// result, unless the job [`expands_when_parsed`].
#[derive(Clone)]
pub struct JobDocument(Arc<Shared>);

struct Shared {
    json: Value,
    job: OnceLock<Result<Arc<Job>, Refusal>>,
}

impl JobDocument {
    /// The document in the form that the ledger stores.
    pub fn json(&self) -> &Value {
        &self.0.json
    }

    /// The job, if it has already been parsed and kept.
    pub fn cached_job(&self) -> Option<Arc<Job>> {
        self.0.job.get()?.as_ref().ok().cloned()
    }

    /// The job that the document describes.
    ///
    /// # Errors
    /// Returns `invalid` if the document is not a valid submission.
    pub fn job(&self) -> Result<Arc<Job>, Refusal> {
        if let Some(parsed) = self.0.job.get() {
            return parsed.clone();
        }
        match Job::from_submission(self.json()).map(Arc::new).map_err(Refusal::from) {
            Ok(job) if expands_when_parsed(self.json(), &job) => Ok(job),
            parsed => self.0.job.get_or_init(|| parsed).clone(),
        }
    }
}

impl From<Value> for JobDocument {
    fn from(json: Value) -> Self {
        JobDocument(Arc::new(Shared { json, job: OnceLock::new() }))
    }
}

impl PartialEq for JobDocument {
    fn eq(&self, other: &Self) -> bool {
        self.json() == other.json()
    }
}

impl fmt::Debug for JobDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.json().fmt(f)
    }
}

impl Serialize for JobDocument {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for JobDocument {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Value::deserialize(deserializer).map(JobDocument::from)
    }
}

impl JsonSchema for JobDocument {
    fn schema_name() -> Cow<'static, str> {
        "JobDocument".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        Value::json_schema(generator)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn clones_share_one_parsed_job_and_only_the_json_is_sent() {
        let json = json!({"name": "web", "task": {"image": "a"}});
        let document = JobDocument::from(json.clone());
        let clone = document.clone();
        assert!(Arc::ptr_eq(&document.job().unwrap(), &clone.job().unwrap()));
        assert_eq!(json!(document), json);
    }

    #[test]
    fn a_job_whose_overrides_copy_a_large_task_is_not_kept_in_memory() {
        let task = json!({"image": "a", "env": {"A": "a".repeat(4000)}});
        let overrides: Vec<Value> = (0..9).map(|index| json!({"index": [index], "image": "b"})).collect();
        let json = json!({"name": "web", "count": 9, "task": task, "override": overrides});
        let document = JobDocument::from(json);
        assert_eq!(Arc::strong_count(&document.job().unwrap()), 1);
    }
}
