//! Changes of a job's definition that remove a symptom, as values for `covey set`.

use model::{
    fix::Setting,
    job::{Check, Job, Template},
    resources::MEMORY,
    task::symptom::SymptomKind,
};
use placement::why::exact_amount;
use serde_json::{Value, json};

/// A longer change is easier to make in the job's file.
const MAX_ARGUMENTS_BYTES: usize = 1_000;
/// The values of these keys may contain passwords, which covey prints only on request.
const HIDDEN_KEYS: [&str; 2] = ["env", "files"];

/// A new value for one key of `[task]`.
pub(super) struct Correction {
    key: String,
    value: Value,
    /// Describes the change as an instruction.
    pub(super) text: String,
}

/// Returns the change that removes a symptom, if there is an evident one.
pub(super) fn correct(symptom: &SymptomKind, task: &Template) -> Option<Correction> {
    match symptom {
        SymptomKind::MissingProgram { program, similar: Some(similar) } => {
            rename_program(task, program, similar)
        }
        SymptomKind::OtherPort { found, expected } => move_port(task, *expected, *found.first()?),
        SymptomKind::FailedCheck { check, has_no_path: true, .. } => check_port_only(task, *check),
        _ => None,
    }
}

pub(super) fn double_memory(task: &Template, limit_bytes: u64) -> Correction {
    let amount = exact_amount(MEMORY, limit_bytes.saturating_mul(2));
    let value = if task.automatic.memory.is_some() { json!({"max": amount}) } else { json!(amount) };
    Correction { key: "memory".into(), value, text: format!("let each task use {amount} of memory") }
}

fn rename_program(task: &Template, program: &str, similar: &str) -> Option<Correction> {
    let key = if task.command.is_some() { "command" } else { "args" };
    let mut words = task.command.clone().or_else(|| task.container.args.clone())?;
    let first = words.first_mut().filter(|first| first.as_str() == program)?;
    *first = similar.to_owned();
    Some(Correction {
        key: key.into(),
        value: json!(words),
        text: format!("run {similar}, which the image has"),
    })
}

/// Keeps the number that clients use, so that published ports and other jobs need no change.
fn move_port(task: &Template, expected: u16, found: u16) -> Option<Correction> {
    let (moved, _) = task.fixed_ports().into_iter().find(|(_, number)| *number == expected)?;
    let entry = |name: &String| {
        let inside =
            if *name == moved { Some(found) } else { task.container.container_ports.get(name).copied() };
        match (task.service_ports.get(name), inside) {
            (Some(outside), Some(inside)) if *outside != inside => format!("{name}={outside}:{inside}"),
            (_, Some(inside)) => format!("{name}={inside}"),
            (_, None) => name.clone(),
        }
    };
    let value = task.ports.iter().map(entry).collect();
    Some(Correction { key: "ports".into(), value, text: format!("forward connections to port {found}") })
}

/// The port that a check connects to. A command has none.
pub(super) fn checked_port(task: &Template, check: Check) -> Option<&str> {
    let health = match check {
        Check::Live => &task.health,
        Check::Ready => &task.ready,
    };
    health.as_ref()?.port()
}

fn check_port_only(task: &Template, check: Check) -> Option<Correction> {
    let port = checked_port(task, check)?;
    let text = "check only that the port is open, because the program does not serve this path".to_owned();
    Some(Correction { key: check.to_string(), value: json!({"tcp": port}), text })
}

impl Correction {
    /// Returns the values that turn the document `current` into the corrected document `failed`.
    /// Returns `None` if `covey set` cannot make that change.
    pub(super) fn settings(&self, current: &Value, mut failed: Value) -> Option<Vec<Setting>> {
        failed.get_mut("task")?.as_object_mut()?.insert(self.key.clone(), self.value.clone());
        Job::from_document(&failed).ok()?;
        let old = current["task"].as_object()?;
        let new = failed["task"].as_object()?;
        // `covey set` cannot remove a key.
        if old.keys().any(|key| !new.contains_key(key)) {
            return None;
        }
        let changed = new.iter().filter(|(key, value)| **key == self.key || old.get(*key) != Some(value));
        if changed.clone().any(is_hidden) {
            return None;
        }
        let settings: Vec<Setting> = changed
            .map(|(key, value)| Setting { key: format!("task.{key}"), value: value.clone() })
            .collect();
        let bytes: usize = settings.iter().map(|setting| setting.key.len() + setting.text().len()).sum();
        (bytes <= MAX_ARGUMENTS_BYTES).then_some(settings)
    }
}

/// Whether an entry of a table is a hidden key, or contains one.
fn is_hidden((key, value): (&String, &Value)) -> bool {
    let items = value.as_array().into_iter().flatten();
    let mut entries = items.chain([value]).filter_map(Value::as_object).flatten();
    HIDDEN_KEYS.contains(&key.as_str()) || entries.any(is_hidden)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn other_port() -> SymptomKind {
        SymptomKind::OtherPort { found: vec![3000], expected: 80 }
    }

    fn web() -> Value {
        let health = json!({"http": "/healthz", "port": "http"});
        json!({"name": "web", "task": {"image": "app:1", "args": ["htpd", "it's"], "ports": ["http"], "health": health}})
    }

    fn arguments(symptom: &SymptomKind, failed: Value) -> Option<String> {
        let job = Job::from_document(&failed).unwrap();
        let values = correct(symptom, &job.task)?.settings(&web(), failed)?;
        let words =
            values.iter().map(|it| model::util::text::shell_word(&format!("{}={}", it.key, it.text())));
        Some(words.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn corrections_are_quoted_for_a_shell() {
        assert_eq!(arguments(&other_port(), web()).unwrap(), r#"'task.ports=["http=80:3000"]'"#);
        let missing = SymptomKind::MissingProgram { program: "htpd".into(), similar: Some("httpd".into()) };
        assert_eq!(arguments(&missing, web()).unwrap(), r#"'task.args=["httpd","it'\''s"]'"#);
        let check = SymptomKind::FailedCheck { check: Check::Live, has_no_path: true, how: None };
        assert_eq!(arguments(&check, web()).unwrap(), r#"'task.health={tcp="http"}'"#);
    }

    #[test]
    fn after_a_rollback_the_other_changes_are_repeated_unless_they_are_confidential() {
        let mut failed = web();
        failed["task"]["image"] = json!("app:2");
        let expected = r#"task.image=app:2 'task.ports=["http=80:3000"]'"#;
        assert_eq!(arguments(&other_port(), failed.clone()).unwrap(), expected);
        failed["task"]["env"] = json!({"PASSWORD": "s3cret"});
        assert_eq!(arguments(&other_port(), failed), None);
    }
}
