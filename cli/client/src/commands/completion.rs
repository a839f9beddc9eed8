//! `covey __complete WORD…`, which the scripts of `covey completion` call at each press of Tab.

use std::{collections::BTreeSet, ffi::OsString, time::Duration};

use api::{JobName, calls};
use model::job::stack::STACK_LABEL;
use tokio::time::timeout;

use super::{access::context::server_from_env, block_on, connect};
use crate::{
    args::completion::{Expected, Kind},
    output::{Output, full_name},
    session::Session,
};

pub(crate) const VERB: &str = "__complete";

/// How long the shell may be blocked by a cell that does not respond.
const NAMES_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints the candidates for the last word of `line`, one per line. Errors are ignored, because a message
/// would garble the line that the user is typing.
pub(crate) fn print_candidates(line: &[OsString]) {
    let Some((prefix, before)) = line.split_last() else { return };
    let Some(prefix) = prefix.to_str() else { return };
    let Expected { words, kinds, socket, node, context } = Expected::after(before, prefix);
    let mut candidates = BTreeSet::from_iter(words);
    // Presenting an API token can take much longer than the shell should wait.
    let needs_token = context.is_none() && server_from_env().is_some();
    if !kinds.is_empty()
        && !needs_token
        && let Ok(session) = connect(socket, node.as_deref(), context.as_deref(), false)
    {
        let lookup = add_names(&mut candidates, kinds, prefix, &session);
        let _ = block_on(async { timeout(NAMES_TIMEOUT, lookup).await });
    }
    candidates.retain(|word| word.starts_with(prefix) && is_plain(word));
    if !candidates.is_empty() {
        let _ = Output::new(false).print_text(&Vec::from_iter(candidates).join("\n"));
    }
}

/// Whether `word` is safe to insert without quotes, as bash does. Other users choose some of the names.
fn is_plain(word: &str) -> bool {
    word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_./".contains(letter))
}

/// Adds the cell's names of these kinds. Returns `None` at the first request that fails.
async fn add_names(
    names: &mut BTreeSet<String>,
    kinds: &[Kind],
    prefix: &str,
    session: &Session,
) -> Option<()> {
    if kinds.contains(&Kind::Node) {
        let nodes = session.try_read(calls::ListNodes {}).await?.items;
        names.extend(nodes.into_iter().map(|node| node.name));
        return Some(());
    }
    let mut typed_job = None;
    for job in session.try_read(calls::ListJobs {}).await?.items {
        let name = full_name(&job.owner, &job.name, None);
        if prefix.starts_with(&format!("{name}/")) {
            typed_job = Some(JobName::split(&name));
        }
        if kinds.contains(&Kind::Job) {
            names.insert(name);
        }
        if kinds.contains(&Kind::Stack) {
            names.extend(job.labels.get(STACK_LABEL).map(|stack| full_name(&job.owner, stack, None)));
        }
    }
    // Where a job will do, its tasks would crowd the list, so they appear only after `JOB/`.
    if kinds.contains(&Kind::Task) && (typed_job.is_some() || !kinds.contains(&Kind::Job)) {
        let tasks = session.try_read(calls::ListTasks { job: typed_job }).await?.items;
        names.extend(tasks.iter().map(|task| full_name(&task.owner, &task.job, Some(task.index))));
    }
    Some(())
}
