//! The messages between the parent and child processes, and the result of an evaluation.

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The parent's first message, which says what to evaluate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) file: Source,
    /// The values of `--set NAME=VALUE`.
    pub(crate) arguments: BTreeMap<String, String>,
    /// Run the functions whose names begin with `test_`.
    pub(crate) test: bool,
}

/// A file. Its name identifies it in messages and to later requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub name: String,
    pub text: String,
}

/// The information about the cell that Starlark files see as `cell`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellFacts {
    pub name: String,
    /// Label → value → number of nodes.
    #[serde(default)]
    pub labels: BTreeMap<String, BTreeMap<String, u32>>,
}

/// A message from the child. The parent responds with the result of the corresponding `Host` method.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Question {
    /// Read the file that `from` loads as `path`.
    Read {
        path: String,
        from: String,
    },
    Cell,
    /// Print a line. The parent sends no response.
    Print(String),
    /// The last message.
    Done(Rendered),
}

/// The result of an evaluation. If there are problems, the jobs are not complete.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Rendered {
    /// Documents in the order in which `job()` was called.
    pub jobs: Vec<Map<String, Value>>,
    /// The values of all arguments that the files have asked for.
    pub arguments: BTreeMap<String, Value>,
    /// The names of the arguments that are restricted to a set of values by `among`.
    pub selectors: Vec<String>,
    pub problems: Vec<Problem>,
    pub tests: Vec<TestResult>,
}

/// The result of one test function.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TestResult {
    pub name: String,
    pub problem: Option<Problem>,
}

/// An error in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub message: String,
    pub hint: Option<String>,
    /// The location of the error, or `None` if it concerns an argument.
    pub place: Option<Place>,
    /// The calls that led there, the innermost first.
    pub calls: Vec<Place>,
}

pub(crate) fn problem(message: String, place: Option<Place>) -> Problem {
    Problem { message, hint: None, place, calls: Vec::new() }
}

/// A byte range in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub file: String,
    pub start: usize,
    pub end: usize,
}

/// Writes a message as one line.
pub(crate) fn send(to: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    to.write_all(&line)?;
    to.flush()
}
