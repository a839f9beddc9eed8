//! An agent whose start has failed, and would fail again, does not end: its service manager would start it for ever, and commands
//! could not tell why. It waits, touches no container, and gives the reason on its socket (PROTOCOL 265).

use std::{env, fs, path::Path, process};

use tokio::signal::unix::{SignalKind, signal};

use super::{AgentError, error::Lasting};
use crate::{
    dir::{self, quarantine},
    server,
};

/// Whether an agent with this data directory waits after such a failure.
///
/// One on trial ends, so that its start counts as failed. After a mistake only one of systemd waits: a person reads the error.
pub fn should_wait(data: &Path, cause: Lasting) -> bool {
    let is_service = || env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == process::id().to_string());
    let has_node = dir::has_node(data) || data.join(dir::IDENTITY).exists();
    has_node && !quarantine::is_on_trial() && (cause == Lasting::Damage || is_service())
}

/// Answers each request on `socket` with `why`, until SIGTERM or SIGINT. No part of the failed agent may still run.
///
/// # Errors
/// The socket cannot be opened.
pub async fn wait(data: &Path, socket: &Path, why: String) -> Result<(), AgentError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(AgentError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(AgentError::Signals)?;
    // `covey init` finds the agent by it.
    let _lock = dir::lock_private(data).ok();
    let listener = server::listen(socket).await?;
    tracing::error!("the agent cannot start, and waits; containers keep running: {why}");
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = server::not_started::serve(listener, why) => {}
    }
    let _ = fs::remove_file(socket);
    Ok(())
}
