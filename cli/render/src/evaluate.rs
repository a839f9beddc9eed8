//! Evaluates a file and what it loads.

mod builtins;

use std::{
    cell::{Cell, OnceCell, RefCell},
    collections::{BTreeMap, HashMap},
    io,
};

use model::job::{Job, document::reject_removed_keys};
use serde_json::{Map, Value as Json, json};
use starlark::{
    PrintHandler,
    any::ProvidesStaticType,
    codemap::{CodeMapId, FileSpan, FileSpanRef},
    environment::{FrozenModule, Globals, GlobalsBuilder, LibraryExtension, Module},
    eval::{BeforeStmtFunc, BeforeStmtFuncDyn, Evaluator, ReturnFileLoader},
    syntax::{AstModule, Dialect, DialectTypes, ast::AstIdentP},
    values::structs::AllocStruct,
};

use crate::{
    arguments::Arguments,
    locate::{locate, place},
    message::{CellFacts, Place, Problem, Rendered, Source, TestResult, problem},
    position::Position,
};

/// The maximum number of function calls and loop iterations per file.
const MAX_STEPS: u64 = 2_000_000;
const MAX_CALL_DEPTH: usize = 200;
/// Evaluation stops after this many problems.
const MAX_PROBLEMS: usize = 20;
const TEST_PREFIX: &str = "test_";

/// An evaluation's interface to the outside world.
pub(crate) trait Host {
    /// Reads the file that `from` loads as `path`. The error text is meant to follow "cannot read PATH".
    fn read(&self, path: &str, from: &str) -> io::Result<Source>;
    /// Queries the cell. The error text is meant to follow "cannot ask the cell".
    fn cell(&self) -> io::Result<CellFacts>;
    fn print(&self, text: &str);
}

/// State shared by all evaluations in a process: the files and the current position.
pub(crate) struct Context<'h> {
    pub(crate) host: &'h dyn Host,
    position: &'h Position,
    /// The names of the files read so far.
    files: RefCell<Vec<String>>,
    cell: OnceCell<CellFacts>,
    /// The file that `enter` has looked up last, and its number.
    last: Cell<Option<(CodeMapId, u32)>>,
}

impl<'h> Context<'h> {
    pub(crate) fn new(host: &'h dyn Host, position: &'h Position) -> Self {
        let (files, cell, last) = Default::default();
        Context { host, position, files, cell, last }
    }

    fn add(&self, name: String) {
        let mut files = self.files.borrow_mut();
        if !files.contains(&name) {
            self.position.set(u32::try_from(files.len()).unwrap_or(u32::MAX), 0);
            files.push(name);
        }
    }

    /// Records `statement` as the one that is currently executing.
    fn enter(&self, statement: FileSpanRef<'_>) {
        let id = statement.file.id();
        let file = match self.last.get() {
            Some((last, number)) if last == id => number,
            _ => {
                let files = self.files.borrow();
                let found = files.iter().position(|name| name == statement.file.filename());
                let number = found.and_then(|at| u32::try_from(at).ok()).unwrap_or_default();
                self.last.set(Some((id, number)));
                number
            }
        };
        self.position.set(file, statement.span.begin().get());
    }

    fn here(&self) -> Option<Place> {
        let (file, start) = self.position.get();
        Some(Place { file: self.files.borrow().get(file)?.clone(), start, end: start })
    }

    fn cell(&self) -> Result<&CellFacts, Problem> {
        if let Some(facts) = self.cell.get() {
            return Ok(facts);
        }
        let facts = self.host.cell().map_err(|why| Problem {
            hint: Some("the name and labels can also come from a file: --cell-facts FILE".into()),
            ..problem(format!("cannot query the cell: {why}"), None)
        })?;
        Ok(self.cell.get_or_init(|| facts))
    }
}

/// The evaluation of one top-level file with its arguments. Built-in functions access it through
/// `Evaluator::extra`.
#[derive(ProvidesStaticType)]
pub(crate) struct Run<'h> {
    pub(crate) context: &'h Context<'h>,
    pub(crate) state: RefCell<State>,
    /// Whether the top-level file is executing, rather than a file that it loads.
    pub(crate) is_first: Cell<bool>,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) arguments: Arguments,
    pub(crate) jobs: Vec<Map<String, Json>>,
    problems: Vec<Problem>,
}

/// Evaluates `file`. If `cell` is given, it is used instead of querying the real cell.
pub(crate) fn evaluate(
    context: &Context<'_>,
    file: Source,
    given: BTreeMap<String, String>,
    cell: Option<CellFacts>,
    test: bool,
) -> Rendered {
    let state = State { arguments: Arguments { given, ..Arguments::default() }, ..State::default() };
    let run = Run { context, state: RefCell::new(state), is_first: Cell::new(false) };
    let result = run.all(file, cell, test);
    let State { arguments, jobs, mut problems } = run.state.into_inner();
    let tests = result.map_err(|problem| problems.push(problem)).unwrap_or_default();
    // After an error, a file may not have reached all of its `arg()` calls.
    if problems.is_empty() && !test {
        problems.extend(arguments.unknown());
    }
    let selectors = arguments.selectors.into_iter().collect();
    Rendered { jobs, problems, tests, selectors, arguments: arguments.asked }
}

/// A parsed file. `loads` holds the written path and the resolved name of each file that it loads.
struct Parsed {
    name: String,
    module: AstModule,
    loads: Vec<(String, String)>,
}

impl Run<'_> {
    fn all(&self, first: Source, cell: Option<CellFacts>, test: bool) -> Result<Vec<TestResult>, Problem> {
        let mut parsed = Vec::new();
        self.parse(first, &mut Vec::new(), &mut parsed)?;
        // Query the cell only if a file mentions `cell`, since most files work without one.
        let stop_at_cell = |ident: &AstIdentP<_>| if ident.ident == "cell" { Err(()) } else { Ok(()) };
        let names_cell = |file: &Parsed| file.module.statement().visit_ident(stop_at_cell).is_err();
        let facts = match cell {
            None if parsed.iter().any(names_cell) => Some(self.context.cell()?.clone()),
            given => given,
        };
        let globals = globals(facts);
        let mut modules: HashMap<String, FrozenModule> = HashMap::new();
        let last = parsed.len().saturating_sub(1);
        for (number, file) in parsed.into_iter().enumerate() {
            self.is_first.set(number == last);
            let name = file.name.clone();
            let module = self.module(file, &globals, &modules)?;
            if number == last && test {
                return Ok(self.tests(&module));
            }
            modules.insert(name, module);
        }
        Ok(Vec::new())
    }

    /// Parses a file and everything that it loads, adding dependencies to `parsed` first.
    fn parse(&self, file: Source, open: &mut Vec<String>, parsed: &mut Vec<Parsed>) -> Result<(), Problem> {
        self.context.add(file.name.clone());
        let dialect = Dialect {
            enable_keyword_only_arguments: true,
            enable_types: DialectTypes::Enable,
            enable_load_reexport: false,
            enable_top_level_stmt: true,
            ..Dialect::Standard
        };
        let module =
            AstModule::parse(&file.name, file.text, &dialect).map_err(|error| self.problem(&error))?;
        open.push(file.name.clone());
        let mut loads = Vec::new();
        for load in module.loads() {
            let failed = |message| problem(message, Some(place(&load.span)));
            let source = self.context.host.read(load.module_id, &file.name);
            let source = source.map_err(|why| failed(format!("cannot read `{}`: {why}", load.module_id)))?;
            if open.contains(&source.name) {
                return Err(failed(format!(
                    "{} is being loaded already: the files load each other in a cycle",
                    source.name
                )));
            }
            loads.push((load.module_id.to_owned(), source.name.clone()));
            if !parsed.iter().any(|known| known.name == source.name) {
                self.parse(source, open, parsed)?;
            }
        }
        open.pop();
        parsed.push(Parsed { name: file.name, module, loads });
        Ok(())
    }

    fn module(
        &self,
        file: Parsed,
        globals: &Globals,
        known: &HashMap<String, FrozenModule>,
    ) -> Result<FrozenModule, Problem> {
        let loaded = file.loads.iter().filter_map(|(path, name)| Some((path.as_str(), known.get(name)?)));
        let modules = loaded.collect();
        let loader = ReturnFileLoader { modules: &modules };
        Module::with_temp_heap(|module| {
            {
                let mut evaluator = Evaluator::new(&module);
                evaluator.set_loader(&loader);
                self.prepare(&mut evaluator)?;
                evaluator.eval_module(file.module, globals).map_err(|error| self.problem(&error))?;
            }
            module.freeze().map_err(|error| problem(format!("{error:?}"), None))
        })
    }

    fn tests(&self, module: &FrozenModule) -> Vec<TestResult> {
        let names = module.names().map(|name| name.as_str().to_owned());
        let mut names: Vec<String> = names.filter(|name| name.starts_with(TEST_PREFIX)).collect();
        names.sort_unstable();
        let run = |name: String| {
            let result = Module::with_temp_heap(|scratch| {
                let test = module.get(&name).map_err(|error| problem(error.to_string(), None))?;
                let test = scratch.heap().access_owned_frozen_value(&test);
                let mut evaluator = Evaluator::new(&scratch);
                self.prepare(&mut evaluator)?;
                evaluator.eval_function(test, &[], &[]).map(drop).map_err(|error| self.problem(&error))
            });
            TestResult { name, problem: result.err() }
        };
        names.into_iter().map(run).collect()
    }

    fn prepare<'a, 'e: 'a>(&'e self, evaluator: &mut Evaluator<'_, 'a, 'e>) -> Result<(), Problem> {
        evaluator.extra = Some(self);
        evaluator.set_print_handler(self);
        evaluator.before_stmt_for_dap(BeforeStmtFunc::from_dyn(Box::new(Enter)));
        evaluator
            .set_max_tick_count(MAX_STEPS)
            .and_then(|()| evaluator.set_max_callstack_size(MAX_CALL_DEPTH))
            .map_err(|error| problem(error.to_string(), None))
    }

    /// Adds a job, and records a problem if it is invalid. `calls` is the call stack of `job()`, innermost
    /// first.
    pub(crate) fn add_job(&self, document: Map<String, Json>, calls: &[FileSpan]) -> anyhow::Result<()> {
        let mut state = self.state.borrow_mut();
        let name = document.get("name").and_then(Json::as_str).unwrap_or("?").to_owned();
        let is_known = state.jobs.iter().any(|job| job.get("name").and_then(Json::as_str) == Some(&name));
        let value = Json::Object(document.clone());
        if let Err(error) = reject_removed_keys(&value).and_then(|()| Job::from_submission(&value)) {
            let (place, calls) = locate(calls, &error);
            let message = format!("job `{name}`: {}", error.message);
            state.problems.push(Problem { message, hint: error.hint, place, calls });
            anyhow::ensure!(state.problems.len() < MAX_PROBLEMS, "more errors are not shown");
        } else if is_known {
            anyhow::bail!("there are two jobs with the name {name}");
        }
        state.jobs.push(document);
        Ok(())
    }

    fn problem(&self, error: &starlark::Error) -> Problem {
        let text = error.without_diagnostic().to_string();
        let text = text.lines().next().unwrap_or_default();
        let frames = error.call_stack().frames.iter().rev();
        let calls = frames.filter_map(|frame| frame.location.as_ref()).map(place).collect();
        let message = match text {
            text if text.contains("ticks has been exceeded") => {
                format!("this takes more than {MAX_STEPS} steps")
            }
            text if text.contains("call stack overflow") => {
                format!("functions call each other more than {MAX_CALL_DEPTH} deep")
            }
            text if text.contains("Immutable") => {
                "this value cannot be changed: it belongs to a loaded file, or is being iterated".to_owned()
            }
            text => text.trim_start_matches("Parse error: ").to_owned(),
        };
        Problem { calls, ..problem(message, error.span().map(place).or_else(|| self.context.here())) }
    }
}

impl PrintHandler for Run<'_> {
    fn println(&self, text: &str) -> starlark::Result<()> {
        self.context.host.print(text);
        Ok(())
    }
}

/// A hook that records each statement's position before it executes.
struct Enter;

impl<'e> BeforeStmtFuncDyn<'e> for Enter {
    fn call<'v>(
        &mut self,
        span: FileSpanRef<'_>,
        _: bool,
        evaluator: &mut Evaluator<'v, '_, 'e>,
    ) -> starlark::Result<()> {
        builtins::run(evaluator)?.context.enter(span);
        Ok(())
    }
}

fn globals(cell: Option<CellFacts>) -> Globals {
    let library = [LibraryExtension::Print, LibraryExtension::Json];
    let mut globals = GlobalsBuilder::extended_by(&library).with(builtins::functions);
    if let Some(CellFacts { name, labels }) = cell {
        globals.set("cell", AllocStruct([("name", json!(name)), ("labels", json!(labels))]));
    }
    globals.build()
}
