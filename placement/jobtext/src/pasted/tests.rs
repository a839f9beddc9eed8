#![allow(clippy::unwrap_used)]

use model::error::{ErrorCode, Refusal};
use serde_json::json;

use super::*;

const SHOP: &str = "name: shop\nservices:\n  web:\n    image: a\n";

fn read_text(text: &str, known: Known) -> Checked<Jobs> {
    let pasted = Pasted { text: text.to_owned(), stack: None };
    outline(&pasted, &known.facts)?;
    read(&pasted, known)
}

fn first_error(text: &str) -> Diagnostic {
    read_text(text, Known::default()).unwrap_err().remove(0)
}

#[test]
fn the_format_is_recognised_from_the_text() {
    let toml = "# note: a job\nname = 'shop-web'\ntask.image = 'a:1'";
    for text in [SHOP, toml, r#"{"name": "shop-web", "task": {"image": "a"}}"#] {
        assert_eq!(read_text(text, Known::default()).unwrap().documents[0]["name"], "shop-web");
    }
}

#[test]
fn local_files_and_the_environment_are_refused_at_their_line() {
    for line in [
        "    env_file: /etc/passwd",
        "    env_file: ./compose.yaml",
        "    volumes: ['./html:/html:ro']",
        "    extends: {file: /etc/passwd, service: a}",
        "    command: echo $PATH",
        "  other: {build: .}",
        "  other: {image: 'file:///bin/sh'}",
        "include: [/etc/passwd]",
        "    secrets: [a]\nsecrets: {a: {file: /etc/passwd}}",
        "    configs: [a]\nconfigs: {a: {file: /etc/passwd}}",
    ] {
        let text = format!("{SHOP}{line}\n");
        let error = first_error(&text);
        assert_eq!(error.line, Some(text.lines().count()), "{line}: {error:?}");
        assert!(format!("{error:?}").contains("a pasted file"), "{line}: {error:?}");
    }
    for task in ["{image = 'file:///bin/sh'}", "{image = 'a', files = [{path = '/a', from = '/etc/passwd'}]}"]
    {
        assert_eq!(first_error(&format!("name = 'a'\ntask = {task}")).line, Some(2), "{task}");
    }
}

#[test]
fn a_text_that_is_large_or_multiplies_itself_is_refused() {
    let words = "a,".repeat(200);
    let aliases = format!("{SHOP}x-a: &a [{words}]\nx-b: [{}]", "*a ,".repeat(50));
    let heirs: Vec<String> = (0..50).map(|n| format!("  s{n}: {{extends: web}}\n")).collect();
    let extends = format!("{SHOP}    command: [{words}]\n{}", heirs.concat());
    let configs =
        format!("{SHOP}    configs: [{words}]\nconfigs:\n  a:\n    content: {}", "x".repeat(200_000));
    for text in [aliases, extends, configs, "#".repeat(MAX_TEXT_BYTES + 1)] {
        let error = first_error(&text);
        assert!(error.message.contains("too large"), "{error:?}");
    }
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
    let known = || Known { documents: [("web".to_owned(), web.clone())].into(), ..Known::default() };
    assert_eq!(read_text(&text, known()).unwrap().documents, documents);

    let errors = read_text(&text.replace("KEY", "RENAMED"), known()).unwrap_err();
    assert_eq!(errors[0].line, text.lines().position(|line| line.contains("KEY")).map(|index| index + 1));
}

#[test]
fn a_missing_right_and_a_taken_port_are_shown_at_their_lines() {
    let compose = format!("{SHOP}    privileged: true\n    ports: ['8080:80']\n");
    let job_files = "name = 'db'\ntask.image = 'a'\n# --- next job ---\nname = 'shop-web'\n\
                     task = {image = 'a', ports = ['http'], privileges = {privileged = true}}\npublish = ['8080:80']\n";
    let right = "`ann` lacks rights that the job shop-web needs: privileged";
    let port = "job ann/shop-web cannot publish the port 8080: job bob/db has it";
    for text in [compose.as_str(), job_files] {
        let source = read_text(text, Known::default()).unwrap().source;
        let locate =
            |code: ErrorCode, message: &str| source.locate(Refusal::new(code, message.to_owned(), None));
        assert_eq!(locate(ErrorCode::Denied, right).unwrap().line, Some(5), "{text}");
        assert_eq!(locate(ErrorCode::Conflict, port).unwrap().line, Some(6), "{text}");
        assert!(locate(ErrorCode::Timeout, "no response about shop-web").is_err());
    }
}

#[test]
fn what_the_converter_copies_counts_against_the_size_of_a_text() {
    let heirs: Vec<String> = (0..50).map(|n| format!("  s{n}: {{extends: web}}\n")).collect();
    let heirs = heirs.concat();
    let values = "a,".repeat(4_000);
    let shared = format!("{SHOP}{heirs}x-covey: {{require: [{}]}}", "a,".repeat(200));
    let words = format!("{SHOP}    command: {}\n{heirs}", "a ".repeat(5_000));
    let keys = format!("{{{}: ", "k".repeat(1_000)).repeat(9);
    let long_paths = format!("{SHOP}    x-covey: {keys}[{values}]{}", "}".repeat(9));
    for (text, reason) in [(shared, "values"), (words, "words"), (long_paths, "could copy")] {
        let message = first_error(&text).message;
        assert!(message.contains("too large") && message.contains(reason), "{message}");
    }
}

#[test]
fn a_long_name_of_a_stack_is_refused_before_it_is_copied() {
    let name = "a".repeat(64);
    let in_text = Pasted { text: SHOP.replace("shop", &name), stack: None };
    for pasted in [in_text, Pasted { text: SHOP.to_owned(), stack: Some(name) }] {
        let errors = outline(&pasted, &Facts::default()).unwrap_err();
        assert!(errors[0].message.contains("the name of the stack is too long"), "{errors:?}");
    }
}
