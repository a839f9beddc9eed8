//! Runs `covey up` for a commit in a process of its own, which has none of git's environment.

use std::{collections::VecDeque, env, io, path::Path, process::Stdio};

use api::JobName;
use ledger::stacks::{Followed, MAX_FOLLOW_ITEMS, OUTPUT_HEADING};
use model::{
    error::Refusal,
    job::document::{CREDENTIAL_VARIABLE, SOCKET_VARIABLE},
    util::text::truncate,
};
use serde::Deserialize;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader},
    process::Command,
};

use super::{Setback, bounded, decide};
use crate::{failure::Failure, os, output::printable};

const CONNECTION_VARIABLES: [&str; 3] = [SOCKET_VARIABLE, CREDENTIAL_VARIABLE, "COVEY_OWNER"];
const MAX_SUBJECT_BYTES: usize = 200;
/// Longer lines are split.
const MAX_LINE_BYTES: u64 = 16 << 10;
/// How much of the output a failure quotes.
const TAIL_LINES: usize = 12;
const TAIL_LINE_BYTES: usize = 160;

/// The files of a commit.
pub(super) struct Checkout<'a> {
    pub(super) folder: &'a Path,
    pub(super) commit: &'a str,
    pub(super) message: &'a str,
}

/// A document that `covey up --json` prints.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Printed {
    error: Option<Refusal>,
    kept_changes: Vec<String>,
}

/// The last lines of the child's output, which go into a report.
#[derive(Default)]
struct Transcript {
    tail: VecDeque<String>,
}

impl Transcript {
    fn add(&mut self, line: &str) {
        if is_about_layers(line) {
            return;
        }
        if begins_step(line) {
            self.tail.clear();
        }
        if self.tail.len() == TAIL_LINES {
            self.tail.pop_front();
        }
        self.tail.push_back(truncate(line.to_owned(), TAIL_LINE_BYTES));
    }

    /// Reads a stream to its end, and copies it to the follower's log.
    async fn record(stream: Option<impl AsyncRead + Unpin>) -> io::Result<Transcript> {
        let mut transcript = Transcript::default();
        let Some(mut stream) = stream.map(BufReader::new) else { return Ok(transcript) };
        let mut bytes = Vec::new();
        while (&mut stream).take(MAX_LINE_BYTES).read_until(b'\n', &mut bytes).await? > 0 {
            let line = printable(String::from_utf8_lossy(&bytes).trim_end()).into_owned();
            say!("{line}");
            transcript.add(&line);
            bytes.clear();
        }
        Ok(transcript)
    }
}

/// Whether buildah only names a layer or an image in this line.
fn is_about_layers(line: &str) -> bool {
    line.starts_with("--> ") || (line.len() == 64 && line.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Recognizes buildah's `STEP 2/5: …`, and `[1/2] STEP 2/5: …` in a build with several stages.
fn begins_step(line: &str) -> bool {
    line.trim_start_matches(|it: char| it.is_ascii_digit() || "[/] ".contains(it)).starts_with("STEP ")
}

/// Releases a commit, and returns the manual changes that were kept.
pub(super) async fn up(
    stack: &JobName,
    source: &Followed,
    checkout: &Checkout<'_>,
) -> Result<Vec<String>, Setback> {
    let failed = Failure::system("run `covey up`");
    let mut up = Command::new(os::own_program().map_err(failed)?);
    up.env_clear().envs(CONNECTION_VARIABLES.into_iter().filter_map(|name| Some((name, env::var_os(name)?))));
    // Without --again, a new commit would be refused for a service that an earlier rollback has touched.
    up.args(["up", "--json", "--builder=cell", "--wait", "--keep-changes", "--prune", "--again"]);
    up.arg("--within")
        .arg(checkout.folder)
        .arg("--stack")
        .arg(&stack.name)
        .arg("--commit")
        .arg(checkout.commit);
    let subject = truncate(printable(checkout.message.trim()).into_owned(), MAX_SUBJECT_BYTES);
    up.arg(format!("--message={subject}"));
    up.args(source.files.iter().map(|file| format!("--file={file}")));
    up.args(source.rehearse.then_some("--rehearse"));
    up.current_dir(checkout.folder).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = up.kill_on_drop(true).spawn().map_err(failed)?;
    let recording = Transcript::record(child.stderr.take());
    let (transcript, output) = tokio::try_join!(recording, child.wait_with_output()).map_err(failed)?;
    let documents = String::from_utf8_lossy(&output.stdout);
    let printed = documents.lines().filter_map(|line| serde_json::from_str::<Printed>(line).ok());
    if output.status.success() {
        let kept = printed.flat_map(|document| document.kept_changes).take(MAX_FOLLOW_ITEMS);
        return Ok(kept.map(|change| decide::kept_change(printable(&change).into_owned())).collect());
    }

    let error = printed.rev().find_map(|document| document.error);
    // The cell says how to set the variables, because nobody can change a follower's environment.
    if let Some(Refusal { message, cause: Some(cause), .. }) = &error
        && !cause.variables.is_empty()
    {
        say!("{message}");
        return Err(Setback::Unset(bounded(message.clone()), cause.variables.clone()));
    }
    let cause = match &error {
        Some(Refusal { message, hint: Some(hint), .. }) => format!("{}\nhint: {hint}", message.trim_end()),
        Some(Refusal { message, .. }) => message.clone(),
        None => format!("`covey up` has ended with {}", output.status),
    };
    say!("{cause}");
    if output.status.code().is_none() {
        return Err(Setback::Postponed(cause));
    }
    let tail = Vec::from(transcript.tail).join("\n");
    let text = bounded(if tail.is_empty() { cause } else { format!("{cause}{OUTPUT_HEADING}{tail}") });
    Err(decide::setback(error.as_ref().map(|error| &error.code), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transcript_has_the_last_lines() {
        let mut transcript = Transcript::default();
        (0..100).for_each(|number| transcript.add(&number.to_string()));
        assert_eq!(transcript.tail.len(), TAIL_LINES);
        assert_eq!(transcript.tail[TAIL_LINES - 1], "99");
    }

    #[test]
    fn the_last_lines_begin_at_the_failing_step() {
        let mut transcript = Transcript::default();
        let hash = "a".repeat(64);
        for line in ["STEP 1/2: FROM a", "[2/2] STEP 2/2: RUN b", "--> Using cache", hash.as_str(), "no b"] {
            transcript.add(line);
        }
        assert_eq!(transcript.tail, ["[2/2] STEP 2/2: RUN b", "no b"]);
    }
}
