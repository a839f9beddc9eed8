//! The sandboxed child process that evaluates a configuration. It has no environment and no access to files,
//! and its memory and time are limited.

use std::{io, process::ExitCode};

use serde::de::DeserializeOwned;

use crate::{
    evaluate::{Context, Host, evaluate},
    message::{CellFacts, Question, Request, Source, send},
    os::confine,
};

/// The hidden subcommand that starts the child process.
pub const SUBCOMMAND: &str = "evaluate-configuration";

/// The child's entry point. It must be called before any thread is spawned.
pub fn main() -> ExitCode {
    let position = match confine() {
        Ok(position) => position,
        Err(error) => {
            eprintln!("cannot confine the evaluation: {error}");
            return ExitCode::FAILURE;
        }
    };
    let Some(Request { file, arguments, test }) = receive() else { return ExitCode::FAILURE };
    let context = Context::new(&Parent, position);
    let rendered = evaluate(&context, file, arguments, None, test);
    send(&mut io::stdout(), &Question::Done(rendered)).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn receive<T: DeserializeOwned>() -> Option<T> {
    serde_json::from_str(&io::stdin().lines().next()?.ok()?).ok()
}

fn ask<T: DeserializeOwned>(question: &Question) -> io::Result<T> {
    send(&mut io::stdout(), question)?;
    // The parent sends an error as its text.
    receive().unwrap_or_else(|| Err("covey has ended".to_owned())).map_err(io::Error::other)
}

/// The parent, at the other end of standard input and output.
struct Parent;

impl Host for Parent {
    fn read(&self, path: &str, from: &str) -> io::Result<Source> {
        ask(&Question::Read { path: path.to_owned(), from: from.to_owned() })
    }

    fn cell(&self) -> io::Result<CellFacts> {
        ask(&Question::Cell)
    }

    fn print(&self, text: &str) {
        // If the parent has exited, the next request reports it.
        let _ = send(&mut io::stdout(), &Question::Print(text.to_owned()));
    }
}
