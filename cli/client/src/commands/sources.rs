//! `covey env` and `covey stack source`.

use std::{collections::BTreeMap, io::Write as _};

use api::{
    JobName, Secret, calls,
    documents::{
        change::SubmittedAll,
        sources::{StackSource, StackVariables},
    },
};
use model::preview::variables_stack;

use super::{
    jobs::run::{follow_release, print_notes, report},
    stacks::named_or_default,
};
use crate::{
    args::jobs::env::{Env, EnvChange, OfStack},
    context::remembered_owner,
    document,
    failure::Failure,
    input::compose_file::stored::check_owner,
    output::{self, printable},
    session::Session,
};

pub(crate) async fn env(verb: Env, session: &Session) -> Result<(), Failure> {
    match verb {
        Env::Ls { of, show_values } => {
            let is_for_previews = of.previews;
            let call = calls::ListVariables {
                stack: stack_of(of, session).await?,
                release: None,
                show_env: show_values,
            };
            let stack = call.stack.clone();
            let response = session.ask(call).await?;
            let list: StackVariables = document::read(&response)?;
            if list.items.is_empty() && !is_for_previews {
                // Fails if the stack does not exist.
                session.ask(calls::ListReleases { stack }).await?;
            }
            session.out.print(&response, output::sources::variables)
        }
        Env::Set { values, change } => {
            let mut set = BTreeMap::new();
            for word in &values {
                // The word is not quoted, because it may be a password.
                let malformed = || Failure::Arguments("give each variable as NAME=VALUE".into());
                let (name, value) = word.split_once('=').ok_or_else(malformed)?;
                set.insert(name.to_owned(), Secret(value.to_owned()));
            }
            release(set, Vec::new(), change, session).await
        }
        Env::Rm { names, change } => release(BTreeMap::new(), names, change, session).await,
    }
}

/// Describes the verb's action, to complete "cannot …" in error messages.
pub(crate) fn describe(verb: &Env) -> String {
    match verb {
        Env::Ls { .. } => "list the variables".into(),
        Env::Set { .. } => "set the variables".into(),
        Env::Rm { .. } => "remove the variables".into(),
    }
}

async fn stack_of(of: OfStack, session: &Session) -> Result<JobName, Failure> {
    let named_owner = of.stack.as_ref().and_then(|stack| stack.owner.clone());
    let owner = named_owner.or(of.owner).or_else(remembered_owner);
    let stack = JobName { owner, name: named_or_default(of.stack)?.name };
    check_owner(&stack, &session.read(calls::ShowSource { stack: stack.clone(), release: None }).await?)?;
    Ok(if of.previews { JobName { name: variables_stack(&stack.name), ..stack } } else { stack })
}

async fn release(
    set: BTreeMap<String, Secret>,
    remove: Vec<String>,
    change: EnvChange,
    session: &Session,
) -> Result<(), Failure> {
    let EnvChange { of, message, waiting, yes: _ } = change;
    let is_for_previews = of.previews;
    let stack = stack_of(of, session).await?;
    let owner = stack.owner.clone();
    let call = calls::ChangeStack { stack, set, remove, files: BTreeMap::new(), read: None, message };
    let response = session.ask(call).await?;
    let mut done: SubmittedAll = document::read(&response)?;
    if is_for_previews
        && done.release.is_none()
        && let Some(first) = done.notes.first_mut()
    {
        *first = "the change is stored, and each preview gets it with its next commit".into();
    }
    print_notes(&done.notes);
    for job in &done.jobs {
        session.out.print_unless_json(&printable(&report(&job.name, job)))?;
    }
    follow_release(done.release, owner, waiting, session).await?;
    if session.out.is_json() { session.out.print_json(&response) } else { Ok(()) }
}

/// Prints a stack's Compose files. Several files become one stream of YAML documents, each headed by its path.
pub(crate) async fn source(stack: JobName, session: &Session) -> Result<(), Failure> {
    let response = session.ask(calls::ShowSource { stack: stack.clone(), release: None }).await?;
    let StackSource { files, .. } = document::read(&response)?;
    if files.is_empty() {
        let hint = "`covey stack ls` lists the stacks, and `covey up` stores the Compose files of one";
        return Err(Failure::not_found(format!("the cell has no source of {stack}"), hint));
    }
    if session.out.is_json() {
        return session.out.print_json(&response);
    }
    // The text is not wrapped, so that it can be saved as a file.
    let mut out = std::io::stdout();
    for file in &files {
        if files.len() > 1 {
            writeln!(out, "--- # {}", printable(&file.path))?;
        }
        for line in file.text.lines() {
            let parts: Vec<_> = line.split('\t').map(printable).collect();
            writeln!(out, "{}", parts.join("\t"))?;
        }
    }
    Ok(())
}
