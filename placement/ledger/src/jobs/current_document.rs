//! The current document of a job, together with the result of parsing it.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    sync::{Arc, OnceLock},
};

use model::job::{
    DocumentError, Job,
    document::{StoredJob, expands_when_parsed, set_count, with_job_settings},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::context::Context;

/// A job's current document. It dereferences to its JSON, and only the JSON is stored and compared.
///
/// The document is parsed on first use, and all clones share the result, unless the job [`expands_when_parsed`]. Changing
/// the JSON discards the result. The owner's bounds already charge for the memory of the parsed job.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CurrentDocument(Arc<Shared>);

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
struct Shared {
    json: Value,
    #[serde(skip)]
    job: ParsedJob,
}

/// The result of parsing a document, which all forms of that document share.
pub(super) type ParsedJob = Arc<OnceLock<Arc<Job>>>;

impl CurrentDocument {
    /// Creates a document that reuses `job`, if the caller has already parsed the JSON.
    pub fn with_job(json: Value, job: Option<Arc<Job>>) -> CurrentDocument {
        let document = CurrentDocument::from(json);
        if let Some(job) = job.filter(|job| !expands_when_parsed(&document, job)) {
            document.0.job.get_or_init(|| job);
        }
        document
    }

    pub(super) fn sharing(json: Value, job: ParsedJob) -> CurrentDocument {
        CurrentDocument(Arc::new(Shared { json, job }))
    }

    pub(super) fn parsed_job(&self) -> ParsedJob {
        self.0.job.clone()
    }

    /// Returns the document with this count written in it.
    pub(super) fn with_count(&self, count: u32) -> CurrentDocument {
        let mut json = self.value();
        set_count(&mut json, count);
        CurrentDocument::with_job(json, self.job().ok().filter(|job| job.count == count))
    }

    /// Gives access to single keys, without parsing the job.
    pub fn stored(&self) -> StoredJob<'_> {
        StoredJob::new(&self.0.json)
    }

    /// Returns a copy of the JSON.
    pub fn value(&self) -> Value {
        self.0.json.clone()
    }

    /// Returns the job that the document describes.
    ///
    /// # Errors
    /// Fails if this build cannot parse the document.
    pub fn job(&self) -> Result<Arc<Job>, DocumentError> {
        if let Some(job) = self.0.job.get() {
            return Ok(job.clone());
        }
        let job = Arc::new(Job::from_document(self)?);
        if expands_when_parsed(self, &job) {
            return Ok(job);
        }
        Ok(self.0.job.get_or_init(|| job).clone())
    }

    /// Whether both documents describe the same job, however they are written.
    pub fn is_equivalent(&self, other: &CurrentDocument) -> bool {
        self == other || self.job().is_ok_and(|job| other.job() == Ok(job))
    }

    /// Whether both documents describe the same tasks, whatever their job settings. Documents that this build cannot parse
    /// must be written the same way.
    pub fn is_same_version(&self, other: &CurrentDocument) -> bool {
        match (self.job(), other.job()) {
            (Ok(own), Ok(other)) => own.with_settings_of(&other) == *other,
            _ => with_job_settings(self, other) == **other,
        }
    }
}

impl Context<'_> {
    /// Returns a submitted document, with its job if this process has already parsed it.
    pub(crate) fn document(&self, json: &Value) -> CurrentDocument {
        CurrentDocument::with_job(json.clone(), (self.parsed)(json))
    }
}

impl From<Value> for CurrentDocument {
    fn from(json: Value) -> Self {
        CurrentDocument(Arc::new(Shared { json, job: ParsedJob::default() }))
    }
}

impl Deref for CurrentDocument {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.0.json
    }
}

impl DerefMut for CurrentDocument {
    fn deref_mut(&mut self) -> &mut Value {
        let shared = Arc::make_mut(&mut self.0);
        shared.job = ParsedJob::default();
        &mut shared.json
    }
}

impl PartialEq for CurrentDocument {
    fn eq(&self, other: &Self) -> bool {
        self.0.json == other.0.json
    }
}

impl fmt::Debug for CurrentDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.json.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use model::ids::JobKey;
    use serde_json::json;

    use super::*;
    use crate::{Expect, Ledger};

    fn web() -> CurrentDocument {
        json!({"name": "web", "count": 9, "task": {"image": "a"}}).into()
    }

    #[test]
    fn a_record_keeps_the_job_that_was_parsed_to_check_its_submission() {
        let at = Context {
            index: 1,
            cell: 1,
            ms: 0,
            by: None,
            principal: None,
            is_limited_task: false,
            node: None,
            part: 0,
            parsed: &|_| None,
        };
        let key = JobKey { owner: "ann".into(), name: "web".into() };
        let mut ledger = Ledger::at_newest_level();
        for image in ["a", "b"] {
            let mut document = web();
            document["task"]["image"] = json!(image);
            let images = [(image.into(), "digest".into())].into();
            ledger.submit(&at, &key, &document, &images, &Expect::Any, false).unwrap();
            let record = &ledger.jobs[&key];
            let checked = record.document.0.job.get().unwrap();
            assert!(Arc::ptr_eq(checked, &record.versions.last().unwrap().job().unwrap()));
            assert!(Arc::ptr_eq(checked, &record.versions_in_use().last().unwrap()));
        }
    }

    #[test]
    fn clones_share_the_job_until_one_of_them_changes() {
        let original = web();
        let mut clone = original.clone();
        assert!(Arc::ptr_eq(&original.job().unwrap(), &clone.job().unwrap()));
        clone["count"] = json!(2);
        assert_eq!(clone.job().unwrap().count, 2);
        assert_eq!(original.job().unwrap().count, 9);
    }

    #[test]
    fn loading_a_document_does_not_parse_it() {
        let loaded: CurrentDocument = serde_json::from_value(web().value()).unwrap();
        assert!(loaded.0.job.get().is_none());
        assert_eq!(json!(loaded), web().value());
    }

    #[test]
    fn a_job_whose_overrides_copy_a_large_task_is_not_kept_in_memory() {
        let overrides: Vec<Value> = (0..9).map(|index| json!({"index": [index], "image": "b"})).collect();
        let mut document = web();
        document["override"] = overrides.into();
        assert_eq!(Arc::strong_count(&document.job().unwrap()), 2);
        document["task"]["env"] = json!({"A": "a".repeat(4000)});
        assert_eq!(Arc::strong_count(&document.job().unwrap()), 1);
    }
}
