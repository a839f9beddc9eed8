#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::path::Path;

use super::*;
use crate::failure::Failure;

/// Each case is `=== FILE ARGUMENTS`, the text of the file, `---`, and the error. `UPDATE=1` rewrites the errors.
#[test]
fn errors_of_invalid_job_files() {
    for name in ["invalid_jobs_toml.txt", "invalid_jobs_json.txt"] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden").join(name);
        let golden = std::fs::read_to_string(&path).unwrap();
        let mut found = String::new();
        for case in golden.split("=== ").skip(1) {
            let (head, rest) = case.split_once('\n').unwrap();
            let (text, _) = rest.split_once("---").unwrap();
            let why = parse_with(head, text).expect_err(head);
            found.push_str(&format!("=== {head}\n{text}---\n{}\n", Failure::from(why).explain("run it")));
        }
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &found).unwrap();
            continue;
        }
        assert!(found == golden, "errors have changed; see `git diff` after UPDATE=1:\n{found}");
    }
}

/// Parses `text` with the arguments that follow the file's name in `head`.
fn parse_with(head: &str, text: &str) -> Result<JobFile, JobFileError> {
    let (file, arguments) = head.split_once(" --").unwrap_or((head, ""));
    let sets: Vec<DocumentOverride> = match arguments.split_once(' ') {
        Some(("set", set)) => vec![set.parse().unwrap()],
        Some(("count", count)) => vec![DocumentOverride::count(count.parse().unwrap())],
        _ => Vec::new(),
    };
    parse(file, text, &sets)
}

#[test]
fn the_same_job_in_toml_and_json_is_the_same_document() {
    let toml = r#"
        name = "web"
        count = 0x10
        require = ["arch=x86_64"]
        [task]
        image = "hello:1"
        cpu = 0.5
        env = { GREETING = "h\u00ef" }
        ports = ["http"]
        health.http = "/healthz"
        health.port = "http"
        [[override]]
        index = [2, 3]
        memory = "1GiB"
    "#;
    let json = r#"{"name": "web", "count": 16, "require": ["arch=x86_64"], "task": {"image": "hello:1",
        "cpu": 0.5, "env": {"GREETING": "hï"}, "ports": ["http"], "health": {"http": "/healthz", "port": "http"}},
        "override": [{"index": [2, 3], "memory": "1GiB"}]}"#;
    let toml = parse("a.toml", toml, &[]).unwrap();
    let json = parse("a.json", json, &[]).unwrap();
    assert_eq!(toml.document, json.document);
    assert_eq!(toml.job, json.job);
    assert_eq!(toml.job.count, 16);
}

#[test]
fn a_byte_order_mark_and_crlf_are_accepted() {
    let text = "\u{feff}name = \"web\"\r\n[task]\r\nimage = \"hello:1\"\r\ncolour = 1\r\n";
    let why = parse("web.toml", text, &[]).unwrap_err();
    let (line, column) = why.excerpt().map(|e| (e.line, e.column)).unwrap();
    assert_eq!((line, column), (4, 1));
    assert!(!why.excerpt().unwrap().to_string().contains('\r'));
}

const WEB: &str = "name = \"web\"\n[task]\nimage = \"hello:1\"\nports = [\"http\"]\n";

fn with(sets: &[&str]) -> Value {
    let sets: Vec<DocumentOverride> = sets.iter().map(|text| text.parse().unwrap()).collect();
    parse("web.toml", WEB, &sets).unwrap().document
}

#[test]
fn overrides_are_toml_values_or_strings() {
    assert_eq!(with(&["count=3"])["count"], 3);
    assert_eq!(with(&["task.memory=64MiB"])["task"]["memory"], "64MiB");
    assert_eq!(with(&["task.memory=\"64MiB\""])["task"]["memory"], "64MiB");
    assert_eq!(with(&["task.image=hello=2"])["task"]["image"], "hello=2");
    assert_eq!(with(&["task.command=[\"/hello\", \"--tick\", \"5\"]"])["task"]["command"][2], "5");
    assert_eq!(with(&["task.ports.0=web"])["task"]["ports"][0], "web");
    assert_eq!(with(&["task.env.DAY=2026-05-04", "task.env.N=7"])["task"]["env"]["DAY"], "2026-05-04");
    assert_eq!(with(&["task.env.N=7"])["task"]["env"]["N"], "7");
    assert_eq!(with(&["task.env.EMPTY="])["task"]["env"]["EMPTY"], "");
    assert_eq!(with(&["count=3", "count.max=5"])["count"], serde_json::json!({"min": 3, "max": 5}));
    assert_eq!(with(&["count=3", "count=4"])["count"], 4);
}

#[test]
fn min_and_max_can_be_set_whatever_form_the_resource_has() {
    let memory = |sets: &[&str]| with(sets)["task"]["memory"].take();
    let only_max = serde_json::json!({"max": "4GiB"});
    let both = serde_json::json!({"min": "1GiB", "max": "4GiB"});
    assert_eq!(memory(&["task.memory.max=4GiB"]), only_max);
    assert_eq!(memory(&["task.memory=1GiB", "task.memory.max=4GiB"]), only_max);
    assert_eq!(memory(&["task.memory.min=1GiB", "task.memory.max=4GiB"]), both);
    assert_eq!(memory(&["task.memory=4GiB", "task.memory.min=1GiB"]), both);
    assert_eq!(memory(&["task.memory=4GiB", "task.memory={}"]), serde_json::json!({}));
}

#[test]
fn invalid_overrides_are_refused_with_the_valid_form() {
    for text in ["count", "=3", "a b=3", "a..b=3", "", "a\nb=3", "[task]=3"] {
        assert!(text.parse::<DocumentOverride>().unwrap_err().contains("KEY=VALUE"), "{text}");
    }
}

#[test]
fn files_that_are_not_text_or_too_large_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("job");
    std::fs::write(&path, b"name = \"w\xff\"").unwrap();
    assert!(matches!(read(&path, &[]).unwrap_err(), JobFileError::NotText { at: 9, .. }));
    std::fs::write(&path, vec![b'#'; usize::try_from(MAX_SIZE).unwrap() + 1]).unwrap();
    assert!(matches!(read(&path, &[]).unwrap_err(), JobFileError::TooLong { .. }));
    assert!(matches!(read(dir.path(), &[]).unwrap_err(), JobFileError::Read { .. }));
    assert!(read(&dir.path().join("none"), &[]).unwrap_err().hint().is_some());
}

#[test]
fn deep_nesting_is_an_error_and_does_not_overflow_the_stack() {
    for text in ["a=".to_owned() + &"[".repeat(100_000), "{\"a\":".repeat(100_000)] {
        assert!(parse("deep", &text, &[]).is_err());
    }
}

/// The corpus has seeds, and inputs that the fuzzer has found.
#[test]
fn the_fuzz_corpus_is_read_without_a_panic() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus/jobfile");
    let mut read = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let bytes = std::fs::read(entry.unwrap().path()).unwrap();
        if let Ok(text) = std::str::from_utf8(&bytes) {
            explained(text);
        }
        read += 1;
    }
    assert!(read >= 20, "only {read} files");
}

/// Any text is either a valid job file, or has an error that can be printed.
fn explained(text: &str) {
    if let Err(why) = parse("fuzz", text, &[]) {
        let failure = Failure::from(why);
        assert!(!failure.explain("run it").is_empty() && failure.document()["error"]["message"].is_string());
    }
}

proptest::proptest! {
    /// Parses random parts of the golden file, alone and joined.
    #[test]
    fn mangled_files_are_read_without_a_panic(a in 0usize..4000, b in 0usize..4000, c in 0usize..4000) {
        let golden = include_str!("../../../tests/golden/invalid_jobs_toml.txt").as_bytes();
        let part = |from: usize, to: usize| {
            let from = from.min(golden.len());
            let to = to.min(golden.len());
            String::from_utf8_lossy(&golden[from.min(to)..to.max(from)]).into_owned()
        };
        explained(&part(a, b));
        explained(&format!("{}{}", part(a, a + 60), part(c, c + 60)));
    }
}

#[test]
fn a_file_of_the_maximum_size_is_read_quickly() {
    let keys: Vec<String> = (0..70_000).map(|n| format!("\"k{n}\": 1")).collect();
    let json = format!("{{{}}}", keys.join(","));
    let lines: Vec<String> = (0..70_000).map(|n| format!("k{n} = 1")).collect();
    let begin = std::time::Instant::now();
    for text in [json, lines.join("\n")] {
        assert!(text.len() < usize::try_from(MAX_SIZE).unwrap());
        assert!(parse("big", &text, &[]).is_err());
    }
    // A quadratic algorithm would take minutes.
    assert!(begin.elapsed().as_secs() < 30, "{:?}", begin.elapsed());
}

#[test]
fn a_file_can_have_several_jobs_and_errors_count_all_its_lines() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("shop.toml");
    let text = "name = 'db'\ntask.image = 'a'\n# --- next job ---\nname = 'web'\ntask.image = 'a'\n";
    std::fs::write(&path, text).unwrap();
    assert_eq!(read(&path, &[]).unwrap().len(), 2);
    assert_eq!(read_names(&path).unwrap(), ["db", "web"]);
    std::fs::write(&path, format!("{text}cuont = 2\n")).unwrap();
    assert_eq!(read(&path, &[]).unwrap_err().excerpt().unwrap().line, 6);
}

#[test]
fn a_port_can_be_written_as_a_bare_number() {
    let with_ports = |keys: &str| parse("-", &format!("name = 'web'\n[task]\nimage = 'a'\n{keys}"), &[]);
    let named = with_ports("ports = ['p80=80']\nhealth = {tcp = 'p80'}").unwrap().job.task;
    assert_eq!(named.service_ports["p80"], 80);
    for keys in ["ports = [80]\nhealth = {tcp = 80}", "ports = ['80']\nhealth = {tcp = '80'}"] {
        assert_eq!(with_ports(keys).unwrap().job.task, named);
    }
    for keys in ["ports = [0]", "ports = [65536]", "ports = [-1]", "ports = [80, 80]"] {
        assert_eq!(with_ports(keys).unwrap_err().excerpt().unwrap().line, 4, "{keys}");
    }
}
