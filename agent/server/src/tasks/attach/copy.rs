//! `covey task cp`: copies files from or to a task, as archives.

use std::path::PathBuf;

use agent_control::errors::{failed, invalid};
use api::documents::attach::{Copied, CopyStarted};
use gossip::parts::Part;
use host::own_thread::in_own_thread;
use model::error::{ErrorCode, Refusal};
use oci::attach::{
    copy::{self, CopyResult, CopyStats, Destination},
    exec::{CommandIo, RunningCommand},
};
use serde_json::json;
use tokio::{io::AsyncReadExt as _, task::JoinSet};

use super::{
    exec::{HangUp, connect, finish_output},
    local_task::LocalTask,
    pipes::{self, Framing, drain, feed},
};
use crate::request::{
    connection::{Answered, Incoming},
    sink::Sink,
};

/// Maximum size of the result that the copy process reports, in bytes.
const MAX_RESULT_BYTES: u64 = 64 << 10;

/// Copies files out of a task.
pub(super) async fn copy_out(
    local: &LocalTask<'_>,
    path: &str,
    read: Incoming<'_>,
    out: &mut Sink<'_, CopyStarted>,
) -> Answered {
    let from = absolute(path)?;
    let over = local.over;
    local.note("cp", format!("copies {path} out of {}", if over { "what it has left" } else { "it" }));
    let running = local.spawn("copy files", move |exe, bundle| copy::copy_out(exe, bundle, &from, over));
    stream_archive(local, running.await?, Framing::Bytes, read, out).await
}

/// Copies files into a task.
pub(super) async fn copy_in(
    local: &LocalTask<'_>,
    path: &str,
    all: bool,
    read: Incoming<'_>,
    out: &mut Sink<'_, CopyStarted>,
) -> Answered {
    let to = absolute(path)?;
    local.note("cp", format!("copies files to {path} in it"));
    let to = if all { Destination::Directory(to) } else { Destination::Place(to) };
    let running = local.spawn("copy files", move |exe, bundle| copy::copy_in(exe, bundle, to)).await?;
    stream_archive(local, running, Framing::Chunks, read, out).await
}

fn absolute(path: &str) -> Result<PathBuf, Refusal> {
    match path.starts_with('/') && !path.contains('\0') {
        true => Ok(path.into()),
        false => Err(invalid(format!("`{path}` is not a valid path in a container: it must begin with /"))),
    }
}

async fn stream_archive(
    local: &LocalTask<'_>,
    running: RunningCommand,
    how: Framing,
    read: Incoming<'_>,
    out: &mut Sink<'_, CopyStarted>,
) -> Answered {
    let RunningCommand { io: ends, handle: end, .. } = running;
    let node = local.node.clone();
    let generation = local.run.generation;
    let out = out.start(CopyStarted { node, generation, over: local.over }).await?;
    let pipes = match ends {
        CommandIo::Pipes { stdin, stdout, stderr } => connect([stdin, stdout, stderr]),
        CommandIo::Terminal(_) => Err(std::io::ErrorKind::Unsupported.into()),
    };
    let ((stdin, stdout, mut stderr), _hang_up) = match (pipes, end.signals()) {
        (Ok(pipes), Ok(signals)) => (pipes, HangUp(signals)),
        (Err(error), _) | (_, Err(error)) => {
            let _ =
                out.part(&Part::Failed(failed(format!("the copy's streams cannot be read: {error}")))).await;
            return Ok(());
        }
    };
    let (output, queued) = pipes::output_channel();
    let (inlet, input) = pipes::input();
    // Dropped before the hang-up, which closes the input first: the process can clean up an incomplete copy.
    let feeding = async {
        feed(input, stdin, how, output.clone()).await;
        std::future::pending().await
    };
    let mut draining = JoinSet::new();
    draining.spawn(drain(stdout, Part::Out, output.clone()));
    let ending = async {
        let mut report = Vec::new();
        let reading = async {
            // An incomplete report fails to parse below, and is reported then.
            let _ = (&mut stderr).take(MAX_RESULT_BYTES).read_to_end(&mut report).await;
        };
        let (status, ()) = tokio::join!(in_own_thread(move || end.wait()), reading);
        finish_output(&mut draining, &output).await;
        let last = match (serde_json::from_slice::<CopyResult>(&report), status) {
            (Ok(CopyResult::Done(CopyStats { files, bytes, skipped })), _) => {
                Part::End(json!(Copied { files, bytes, skipped }))
            }
            (Ok(CopyResult::Failed { failure, not_found }), _) => {
                let hint = Some(failure.hint.clone()).filter(|hint| !hint.is_empty());
                let code = if not_found { ErrorCode::NotFound } else { ErrorCode::Failed };
                let message = format!("{}/{}: {failure}", local.about.job, local.about.index);
                Part::Failed(Refusal { code, message, hint, cause: None })
            }
            // The copy process was killed, by its task or together with it.
            (Err(_), status) => {
                let why = match status {
                    Ok(Ok(status)) => format!("it ended with code {}", status.shell_code()),
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => "its exit status is unknown".to_string(),
                };
                let message = format!("the copy process was interrupted: {why}");
                Part::Failed(Refusal::new(ErrorCode::Failed, message, Some("is the task still running?")))
            }
        };
        // This fails only if the client has disconnected.
        let _ = output.send(last).await;
    };
    tokio::select! {
        // Both futures return `()`.
        _ = async { tokio::join!(ending, pipes::send_output(queued, out)) } => {}
        () = inlet.read_parts(read, |_| {}) => {}
        () = feeding => {}
    }
    Ok(())
}
