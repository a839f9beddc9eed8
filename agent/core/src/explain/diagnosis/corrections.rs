//! Changes of a job's definition that remove a symptom, as arguments of `covey set`.

use ledger::shell_word;
use model::{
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
        SymptomKind::FailedCheck { check, has_no_path: true } => check_port_only(task, *check),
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
    /// Returns the arguments that turn the document `current` into the corrected document `failed`, quoted for a
    /// shell. Returns `None` if `covey set` cannot make that change.
    pub(super) fn arguments(&self, current: &Value, mut failed: Value) -> Option<String> {
        failed.get_mut("task")?.as_object_mut()?.insert(self.key.clone(), self.value.clone());
        Job::from_document(&failed).ok()?;
        let old = current["task"].as_object()?;
        let new = failed["task"].as_object()?;
        // `covey set` cannot remove a key.
        if old.keys().any(|key| !new.contains_key(key)) {
            return None;
        }
        let mut arguments = Vec::new();
        for (key, value) in new {
            if *key != self.key && old.get(key) == Some(value) {
                continue;
            }
            if HIDDEN_KEYS.contains(&key.as_str()) {
                return None;
            }
            let plain = value.as_str().filter(|_| key == "memory" || key == "image");
            let text = plain.map(str::to_owned).or_else(|| toml(value))?;
            arguments.push(shell_word(&format!("task.{key}={text}")));
        }
        Some(arguments.join(" ")).filter(|text| text.len() <= MAX_ARGUMENTS_BYTES)
    }
}

/// Writes a value as inline TOML. Returns `None` if it contains a hidden key.
fn toml(value: &Value) -> Option<String> {
    match value {
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(toml).collect::<Option<_>>()?;
            Some(format!("[{}]", items.join(",")))
        }
        Value::Object(table) => {
            let mut pairs = Vec::new();
            for (key, value) in table {
                if HIDDEN_KEYS.contains(&key.as_str()) {
                    return None;
                }
                let is_bare = key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
                let key = if is_bare { key.clone() } else { json!(key).to_string() };
                pairs.push(format!("{key}={}", toml(value)?));
            }
            Some(format!("{{{}}}", pairs.join(",")))
        }
        _ => Some(value.to_string()),
    }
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
        correct(symptom, &job.task)?.arguments(&web(), failed)
    }

    #[test]
    fn corrections_are_quoted_for_a_shell() {
        assert_eq!(arguments(&other_port(), web()).unwrap(), r#"'task.ports=["http=80:3000"]'"#);
        let missing = SymptomKind::MissingProgram { program: "htpd".into(), similar: Some("httpd".into()) };
        assert_eq!(arguments(&missing, web()).unwrap(), r#"'task.args=["httpd","it'\''s"]'"#);
        let check = SymptomKind::FailedCheck { check: Check::Live, has_no_path: true };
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
