//! `covey run -c A -c B`, which releases to one cell after the other.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{block_on, cell::freeze, connect, jobs};
use crate::{args::Run, failure::Failure, output::Output};

/// Runs the files in each context, and waits there until the jobs have settled. The first failure ends the release.
pub(super) fn run(mut args: Run, contexts: &[String], out: &Output) -> Result<(), Failure> {
    if args.is_image() || args.sources.iter().chain(&args.file).any(|source| source == "-") {
        return Err(Failure::Arguments(
            "several contexts need a file, not an image or standard input".into(),
        ));
    }
    let mut seen = BTreeSet::new();
    for name in contexts {
        if !seen.insert(name) {
            return Err(Failure::Arguments(format!("the context {name} is given twice")));
        }
        // A mistyped name or an expired login must not end the release halfway. This sends nothing.
        connect(None, None, Some(name.as_str()), false)?;
    }
    args.waiting.wait = !args.dry_run;
    let mut cells = Vec::new();
    for (position, name) in contexts.iter().enumerate() {
        if !out.is_json() {
            out.print_text(&format!("== {name} ({} of {})", position + 1, contexts.len()))?;
        }
        let result = run_in(name, args.clone(), out.is_json())
            .inspect_err(|_| say!("covey: {}", stopped_at(contexts, position)))?;
        cells.push(json!({"context": name, "result": result}));
    }
    if out.is_json() { out.print_json(&json!({"cells": cells})) } else { Ok(()) }
}

/// With `json`, returns the document that `covey run` would print for this cell alone.
fn run_in(context: &str, args: Run, json: bool) -> Result<Option<Value>, Failure> {
    let session = connect(None, None, Some(context), json)?;
    session.out.hold_json();
    let release = Box::pin(jobs::run::run(args, &session));
    let done = block_on(async {
        tokio::select! {
            biased;
            done = release => done,
            // The wait in an earlier cell has replaced the default handler, which would have ended the program.
            _ = tokio::signal::ctrl_c() => Err(Failure::Interrupted {
                goes_on: format!("{context} may have accepted the jobs"),
                hint: format!("`covey ps -c {context}` shows their state"),
            }),
        }
    })?;
    freeze::note(&session);
    done.map(|()| session.out.take_json().pop())
}

fn stopped_at(contexts: &[String], position: usize) -> String {
    let list = |names: &[String]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    let finished = list(&contexts[..position]);
    let skipped = list(&contexts[position + 1..]);
    format!("stopped at {} (finished: {finished}; not started: {skipped})", contexts[position])
}
