//! Renders the content of a task's files and secret variables. This module does no I/O, and its errors never
//! contain a secret's value.

use std::collections::BTreeMap;

use agent_core::network::domains::proxy;
use agent_member::secrets::{Value, as_variable, one_line};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use model::{
    error::Refusal,
    ids::JobKey,
    job::files::{Content, File, Files, Piece, SecretVariable},
};

/// The maximum total size of a task's files and secret variables, which are held in the node's memory.
const MAX_TASK_BYTES: usize = 4 << 20;

/// The values from the cell that files can refer to.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Inputs {
    /// The values of secrets, by name.
    pub(super) secrets: BTreeMap<String, Value>,
    pub(super) labels: BTreeMap<String, String>,
}

/// The rendered files and secret variables of a task.
pub(crate) struct Rendered {
    /// The files, sorted by path. The content of a directory is the list of the paths in it.
    pub(super) files: Vec<(File, Vec<u8>)>,
    /// The secret variables, each as `NAME=value` followed by a zero byte.
    pub(super) variables: Vec<u8>,
}

/// Renders a task's files and secret variables. `variables` are those that covey sets. The error is a
/// sentence that says what is missing.
pub(super) fn render(
    job: &JobKey,
    all: &Files,
    inputs: &Inputs,
    variables: &BTreeMap<String, String>,
) -> Result<Rendered, Refusal> {
    let missing = |name: &String| Refusal::failed(format!("the secret {name} is missing"));
    let secret = |name: &String| inputs.secrets.get(name).ok_or_else(|| missing(name));
    let limit =
        if *job == proxy::key() { MAX_TASK_BYTES + proxy::MAX_CONFIGURATION_BYTES } else { MAX_TASK_BYTES };
    let mut left = limit;
    let mut add = |to: &mut Vec<u8>, bytes: &[u8]| -> Result<(), Refusal> {
        let too_large =
            || Refusal::invalid(format!("its files and secrets have more than {} MiB", limit >> 20));
        left = left.checked_sub(bytes.len()).ok_or_else(too_large)?;
        to.extend(bytes);
        Ok(())
    };
    // A directory may be listed twice: the job's own entry comes first.
    let mut entries: Vec<&File> = all.entries().collect();
    entries.sort_by_key(|file| &file.path);
    entries.dedup_by_key(|file| file.path.clone());
    let mut rendered = Rendered { files: Vec::new(), variables: Vec::new() };
    for file in &entries {
        let path = &file.path;
        let mut bytes = Vec::new();
        match &file.content {
            Content::Directory => {
                let inside = entries.iter().filter(|other| file.contains(&other.path));
                bytes.extend(inside.flat_map(|other| other.path.bytes().chain([0])));
            }
            Content::Text(text) => add(&mut bytes, text.as_bytes())?,
            Content::Base64(text) => {
                let not_base64 = |_| Refusal::invalid(format!("{path} is not base64"));
                add(&mut bytes, &STANDARD.decode(&**text).map_err(not_base64)?)?;
            }
            Content::Secret(name) => add(&mut bytes, secret(name)?)?,
            Content::Template(pieces) => {
                for piece in pieces.iter() {
                    let lacks = |what: &str, name| {
                        Refusal::failed(format!("{path} needs the {what} {name}, which is not set"))
                    };
                    let part = match piece {
                        Piece::Text(text) => text.as_bytes(),
                        Piece::Secret(name) => one_line(secret(name)?),
                        Piece::Label(key) => {
                            inputs.labels.get(key).ok_or_else(|| lacks("node's label", key))?.as_bytes()
                        }
                        Piece::Variable(name) => {
                            variables.get(name).ok_or_else(|| lacks("variable", name))?.as_bytes()
                        }
                    };
                    add(&mut bytes, part)?;
                }
            }
        }
        rendered.files.push(((*file).clone(), bytes));
    }
    for SecretVariable { variable, secret: name, .. } in &all.variables {
        let pair = as_variable(variable, secret(name)?).map_err(|why| {
            Refusal::invalid(format!(
                "the secret {name} cannot be the variable {variable}: {why}; make it a file"
            ))
        })?;
        add(&mut rendered.variables, &pair)?;
        rendered.variables.push(0);
    }
    Ok(rendered)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use model::job::Job;
    use serde_json::json;

    use super::*;

    fn rendered(mut task: serde_json::Value, secret: &[u8]) -> Result<Rendered, Refusal> {
        (task["image"], task["ports"]) = (json!("a"), json!(["http"]));
        let job = Job::from_submission(&json!({"name": "a", "task": task})).unwrap();
        let inputs = Inputs {
            secrets: [("pw".into(), secret.into())].into(),
            labels: [("zone".into(), "a".into())].into(),
        };
        let key = JobKey { owner: "ann".into(), name: "a".into() };
        render(&key, &job.task.container.files, &inputs, &[("PORT_http".into(), "80".into())].into())
    }

    fn template(content: &str) -> serde_json::Value {
        json!({"files": [{"path": "/a", "content": content, "template": true}]})
    }

    #[test]
    fn a_template_gets_values_of_the_cell_and_keeps_every_other_dollar() {
        let text = "${secret.pw}:${label.zone}:${PORT_http} $host ${HOME} $$ $${secret.pw} ${open";
        let done = rendered(template(text), b"x\n").unwrap();
        assert_eq!(done.files[0].1, b"x:a:80 $host ${HOME} $$ ${secret.pw} ${open");
    }

    #[test]
    fn a_file_has_the_exact_value_and_a_variable_no_final_line_break() {
        let done = rendered(json!({"secrets": ["pw", {"name": "pw", "env": "PW"}]}), b"x\n").unwrap();
        assert_eq!((done.files[1].0.path.as_str(), &done.files[1].1[..]), ("/run/secrets/pw", &b"x\n"[..]));
        assert_eq!(done.variables, b"PW=x\0");
    }

    #[test]
    fn what_cannot_be_given_is_named_without_the_value() {
        let why = |task, secret: &[u8]| rendered(task, secret).err().unwrap().message;
        assert_eq!(why(template("${label.rack}"), b""), "/a needs the node's label rack, which is not set");
        assert!(why(template(&"${secret.pw}".repeat(5)), &vec![b'x'; 1 << 20]).ends_with("more than 4 MiB"));
        for value in [&b"hunter2\0"[..], b"hunter2\xff", "hunter2".repeat(20_000).as_bytes()] {
            let why = why(json!({"secrets": [{"name": "pw", "env": "PW"}]}), value);
            assert!(why.contains("cannot be the variable PW") && !why.contains("hunter2"), "{why}");
        }
    }
}
