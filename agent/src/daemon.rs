//! The agent's life cycle, in four phases: `open` the data directory and join the cell, `assemble` the
//! components, start them, and shut them down after a signal or when one of them fails.

mod assemble;
mod duplicate_node;
mod end;
mod error;
mod hello;
pub mod membership;
pub mod offline;
mod open;
mod own_address;
mod own_ports;
pub mod placer;
mod start;
mod streams;
pub mod wait;

use std::{env, fs, path::PathBuf, pin::Pin, sync::atomic::Ordering};

use agent_control::upgrades;
use host::supervision::Supervisor;
use model::node::NodeInfo;
use nix::sys::stat::{Mode, umask};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc::unbounded_channel,
};

use self::{assemble::assemble, end::End, open::open};
use crate::config::Config;

pub use self::{
    error::{AgentError, Lasting},
    wait::{should_wait, wait},
};

/// Lets upgrade tests override the ledger level in the agent's build stamp.
const TEST_LEVEL: &str = "COVEY_TEST_LEDGER_LEVEL";
/// Lets tests override the number of members at which a cell counts as large.
const TEST_LARGE_CELL: &str = "COVEY_TEST_LARGE_CELL";

/// What an agent reports once it is serving requests.
#[derive(Debug, Clone)]
pub struct Ready {
    pub node: NodeInfo,
    pub cell: String,
    pub socket: PathBuf,
    /// Limitations of this machine, each with a hint.
    pub warnings: Vec<String>,
}

/// Runs an agent until SIGTERM or SIGINT, or until one of its parts fails. `ready` is called once the agent
/// answers on its socket. Containers keep running without the agent, except those of a throw-away cell.
///
/// The future is boxed so that the agent is compiled with this crate, and not again with each crate that
/// calls it.
///
/// # Errors
/// The agent could not start, or a part of it failed.
pub fn run<'a>(
    config: Config,
    ready: Box<dyn FnOnce(Ready) + 'a>,
) -> Pin<Box<dyn Future<Output = Result<(), AgentError>> + 'a>> {
    Box::pin(run_until_end(config, ready))
}

async fn run_until_end(config: Config, ready: Box<dyn FnOnce(Ready) + '_>) -> Result<(), AgentError> {
    if !nix::unistd::geteuid().is_root() {
        return Err(AgentError::NotRoot);
    }
    let mut terminate = signal(SignalKind::terminate()).map_err(AgentError::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(AgentError::Signals)?;
    let (supervisor, mut failures) = Supervisor::start();
    // Containers must be able to read /etc/hosts and their cgroups, whatever the caller's umask. Private
    // files have an explicit mode.
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    let test_level = env::var(TEST_LEVEL).ok().and_then(|level| level.parse().ok());
    raft::assume_level(test_level.unwrap_or_else(upgrades::stamped_level));
    if let Some(members) = env::var(TEST_LARGE_CELL).ok().and_then(|members| members.parse().ok()) {
        agent_member::cell::standby::assume_large_from(members);
    }

    let mut opened = open(&config).await?;
    let new_address = own_address::changed(&config, opened.addr.ip(), opened.seeds.clone());
    let agent = assemble(&config, &mut opened)?;
    let (ends, mut asked_to_end) = unbounded_channel();
    let (running, report) = agent.start(opened, &config, &supervisor, ends);
    let mut next_binary = running.upgrades.next.subscribe();
    ready(report);
    let end = tokio::select! {
        // A signal carries no data; only its arrival matters.
        _ = terminate.recv() => End::Told,
        // Only the arrival of the signal matters.
        _ = interrupt.recv() => End::Told,
        () = running.left.notified() => End::Left,
        Some(end) = asked_to_end.recv() => end,
        address = new_address => End::NewAddress(address),
        Ok(path) = next_binary.wait_for(Option::is_some) => path.clone().map_or(End::Told, End::Upgrade),
        Some(why) = failures.recv() => End::Fault(why),
    };
    if let End::Told = end {
        running.containers.is_agent_ending.store(true, Ordering::Relaxed);
    }
    running.requests.abort();
    // A stale socket file is harmless, because the next agent replaces it.
    let _ = fs::remove_file(&config.socket);
    running.end(end).await
}
