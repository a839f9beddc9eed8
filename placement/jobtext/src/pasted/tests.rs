#![allow(clippy::unwrap_used)]

use api::documents::sources::Variables;
use compose::Facts;
use model::error::{ErrorCode, Refusal};
use serde_json::json;

use super::*;
use crate::{source::Recorded, stack::invalid_jobs};

fn read_text(text: &str, current: BTreeMap<String, Value>) -> Checked<Jobs> {
    outline(text)?;
    read(text, current)
}

fn first_error(text: &str) -> Diagnostic {
    read_text(text, BTreeMap::new()).unwrap_err().remove(0)
}

#[test]
fn the_format_is_recognised_from_the_text() {
    let toml = "# note: a job\nname = 'shop-web'\ntask.image = 'a:1'";
    for text in [toml, r#"{"name": "shop-web", "task": {"image": "a"}}"#] {
        assert_eq!(read_text(text, BTreeMap::new()).unwrap().documents[0]["name"], "shop-web");
    }
    assert!(first_error("services:\n  web: {image: a}").hint.unwrap().contains("New stack"));
}

#[test]
fn local_files_are_refused_at_their_line() {
    for task in ["{image = 'file:///bin/sh'}", "{image = 'a', files = [{path = '/a', from = '/etc/passwd'}]}"]
    {
        assert_eq!(first_error(&format!("name = 'a'\ntask = {task}")).line, Some(2), "{task}");
    }
}

#[test]
fn a_large_text_is_refused() {
    assert!(first_error(&"#".repeat(MAX_TEXT_BYTES + 1)).message.contains("too large"));
}

#[test]
fn dotted_keys_and_brackets_share_one_limit_of_depth() {
    let key = "a.".repeat(40);
    assert!(first_error(&format!("{key}a = {{{key}a = 1}}")).message.contains("levels deep"));
}

#[test]
fn edited_jobs_keep_their_hidden_values_and_errors_count_the_lines_of_earlier_jobs() {
    let files = json!([{"path": "/a", "content": "private a"}, {"path": "/b", "content": "private b"}]);
    let web = json!({"name": "web", "task": {"image": "a", "env": {"KEY": "private"}, "files": files}});
    let mut reordered = web.clone();
    reordered["task"]["files"].as_array_mut().unwrap().reverse();
    let documents = vec![json!({"name": "db", "task": {"image": "a"}}), reordered];
    let text = to_text(documents.clone()).unwrap();
    assert!(!text.contains("private"), "{text}");
    let known = || BTreeMap::from([("web".to_owned(), web.clone())]);
    assert_eq!(read_text(&text, known()).unwrap().documents, documents);

    let errors = read_text(&text.replace("KEY", "RENAMED"), known()).unwrap_err();
    assert_eq!(errors[0].line, text.lines().position(|line| line.contains("KEY")).map(|index| index + 1));
}

#[test]
fn a_missing_right_and_a_taken_port_are_shown_at_their_lines() {
    let job_files = "name = 'db'\ntask.image = 'a'\n# --- next job ---\nname = 'shop-web'\n\
                     task = {image = 'a', ports = ['http'], privileges = {privileged = true}}\npublish = ['8080:80']\n";
    let right = Refusal::denied("no", "")
        .of_job("shop-web")
        .with_cause(|cause| cause.rights = vec!["privileged".into()]);
    let port = Refusal::conflict("no", "").of_job("shop-web").with_cause(|cause| cause.port = Some(8080));
    let jobs = read_text(job_files, BTreeMap::new()).unwrap();
    assert_eq!(jobs.locate(right).unwrap().line, Some(5));
    assert_eq!(jobs.locate(port).unwrap().line, Some(6));
    assert!(jobs.locate(Refusal::new(ErrorCode::Timeout, "no response", None).of_job("shop-web")).is_err());
}

#[test]
fn the_hints_for_a_compose_file_name_compose_keys() {
    for (keys, wanted) in [
        ("x-covey: { domain: a.example.org }", "`expose: [8000]`"),
        ("x-covey: { count: { min: 0, max: 1 } }", "`expose: [80]`"),
        ("expose: [5432], volumes: [/data], x-covey: { count: { min: 0, max: 1 } }", "a `healthcheck`"),
    ] {
        let mut variables = Variables::new();
        let files = [("compose.yaml".to_owned(), format!("services:\n  a: {{ image: i, {keys} }}\n"))].into();
        let source = Recorded::pasted("shop", files, &mut variables);
        let stack = source.convert(&variables, &Facts::default()).unwrap();
        let hint = invalid_jobs(&stack, |_| true).remove(0).hint.unwrap();
        assert!(hint.contains(&format!("(in a Compose file, {wanted})")), "{hint}");
    }
}
