//! Pasted job files, and the text in which existing jobs are edited.

use std::collections::BTreeMap;

use model::job::{
    DocumentError, Job, PathSegment,
    document::{HIDDEN, hide_env, reject_removed_keys},
};
use serde::ser::Error as _;
use serde_json::Value;
use toml::ser::Error;

use super::{Checked, Diagnostic, Jobs, Outline, USE_RUN, check_job_count, file_image_error, is_file_image};
use crate::{
    error::JobFileError,
    parse::parse_text,
    parts::{self, Part},
    toml::to_toml,
};

/// Writes jobs as one text, in which the values of variables and the contents of files are hidden.
///
/// # Errors
/// Fails if a document cannot be written as TOML.
pub fn to_text(documents: Vec<Value>) -> Result<String, Error> {
    let mut files = Vec::new();
    for mut document in documents {
        hide_env(&mut document);
        files.push(to_toml(document.as_object().ok_or_else(|| Error::custom("it is not a table"))?)?);
    }
    Ok(parts::join(&files))
}

fn diagnostic(part: Part<'_>, error: JobFileError) -> Diagnostic {
    part.locate(error).into()
}

fn split(text: &str) -> Checked<Vec<Part<'_>>> {
    if text.trim().is_empty() {
        return Err(vec![Diagnostic::general("the text is empty".to_owned(), "paste a job file")]);
    }
    let parts = parts::split(text);
    check_job_count(parts.len())?;
    Ok(parts)
}

pub(super) fn outline(text: &str) -> Checked<Outline> {
    let mut outline = Outline::default();
    for part in split(text)? {
        let (document, located) = parse_text("", part.text).map_err(|error| vec![diagnostic(part, error)])?;
        if let Some(name) = document["name"].as_str() {
            if outline.jobs.iter().any(|other| other == name) {
                let error = error_at(&["name"], format!("the job {name} appears twice"));
                return Err(vec![diagnostic(part, located(error))]);
            }
            outline.jobs.push(name.to_owned());
        }
        if let Some(image) = document["task"]["image"].as_str().filter(|image| !is_file_image(image)) {
            let position = diagnostic(part, located(error_at(&["task", "image"], String::new())));
            outline.images.insert(image.to_owned(), position.line);
        }
    }
    Ok(outline)
}

pub(super) fn read(text: &str, mut current: BTreeMap<String, Value>) -> Checked<Jobs> {
    let mut documents = Vec::new();
    let mut errors = Vec::new();
    for part in split(text)? {
        match read_one(part.text, &mut current) {
            Ok(document) => documents.push(document),
            Err(error) => errors.push(diagnostic(part, error)),
        }
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(Jobs { text: text.to_owned(), documents })
}

fn read_one(text: &str, current: &mut BTreeMap<String, Value>) -> Result<Value, JobFileError> {
    let (mut document, located) = parse_text("", text)?;
    let old = document["name"].as_str().and_then(|name| current.remove(name));
    restore_hidden(&mut document, &mut old.unwrap_or_default());
    reject_removed_keys(&document).map_err(&located)?;
    let job = Job::from_submission(&document).map_err(&located)?;
    if let Some(message) = file_image_error(&job) {
        let error = error_at(&["task", "image"], message);
        return Err(located(DocumentError { hint: Some(USE_RUN.to_owned()), ..error }));
    }
    Ok(document)
}

/// Replaces each placeholder with the value that the same key has in `old`. Values are moved, so repeating a placeholder cannot
/// multiply a large value. Validation rejects the placeholders that remain.
fn restore_hidden(new: &mut Value, old: &mut Value) {
    if new.as_str() == Some(HIDDEN) && old.is_string() {
        *new = old.take();
        return;
    }
    match (new, old) {
        (Value::Object(fields), Value::Object(old_fields)) => {
            for (key, value) in fields.iter_mut() {
                if let Some(old_value) = old_fields.get_mut(key) {
                    restore_hidden(value, old_value);
                }
            }
        }
        (Value::Array(items), Value::Array(old_items)) => {
            for item in items.iter_mut().filter(|item| item.is_object()) {
                // The user may have reordered the list. A file is identified by its path, and an override by its indexes.
                let position = old_items
                    .iter()
                    .position(|old| old["path"] == item["path"] && old["index"] == item["index"]);
                if let Some(position) = position {
                    restore_hidden(item, &mut old_items.remove(position));
                }
            }
        }
        _ => {}
    }
}

fn error_at(keys: &[&str], message: String) -> DocumentError {
    let path = keys.iter().map(|key| PathSegment::Key((*key).to_owned())).collect();
    DocumentError { path, about_key: false, message, hint: None }
}
