//! `covey run -c A -c B`, which releases to one cell after the other.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{block_on, cell::note_freeze, connect, jobs};
use crate::{
    args::Run,
    failure::Failure,
    input::{
        compose_file::{self, Request},
        configuration,
    },
    output::Output,
    session::Session,
};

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
    args.gather_sources();
    if args.sources.is_empty() {
        args.sources = jobs::run::default_file::default_files(&args.compose.env_file)?;
    }
    // The first cell makes this check itself, before anything has changed.
    for name in contexts.iter().skip(1) {
        let session = connect(None, None, Some(name.as_str()), out.is_json())?;
        block_on(Box::pin(check_cell(&args, &session)))?
            .inspect_err(|_| say!("covey: the check for {name} failed, so no cell was changed"))?;
    }
    args.waiting.wait = !args.dry_run;
    let mut cells = Vec::new();
    for (position, name) in contexts.iter().enumerate() {
        out.print_unless_json(&format!("== {name} ({} of {})", position + 1, contexts.len()))?;
        let result = run_in(name, args.clone(), out.is_json())
            .inspect_err(|_| say!("covey: {}", stopped_at(contexts, position)))?;
        cells.push(json!({"context": name, "result": result}));
    }
    if out.is_json() { out.print_json(&json!({"cells": cells})) } else { Ok(()) }
}

/// Fails if a job is meant for another cell. The files are read for each cell, because a configuration may depend on it.
async fn check_cell(args: &Run, session: &Session) -> Result<(), Failure> {
    let sets = args.sets();
    let documents: Vec<Value> = if compose_file::is_compose(&args.sources)? {
        compose_file::draft_documents(&Request::of(args, &sets))
    } else {
        let described = configuration::read(&args.sources, &args.allow_read, &sets, session).await?;
        described.into_iter().map(|job| job.file.document).collect()
    };
    jobs::stack::check_cell(&documents, session).await
}

/// With `json`, returns the document that `covey run` would print for this cell alone.
fn run_in(context: &str, args: Run, json: bool) -> Result<Option<Value>, Failure> {
    let session = connect(None, None, Some(context), json)?;
    session.out.hold_json();
    let release = Box::pin(jobs::run::run(args, &session));
    let done = block_on(async {
        tokio::select! {
            biased;
            done = release => done.map_err(|why| why.in_context(context)),
            // The wait in an earlier cell has replaced the default handler, which would have ended the program.
            _ = tokio::signal::ctrl_c() => Err(Failure::Interrupted {
                goes_on: format!("{context} may have accepted the jobs"),
                hint: format!("`covey ps -c {context}` shows their state"),
            }),
        }
    })?;
    note_freeze(&session);
    done.map(|()| session.out.take_json().pop())
}

fn stopped_at(contexts: &[String], position: usize) -> String {
    let list = |names: &[String]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    let finished = list(&contexts[..position]);
    let skipped = list(&contexts[position + 1..]);
    format!("stopped at {} (finished: {finished}; not started: {skipped})", contexts[position])
}
