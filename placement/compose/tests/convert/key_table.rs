//! Keeps the tables in `docs/compose-keys.md` equal to the specification, to the converter's behaviour, and to the
//! keys that tests observe in containers.

use std::{collections::BTreeSet, fs, path::Path};

use compose::{Facts, Stack};
use serde_json::{Value, json};

use super::{Rejected, notes, with};

const BOOK: &str = include_str!("../../../../docs/compose-keys.md");
const SPECIFICATION: &str = include_str!("specification_keys.txt");
const SCENARIOS: &str = include_str!("../../../../test-vms/tests/scenarios/jobs/compose_keys.rs");
const CASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../test-vms/data/compose-keys");

struct Row {
    key: &'static str,
    status: &'static str,
    comment: &'static str,
}

fn rows() -> Vec<Row> {
    let parse = |line: &'static str| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        Row { key: cells[1].trim_matches('`'), status: cells[2], comment: cells[3] }
    };
    BOOK.lines().filter(|line| line.starts_with("| `")).map(parse).collect()
}

fn keys_that_are(status: &str) -> Vec<&'static str> {
    rows().iter().filter(|row| row.status == status).map(|row| row.key).collect()
}

fn is_within(key: &str, parent: &str) -> bool {
    key.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// A valid file with everything that `key` needs around it. Every name in it is `a`.
fn surroundings(key: &str) -> Value {
    let is_mount_option = |kind: &&str| is_within(key, &format!("volumes[].{kind}"));
    let mount_type = ["bind", "tmpfs", "image"].into_iter().find(is_mount_option).unwrap_or("volume");
    let config = if is_within(key, "/configs.*.external") { json!({}) } else { json!({"content": "text"}) };
    let build_secrets = if is_within(key, "build.secrets") { json!([{"source": "a"}]) } else { json!([]) };
    let service = json!({
        "build": {"context": ".", "secrets": build_secrets},
        "configs": [{"source": "a"}],
        "depends_on": {"a": {}},
        "deploy": {"restart_policy": {}, "resources": {"reservations": {"devices": [{"count": 1}]}}},
        "networks": {"a": {}},
        "ports": [{"target": 80}],
        "post_start": [{"command": "run"}],
        "pre_stop": [{"command": "run"}],
        "secrets": [{"source": "a"}],
        "volumes": [{"type": mount_type, "source": "a", "target": "/data"}],
    });
    json!({
        "services": {"a": {"image": "i"}, "tested": service},
        "configs": {"a": config},
        "networks": {"a": {}},
        "secrets": {"a": {"environment": "SET"}},
        "volumes": {"a": {}},
    })
}

/// A file in which `key` is `true`. The converter does not check the type of a key that it ignores or refuses.
fn file_with(key: &str) -> Value {
    let mut file = surroundings(key);
    let path = key.strip_prefix('/').map_or_else(|| format!("services.tested.{key}"), str::to_owned);
    let mut slot = &mut file;
    for part in path.replace('*', "a").split('.') {
        slot = &mut slot[part.trim_end_matches("[]")];
        if part.ends_with("[]") {
            if slot.is_null() {
                *slot = json!([{}]);
            }
            slot = &mut slot[0];
        }
    }
    *slot = json!(true);
    file
}

fn convert(file: &Value) -> Result<Stack, Rejected> {
    with(&[("c.yaml", &format!("{file:#}"))], &Facts::default(), |_| {})
}

/// What the converter does with a key, in the words of the book.
fn behaviour(key: &str) -> &'static str {
    let Ok(changed) = convert(&file_with(key)) else { return "refused" };
    let plain = convert(&surroundings(key)).unwrap();
    assert_eq!(notes(&plain), "", "{key}");
    let mut pairs = plain.jobs.iter().zip(&changed.jobs);
    if pairs.any(|(before, after)| before.document != after.document || before.build != after.build) {
        "supported"
    } else if changed.notes.is_empty() {
        "ignored silently"
    } else {
        "ignored"
    }
}

/// The keys in the `observe` lines of the cases that a scenario runs.
fn observed_keys() -> BTreeSet<String> {
    let mut observed = BTreeSet::new();
    for call in SCENARIOS.split("observe(\"").skip(1) {
        let case = Path::new(CASES).join(call.split('"').next().unwrap());
        let script = fs::read_to_string(case.with_extension("sh")).unwrap();
        let file = fs::read_to_string(case.with_extension("yaml")).unwrap();
        let lists = script.lines().filter_map(|line| line.strip_prefix("observe '")?.split('\'').next());
        for key in lists.flat_map(str::split_whitespace) {
            let name = key.rsplit(['.', '/']).next().unwrap();
            assert!(file.contains(&format!("{name}:")), "{}.yaml does not use {key}", case.display());
            observed.insert(key.to_owned());
        }
    }
    observed
}

#[test]
fn the_book_lists_each_key_of_the_specification_once() {
    let mut listed: Vec<&str> = rows().iter().map(|row| row.key).collect();
    listed.sort_unstable();
    let specified: Vec<&str> = SPECIFICATION.lines().filter(|line| !line.starts_with('#')).collect();
    assert_eq!(listed, specified);
}

#[test]
fn the_converter_ignores_and_refuses_what_the_book_says_and_the_book_says_why() {
    let mut wrong = Vec::new();
    for row in rows().iter().filter(|row| row.status != "supported") {
        assert!(!row.comment.is_empty(), "{} needs a reason", row.key);
        let actual = behaviour(row.key);
        if actual != row.status {
            wrong.push(format!("{} is {actual}, not {}", row.key, row.status));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn exactly_the_supported_keys_are_observed_in_a_container() {
    let observed = observed_keys();
    let supported = keys_that_are("supported");
    for key in &supported {
        assert!(observed.iter().any(|seen| is_within(seen, key)), "no script in {CASES} observes {key}");
    }
    for key in &observed {
        assert!(supported.contains(&key.as_str()), "the book does not list {key} as supported");
    }
}
