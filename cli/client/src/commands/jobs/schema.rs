//! `covey job schema`: the keys of job files, for editors and for people.

use std::io::{self, Write};

use model::job::keys::{COMMON_JOB_KEYS, COMMON_TASK_KEYS, Form, JOB, Key, Keys, TASK};
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::{failure::Failure, output::Output};

pub(crate) fn schema(markdown: bool, out: &Output) -> Result<(), Failure> {
    match markdown {
        true => out.print_text(reference().trim_end()),
        false => {
            let text = json_schema().map_err(io::Error::from)?;
            // `print_text` would wrap long strings on a terminal, which is not valid JSON.
            Ok(writeln!(io::stdout(), "{text}")?)
        }
    }
}

/// Returns the schema in draft-07 (`https://json-schema.org/draft-07`), the version that most editors
/// support.
fn json_schema() -> serde_json::Result<String> {
    let mut schema = api::job_schema();
    schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    schema["title"] = "Job file of covey".into();
    serde_json::to_string_pretty(&CommonFirst { value: &schema, pointer: String::new() })
}

/// Serializes a part of the schema with the common keys first. A plain `Value` has alphabetical order.
struct CommonFirst<'a> {
    value: &'a Value,
    /// The JSON Pointer of `value` in the schema.
    pointer: String,
}

impl Serialize for CommonFirst<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(object) = self.value.as_object() else { return self.value.serialize(serializer) };
        let first: Vec<&str> = match self.pointer.as_str() {
            "/properties" => COMMON_JOB_KEYS.iter().copied().chain(["task"]).collect(),
            "/properties/task/properties" => COMMON_TASK_KEYS.to_vec(),
            _ => Vec::new(),
        };
        let mut entries: Vec<(&String, &Value)> = object.iter().collect();
        entries
            .sort_by_key(|(name, _)| first.iter().position(|it| *it == name.as_str()).unwrap_or(usize::MAX));
        serializer.collect_map(
            entries.into_iter().map(|(name, value)| {
                (name, CommonFirst { value, pointer: format!("{}/{name}", self.pointer) })
            }),
        )
    }
}

const INTRODUCTION: &str = r#"# Keys of a job file

A job file describes what to run, in TOML or JSON. It needs only a name and an image:

```toml
name = "web"

[task]
image = "nginx:1"
```

Most jobs use only the twenty keys in the first two tables. The rest of this page is for looking things up.

Your editor can complete and check a job file. Run `covey job schema > job.schema.json`, and make
`#:schema ./job.schema.json` the first line of the file. This works with [Taplo](https://taplo.tamasfe.dev), and
with Even Better TOML in VS Code. `covey job schema --markdown` prints this page.
"#;

/// Generates the Markdown reference for the documentation.
fn reference() -> String {
    let mut text = INTRODUCTION.to_owned();
    section(&mut text, "Common keys of a job", only(&JOB, COMMON_JOB_KEYS));
    section(&mut text, "Common keys of `[task]`", only(&TASK, COMMON_TASK_KEYS));
    section(&mut text, "Other keys of a job", except(&JOB, COMMON_JOB_KEYS));
    section(&mut text, "Other keys of `[task]`", except(&TASK, COMMON_TASK_KEYS));
    nested_sections(&mut text, &JOB);
    nested_sections(&mut text, &TASK);
    text
}

fn only(keys: &Keys, names: &[&str]) -> Vec<Key> {
    names.iter().filter_map(|name| keys.known.iter().find(|key| key.name == *name)).copied().collect()
}

fn except(keys: &Keys, names: &[&str]) -> Vec<Key> {
    keys.known.iter().filter(|key| !names.contains(&key.name)).copied().collect()
}

fn section(text: &mut String, title: &str, keys: Vec<Key>) {
    *text += &format!("\n## {title}\n\n| key | value | |\n|---|---|---|\n");
    for key in keys {
        let needed = if key.required { "Required. " } else { "" };
        let about = key.about.replace('|', "\\|");
        *text += &format!("| `{}` | {} | {needed}{about} |\n", key.name, shown(key.form));
    }
}

/// Adds a section for each table below `keys`.
fn nested_sections(text: &mut String, keys: &Keys) {
    let mut below = Vec::new();
    for key in keys.known {
        match key.form {
            // The keys of `task` are already listed, and `override` has the same keys.
            _ if matches!(key.name, "task" | "override") => {}
            Form::Table(keys)
            | Form::FlagOr(keys)
            | Form::WholeOr(keys)
            | Form::AmountOr(keys)
            | Form::ChoiceOr(_, keys) => below.push((key.name, keys)),
            Form::List(Form::Table(keys) | Form::Named(keys) | Form::AmountOr(keys))
            | Form::OneOrList(Form::Named(keys)) => below.push((key.name, *keys)),
            _ => {}
        }
    }
    for (name, keys) in below {
        // Tables with the same keys share a section.
        let title = match name {
            "health" => "`health` and `ready`".to_owned(),
            "cpu" => "Automatic `cpu` and `memory`".to_owned(),
            "ready" | "memory" => continue,
            name => format!("`{name}`"),
        };
        section(text, &title, keys.known.to_vec());
        nested_sections(text, keys);
    }
}

fn shown(form: Form) -> String {
    match form {
        Form::Text => "text".into(),
        Form::Flag => "`true` or `false`".into(),
        Form::FlagOr(_) => "`true`, `false`, or table".into(),
        Form::Whole => "whole number".into(),
        Form::WholeOr(_) => "whole number or table".into(),
        Form::Amount => "number or text".into(),
        Form::Time => "time: `\"10s\"`".into(),
        Form::Choice(values) => {
            values.iter().map(|value| format!("`{value}`")).collect::<Vec<_>>().join(", ")
        }
        Form::List(Form::Table(_)) => "list of tables".into(),
        Form::List(item) => format!("list: {}", shown(*item)),
        Form::ChoiceOr(values, _) => format!("{}, or table", shown(Form::Choice(values))),
        Form::OneOrList(item) => format!("{}, or list of these", shown(*item)),
        Form::Texts => "text, or list of texts".into(),
        Form::FlagOrTexts => "`true`, `false`, or list of texts".into(),
        Form::Named(_) => "name or table".into(),
        Form::AmountOr(_) => "number, text or table".into(),
        Form::Table(_) => "table".into(),
        Form::Map(item) => format!("table: {}", shown(*item)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::{env, fs, path::Path};

    use serde_json::Value;

    use super::{COMMON_JOB_KEYS, COMMON_TASK_KEYS, Form, JOB, Keys};

    #[test]
    fn the_reference_begins_with_the_twenty_common_keys() {
        let page = super::reference();
        let names = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
        assert_eq!(names.take(20).collect::<Vec<_>>(), [COMMON_JOB_KEYS, COMMON_TASK_KEYS].concat());
    }

    #[test]
    fn the_schema_begins_with_the_common_keys_and_loses_none() {
        fn names(text: &str, indent: usize) -> Vec<&str> {
            let prefix = " ".repeat(indent) + "\"";
            text.lines().filter_map(|line| line.strip_prefix(prefix.as_str())?.split('"').next()).collect()
        }
        let text = super::json_schema().unwrap();
        assert!(names(&text, 4).starts_with(COMMON_JOB_KEYS));
        let task = text.split_once("\n    \"task\": {").unwrap().1;
        assert!(names(task, 8).starts_with(COMMON_TASK_KEYS));
        let parsed: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(parsed["properties"], api::job_schema()["properties"]);
    }

    #[test]
    fn each_key_is_explained() {
        fn check(keys: &Keys) {
            for key in keys.known {
                assert!(key.about.len() > 10 && key.about.ends_with('.'), "{}: {}", key.name, key.about);
                if let Form::Table(keys)
                | Form::FlagOr(keys)
                | Form::WholeOr(keys)
                | Form::List(&Form::Table(keys) | &Form::Named(keys))
                | Form::OneOrList(&Form::Named(keys)) = key.form
                {
                    check(keys);
                }
            }
        }
        check(&JOB);
    }

    /// `UPDATE=1` writes the page.
    #[test]
    fn the_reference_in_the_documentation_is_up_to_date() {
        let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/job-file.md");
        if env::var_os("UPDATE").is_some() {
            fs::write(&page, super::reference()).unwrap();
        }
        assert!(fs::read_to_string(page).unwrap() == super::reference(), "run this test with UPDATE=1");
    }
}
