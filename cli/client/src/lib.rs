//! The `covey` command-line client. It parses arguments, sends requests to an agent, and prints the responses
//! as JSON, tables or sentences.
//!
//! `args` defines the verbs and `commands` implements them. A command sends its requests through a `Session`,
//! prints through an `Output`, and reports errors as a `Failure`. `jobfile` parses job files.
//!
//! The crate links neither the agent nor the container runtime. The `covey` binary adds the commands that need them
//! through [`runtime::Runtime`], and the other public items exist for those commands.
//!
//! This crate must not duplicate decisions that belong to a node, such as where a task runs.

/// Prints a message to stderr, wrapped at words on a terminal. A closed pipe is not an error.
#[macro_export]
macro_rules! say {
    ($($part:tt)*) => {{
        $crate::print_message(&format!($($part)*));
    }};
}

pub mod args;
pub mod commands;
pub mod context;
pub mod document;
pub mod failure;
mod input;
pub mod jobfile;
pub mod nss;
mod os;
pub mod output;
mod prose;
mod question;
pub mod reference;
pub mod runtime;
pub mod session;

use std::{ffi::OsString, io::Write as _, process::ExitCode};

use clap::{CommandFactory as _, FromArgMatches as _};
use jobtext::printable;

use crate::{
    args::{Cli, compose::Translation},
    failure::Failure,
    output::Output,
    runtime::{Need, Runtime},
};

/// The verb for the scripts in `packaging`. It is absent from help and completions.
const PACKAGE_VERB: &str = "package";

/// The verb whose arguments are translated instead of parsed.
const COMPOSE_VERB: &str = "compose";

/// The implementation of [`say!`].
pub fn print_message(text: &str) {
    let text = prose::fitted_to(&std::io::stderr(), text);
    // If stderr is unwritable, there is nowhere left to report that.
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Parses the arguments, which start with the program's name, and runs the command. The exit code is 0 for
/// success, 1 for failure and 2 for invalid arguments. The standalone client has no `runtime`.
pub fn main(args: impl IntoIterator<Item = OsString>, runtime: Option<&'static dyn Runtime>) -> ExitCode {
    if let Some(runtime) = runtime {
        runtime::set(runtime);
    }
    let mut args = args::short_forms::expand(args);
    if let [_, verb, line @ ..] = args.as_slice()
        && verb == commands::completion::VERB
    {
        commands::completion::print_candidates(line);
        return ExitCode::SUCCESS;
    }
    if let [_, verb, step @ ..] = args.as_slice()
        && verb == PACKAGE_VERB
    {
        let result = runtime::get(Need::Agent).and_then(|runtime| runtime.package(step));
        return report(&Output::new(false), "run this step of the package", result, 1);
    }
    let mut tolerates_no_jobs = false;
    if let Some(at) = args::short_forms::verb_position(&args, COMPOSE_VERB) {
        let out = Output::new(args.iter().any(|arg| arg == "--json"));
        let words = match args::compose::translate(&args[at + 1..]) {
            Ok(Translation::Text(text)) => return report(&out, "print", out.print_text(&text), 1),
            Ok(Translation::Call(call)) => {
                tolerates_no_jobs = call.tolerates_no_jobs();
                commands::jobs::project::choose(*call)
            }
            Err(why) => Err(Failure::Arguments(why.to_string())),
        };
        args.truncate(at);
        match words {
            Ok(words) => args.extend(words),
            Err(why) => return report(&out, "run this Compose command", Err(why), 1),
        }
    }
    let mut args = args::jobs::run::words::make_explicit(args);
    let mut matches = Cli::command().try_get_matches_from(&args);
    while let Some(repaired) = matches.as_ref().err().and_then(|why| args::compose::repair(why, &args)) {
        args = repaired;
        matches = Cli::command().try_get_matches_from(&args);
    }
    // Building all verbs takes 2 ms, and only help and errors need them.
    let matches = matches.or_else(|_| args::help::examples_first(Cli::built()).try_get_matches_from(&args));
    let parsed = matches.and_then(|mut matches| {
        let waiting = args::jobs::wait_options::WaitOptions::for_effect(&matches);
        Cli::from_arg_matches_mut(&mut matches).map(|cli| Cli { waiting, ..cli })
    });
    match parsed {
        Ok(mut cli) => {
            let out = Output::new(cli.global.json);
            if args::contexts::are_split(&args, &cli.global.context) {
                let why = Failure::Arguments(
                    "-c stands both before and after the command: keep them together".into(),
                );
                return report(&out, "tell which cell you mean", Err(why), 1);
            }
            if let Err(why) = commands::jobs::run::default_file::add_default_target(&mut cli.verb, &args) {
                return report(&out, "tell which jobs you mean", Err(why), 1);
            }
            let action = commands::describe(&cli.verb);
            // `exec` and `run IMAGE` pass on their command's exit code, so covey's own failures use 125, as
            // Docker's do.
            let failed = match &cli.verb {
                args::Verb::Exec(_) | args::Verb::Volume(args::Volume::Shell { .. }) => 125,
                args::Verb::Run(run) if run.is_image() => 125,
                _ => 1,
            };
            let mut result = commands::run(cli, &out);
            if let Err(why) = &result
                && why.is_not_found()
                && tolerates_no_jobs
                && !out.is_json()
            {
                say!("note: {}", printable::printable(&why.to_string()));
                result = Ok(());
            }
            if runtime.is_none() {
                result = result.map_err(Failure::for_standalone_client);
            }
            report(&out, &action, result, failed)
        }
        Err(why) => {
            let why = args::suggestions::improve(why, &args);
            let code = why.exit_code();
            // Printing fails only if nobody is reading the output any more.
            let _ = why.print();
            if code != 0 && args.iter().any(|arg| arg == "--json") {
                let text = why.render().to_string();
                // The exit code still reports the failure.
                let _ = Output::new(true).print_json(&Failure::Arguments(text).document());
            }
            u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from)
        }
    }
}

/// Prints the error, if there is one. `failed` is the exit code for errors that have none of their own.
fn report(out: &Output, action: &str, result: Result<(), Failure>, failed: u8) -> ExitCode {
    let Err(why) = result else { return ExitCode::SUCCESS };
    match why {
        // The reader, such as `head`, has closed the pipe.
        Failure::Output(why) if why.kind() == std::io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Failure::CommandExited(code) => ExitCode::from(code),
        why => {
            // These commands have already printed their one document.
            let has_printed = matches!(why, Failure::Reported { .. } | Failure::TestsFailed { .. });
            if !out.is_json() {
                say!("{}", why.explain(action));
            } else if !has_printed {
                // The exit code still reports the failure.
                let _ = out.print_json(&why.document());
            }
            if matches!(why, Failure::Arguments(_)) { ExitCode::from(2) } else { ExitCode::from(failed) }
        }
    }
}
