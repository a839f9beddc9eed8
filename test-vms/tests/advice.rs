//! The catalogue in `test-vms/advice`, which tests each fix of `covey why` and `covey cell doctor` by following it.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use model::{obstacle::Infeasible, problem::ProblemKind};
use serde::Deserialize;
use strum::VariantNames;

const PAGE: &str = "docs/troubleshooting.md";
/// The generated part of the page follows this line, and reaches to its end.
const MARKER: &str = "<!-- The rest of this page is generated from test-vms/advice. -->\n";

#[derive(Deserialize)]
struct Entry {
    /// `KIND` or `KIND/CAUSE`.
    kind: String,
    /// `PATH::FUNCTION`, or the path of a script.
    test: Option<String>,
}

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn runner() -> Command {
    let mut command = Command::new("python3");
    command.arg(in_repository("test-vms/advice/run.py"));
    command
}

fn printed(option: &str) -> String {
    let output = runner().arg(option).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn entries() -> Vec<Entry> {
    serde_json::from_str(&printed("--list")).unwrap()
}

/// The kinds of problems, with a kind `pending/CAUSE` for each obstacle in place of `pending`.
fn kinds() -> Vec<String> {
    let problems = ProblemKind::VARIANTS.iter().filter(|kind| **kind != "pending").map(ToString::to_string);
    problems.chain(Infeasible::VARIANTS.iter().map(|cause| format!("pending/{cause}"))).collect()
}

impl Entry {
    fn is_of(&self, kind: &str) -> bool {
        Path::new(&self.kind).starts_with(kind)
    }
}

fn exists(test: &str) -> bool {
    match test.split_once("::") {
        Some((file, function)) => {
            fs::read_to_string(in_repository(file)).is_ok_and(|text| text.contains(&format!("{function}()")))
        }
        None => {
            (test.contains("/scripts/") || test == "test-vms/ship/run.py") && in_repository(test).is_file()
        }
    }
}

#[testing::needs(tools)]
#[test]
fn each_kind_of_problem_and_each_obstacle_has_an_entry() {
    let entries = entries();
    let mut missing = kinds();
    missing.retain(|kind| !entries.iter().any(|entry| entry.is_of(kind)));
    assert!(missing.is_empty(), "add entries to test-vms/advice/kinds for {missing:?}");
}

#[testing::needs(tools)]
#[test]
fn each_warning_of_a_node_has_an_entry() {
    printed("--check-warnings");
}

#[testing::needs(tools)]
#[test]
fn entries_name_kinds_and_tests_that_exist() {
    let kinds = kinds();
    let mut unknown = Vec::new();
    for entry in entries() {
        if !kinds.iter().any(|kind| entry.is_of(kind)) {
            unknown.push(entry.kind);
        }
        unknown.extend(entry.test.filter(|test| !exists(test)));
    }
    assert!(unknown.is_empty(), "test-vms/advice/kinds names what does not exist: {unknown:?}");
}

#[testing::needs(tools)]
#[test]
fn the_list_of_causes_in_the_book_is_up_to_date() {
    let page = fs::read_to_string(in_repository(PAGE)).unwrap();
    let (by_hand, _) = page.split_once(MARKER).unwrap();
    let wanted = format!("{by_hand}{MARKER}\n{}", printed("--page"));
    if env::var_os("UPDATE").is_some() {
        fs::write(in_repository(PAGE), wanted).unwrap();
    } else {
        assert!(page == wanted, "{PAGE}: run this test with UPDATE=1");
    }
}

#[test]
#[ignore = "slow: run by make long"]
fn following_the_advice_ends_each_problem() {
    let mut run = runner();
    run.args(["--jobs", "3"]).env("COVEY_LAB", env!("CARGO_BIN_EXE_covey-lab"));
    assert!(run.env("COVEY", test_vms::binary::covey().unwrap()).status().unwrap().success());
}
