//! Describes the differences between two versions of a document for users.

use serde_json::Value;
use std::collections::BTreeSet;

use crate::{job::Job, util::text::truncate};

const MAX_VALUE_BYTES: usize = 60;
const MAX_TEXT_BYTES: usize = 400;
/// Checking a key parses the whole document. Keys beyond this number count as changed.
const MAX_CHECKED_KEYS: usize = 24;

/// Lists the keys whose values differ, such as `task.image hello:1 → hello:2, task.env.LEVEL`. The values of
/// variables and files are omitted because they may be secret.
pub fn difference(old: &Value, new: &Value) -> String {
    let mut found = Vec::new();
    compare("", old, new, &mut found);
    truncate(found.join(", "), MAX_TEXT_BYTES)
}

/// Like [`difference`], but omits keys that are only written differently, such as `1024MiB` for `1GiB`, or a default that is
/// spelled out.
pub fn effective_difference(old: &Value, new: &Value) -> String {
    let mut paths = Vec::new();
    differing_paths(&[], old, new, &mut paths);
    if paths.is_empty() {
        return String::new();
    }
    let Ok(job) = Job::from_document(new) else { return difference(old, new) };
    let mut effective = new.clone();
    for path in paths {
        let reverted = with_old_value(effective.clone(), old, &path);
        if let Some(reverted) = reverted.filter(|it| Job::from_document(it).is_ok_and(|other| other == job)) {
            effective = reverted;
        }
    }
    difference(old, &effective)
}

fn differing_paths<'a>(path: &[&'a str], old: &'a Value, new: &'a Value, found: &mut Vec<Vec<&'a str>>) {
    if old == new || found.len() == MAX_CHECKED_KEYS {
        return;
    }
    let (Some(before), Some(after)) = (old.as_object(), new.as_object()) else {
        found.push(path.to_vec());
        return;
    };
    let keys: BTreeSet<&str> = before.keys().chain(after.keys()).map(String::as_str).collect();
    for key in keys {
        let mut inner = path.to_vec();
        inner.push(key);
        differing_paths(&inner, &old[key], &new[key], found);
    }
}

fn with_old_value(mut document: Value, old: &Value, path: &[&str]) -> Option<Value> {
    let (key, parents) = path.split_last()?;
    let table = parents.iter().try_fold(&mut document, |table, key| table.get_mut(*key))?.as_object_mut()?;
    match path.iter().try_fold(old, |table, key| table.get(*key)) {
        Some(value) => table.insert(String::from(*key), value.clone()),
        None => table.remove(*key),
    };
    Some(document)
}

fn compare(path: &str, old: &Value, new: &Value, found: &mut Vec<String>) {
    if let (Some(before), Some(after)) = (old.as_object(), new.as_object()) {
        let keys: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        for key in keys {
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            compare(&path, &old[key], &new[key], found);
        }
        return;
    }
    // An update writes the current count into a document that had none, which changes nothing if it is the default.
    let adds_default_count = path == "count" && old.is_null() && new.as_u64() == Some(1);
    if old == new || adds_default_count {
        return;
    }
    let is_secret = path.split('.').any(|key| key == "env" || key == "files");
    found.push(match (old, new) {
        _ if is_secret => path.into(),
        _ if matches!(path, "task.cpu" | "task.memory") && (old.is_object() || new.is_object()) => {
            format!("{path} {}", changed(&shown_resource(old), &shown_resource(new)))
        }
        (Value::Null, new) => format!("{path} {}", truncate(shown(new), MAX_VALUE_BYTES)),
        (_, Value::Null) => format!("{path} removed"),
        (old, new) => format!("{path} {}", changed(&shown(old), &shown(new))),
    });
}

/// Formats `old → new`. Long values are cut to start shortly before their first difference.
fn changed(old: &str, new: &str) -> String {
    let same = old.chars().zip(new.chars()).take_while(|(one, other)| one == other).count();
    let is_late = old.len().max(new.len()) > MAX_VALUE_BYTES && same > MAX_VALUE_BYTES / 2;
    let (mark, skipped) = if is_late { ("…", same - MAX_VALUE_BYTES / 4) } else { ("", 0) };
    let part = |text: &str| truncate(text.chars().skip(skipped).collect::<String>(), MAX_VALUE_BYTES);
    format!("{mark}{} → {mark}{}", part(old), part(new))
}

/// Formats the value of `cpu` or `memory`: `1GiB`, `automatic` or `automatic (max 4GiB)`.
fn shown_resource(value: &Value) -> String {
    if !value.is_object() && !value.is_null() {
        return shown(value);
    }
    let bound = |key: &str| Some(format!("{key} {}", shown(value.get(key)?)));
    let bounds: Vec<String> = ["min", "max"].into_iter().filter_map(bound).collect();
    if bounds.is_empty() { "automatic".into() } else { format!("automatic ({})", bounds.join(", ")) }
}

fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => {
            // Overrides contain variables too, which must be hidden.
            let mut other = other.clone();
            super::hide_env(&mut other);
            other.to_string()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn another_spelling_is_no_effective_difference() {
        let old = json!({"name": "a", "task": {"image": "a:1", "memory": "1GiB"}});
        let new = json!({"name": "a", "kind": "service", "task": {"image": "a:2", "memory": "1024MiB"}});
        assert_eq!(effective_difference(&old, &new), "task.image a:1 → a:2");
    }

    #[test]
    fn automatic_resources_are_described_in_words() {
        let job = |memory: Value| json!({"task": {"memory": memory}});
        let bounded = job(json!({"max": "4GiB"}));
        assert_eq!(
            difference(&json!({"task": {}}), &bounded),
            "task.memory automatic → automatic (max 4GiB)"
        );
        assert_eq!(difference(&job(json!("1GiB")), &job(json!({}))), "task.memory 1GiB → automatic");
        assert_eq!(difference(&bounded, &job(json!({"max": "8GiB"}))), "task.memory.max 4GiB → 8GiB");
    }

    #[test]
    fn adding_the_default_count_is_no_difference() {
        assert_eq!(difference(&json!({}), &json!({"count": 1})), "");
        assert_eq!(difference(&json!({}), &json!({"count": 2})), "count 2");
    }

    #[test]
    fn it_names_keys_and_values_but_no_variables() {
        let old = json!({"name": "web", "count": 2, "task": {"image": "a:1", "env": {"PASSWORD": "x", "A": "1"}, "ports": ["http"]}});
        let new = json!({"name": "web", "task": {"image": "a:2", "env": {"PASSWORD": "y", "A": "1"}, "ports": ["http", "pg"]}});
        let text = "count removed, task.env.PASSWORD, task.image a:1 → a:2, task.ports [\"http\"] → [\"http\",\"pg\"]";
        assert_eq!(difference(&old, &new), text);
        assert_eq!(difference(&old, &old), "");
        let long = |tag: u32| json!({"image": format!("{}/team/frontend:{tag}", "r".repeat(60))});
        assert_eq!(difference(&long(1), &long(2)), "image …/team/frontend:1 → …/team/frontend:2");
        let overridden = json!({"override": [{"env": {"A": "s3cret"}}]});
        assert!(!difference(&json!({}), &overridden).contains("s3cret"));
    }
}
