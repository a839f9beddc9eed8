//! Keeps an agent waiting if its start has failed and would fail again (PROTOCOL damaged-files).
//!
//! If the agent exited, its service manager would restart it forever, and commands could not tell why.
//! Instead, it leaves all containers alone and reports the reason on its socket.

use std::{env, fs, path::Path, process};

use agent_member::dir::{self, quarantine};
use agent_server::listeners::{not_started, socket};
use tokio::signal::unix::{SignalKind, signal};

use super::{AgentError, error::Lasting};

/// Whether an agent with this data directory should wait rather than exit after a failure with this cause.
///
/// An agent on trial exits, so that its start counts as failed. After an operator's mistake, the agent waits
/// only under systemd, because otherwise a person is there to read the error.
pub fn should_wait(data: &Path, cause: Lasting) -> bool {
    let is_service = || env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == process::id().to_string());
    let has_node = dir::has_node(data) || data.join(dir::IDENTITY).exists();
    has_node && !quarantine::is_on_trial() && (cause == Lasting::Damage || is_service())
}

/// Responds to each request on `socket` with `why`, until SIGTERM or SIGINT. No component of the failed agent
/// may still be running.
///
/// # Errors
/// Fails if the socket cannot be opened.
pub async fn wait(data: &Path, socket: &Path, why: String) -> Result<(), AgentError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(AgentError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(AgentError::Signals)?;
    // `covey init` finds the agent through this lock.
    let _lock = dir::lock_private(data).ok();
    let listener = socket::listen(socket).await?;
    tracing::error!("the agent cannot start, and waits; containers keep running: {why}");
    tokio::select! {
        // A signal carries no data; only its arrival matters.
        _ = terminate.recv() => {}
        // Only the arrival of the signal matters.
        _ = interrupt.recv() => {}
        () = not_started::serve(listener, why) => {}
    }
    // A stale socket file is harmless, because the next agent replaces it.
    let _ = fs::remove_file(socket);
    Ok(())
}
