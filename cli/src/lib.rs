//! The `covey` command-line client. It parses arguments, sends requests to an agent, and prints the responses
//! as JSON, tables or sentences.
//!
//! `args` defines the verbs and `commands` implements them. A command sends its requests through a `Session`,
//! prints through an `Output`, and reports errors as a `Failure`. `jobfile` parses job files.
//!
//! This crate must not duplicate decisions that belong to a node, such as where a task runs.

/// Prints a message to stderr. A closed pipe is not an error.
macro_rules! say {
    ($($part:tt)*) => {{
        use std::io::Write as _;
        // If stderr is unwritable, there is nowhere left to report that.
        let _ = writeln!(std::io::stderr(), $($part)*);
    }};
}

mod args;
#[cfg(test)]
mod book;
mod commands;
mod compose_file;
mod configuration;
mod context;
mod document;
mod endpoint;
mod failure;
mod files;
pub mod jobfile;
mod output;
mod session;
mod token;
mod upload;
mod values;

use std::{ffi::OsString, process::ExitCode};

use clap::{
    CommandFactory as _, FromArgMatches as _,
    error::{ContextKind, ContextValue, ErrorKind},
};
use jobtext::printable;

use crate::{args::Cli, failure::Failure, output::Output};

/// Parses the arguments, which start with the program's name, and runs the command. The exit code is 0 for
/// success, 1 for failure and 2 for invalid arguments.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().collect();
    if let [_, verb, step @ ..] = args.as_slice()
        && verb == commands::nodes::install::package::VERB
    {
        let result = commands::nodes::install::package::run(step);
        return report(&Output::new(false), "run this step of the package", result, 1);
    }
    let matches = Cli::command().try_get_matches_from(&args);
    // Building all verbs takes 2 ms, and only help and errors need them.
    let matches = matches.or_else(|_| args::help::examples_first(Cli::built()).try_get_matches_from(&args));
    match matches.and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches)) {
        Ok(cli) => {
            let out = Output::new(cli.global.json);
            let action = commands::describe(&cli.verb);
            // `exec` and `run IMAGE` pass on their command's exit code, so covey's own failures use 125, as
            // Docker's do.
            let failed = match &cli.verb {
                args::Verb::Exec(_) => 125,
                args::Verb::Run(run) if run.is_image() => 125,
                _ => 1,
            };
            let result = commands::run(cli, &out);
            report(&out, &action, result, failed)
        }
        Err(why) => {
            let why = with_usual_verb(with_harmless_suggestions(why), &args);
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

/// Verbs that stop or delete something. They must never be suggested as the correction of a typo.
const DESTRUCTIVE: [&str; 9] =
    ["freeze", "stop", "restart", "rm", "prune", "drain", "leave", "logout", "upgrade"];

/// Removes destructive verbs from the suggestions for an unknown verb.
fn with_harmless_suggestions(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::Strings(verbs)) = error.remove(ContextKind::SuggestedSubcommand) {
        let verbs: Vec<String> =
            verbs.into_iter().filter(|verb| !DESTRUCTIVE.contains(&verb.as_str())).collect();
        if !verbs.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(verbs));
        }
    }
    error
}

/// Verbs that people know from other tools, with their covey equivalents.
const USUAL_VERBS: [(&[&str], &str); 17] = [
    (&["ps", "ls", "list", "get", "status"], "jobs"),
    (&["describe", "inspect"], "job NAME"),
    (&["apply", "deploy", "submit", "create", "update"], "run FILE"),
    (&["start"], "run FILE', or for a stopped task 'covey restart JOB/INDEX"),
    (&["images"], "image ls"),
    (&["volumes"], "volume ls"),
    (&["users"], "user ls"),
    (&["node ls", "node list"], "nodes"),
    (&["node add", "node join"], "init', which prints the line for the new machine, or 'covey join --help"),
    (&["node drain", "cordon"], "drain NODE"),
    (&["node label"], "label NODE KEY=VALUE"),
    (&["backup", "backups"], "volume backup JOB/INDEX', or for jobs and settings 'covey snapshot save"),
    (&["restore"], "volume restore JOB/INDEX', or for jobs and settings 'covey snapshot restore"),
    (&["domain", "domains", "ingress"], "set JOB domain=NAME"),
    (&["user add", "user create"], "token --role user --name NAME"),
    (&["whoami", "logout"], "context --help"),
    (&["version"], "--version"),
];

/// Verbs that take no name, with the commands to suggest if someone gives one.
const NAMED: [(&[&str], &str); 3] = [
    (&["node", "nodes"], "'covey nodes -o wide' for all nodes, or 'covey events --about NAME'"),
    (&["usage", "top"], "'covey usage --by job' (or node, owner, task), or 'covey advise NAME' for a job"),
    (&["jobs"], "'covey job NAME'"),
];

/// If the command matches `USUAL_VERBS` or `NAMED`, suggests the right command instead of similarly spelled
/// verbs.
fn with_usual_verb(mut error: clap::Error, args: &[OsString]) -> clap::Error {
    let is_typed = |words: &&str| {
        words.split(' ').zip(1usize..).all(|(word, at)| args.get(at).is_some_and(|arg| arg == word))
    };
    let usual = USUAL_VERBS.iter().find(|(tried, _)| tried.iter().any(is_typed));
    let usual = usual.filter(|_| error.kind() == ErrorKind::InvalidSubcommand);
    let named = || {
        let name = args.get(2)?.to_str().filter(|name| !name.starts_with('-'))?;
        let wrong = error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg))?;
        let (_, tip) = NAMED.iter().find(|(verbs, _)| verbs.iter().any(is_typed))?;
        (wrong.to_string() == name).then(|| format!("try {}", tip.replace("NAME", name)))
    };
    if let Some(tip) = usual.map(|(_, verb)| format!("try 'covey {verb}'")).or_else(named) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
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
            let has_printed = matches!(
                why,
                Failure::ProblemsFound { .. } | Failure::JobsNotChanged { .. } | Failure::TestsFailed { .. }
            );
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
