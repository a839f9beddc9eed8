//! `covey dev`: a temporary cell of one node, which ends with the terminal.

use std::{net::Ipv4Addr, path::PathBuf, time::Instant};

use ::agent::{config::Config, daemon::Ready};
use agent_member::settings::SOCKET;
use agent_node::machine::orphans::throw_away;
use cli::{
    args,
    failure::Failure,
    output::{Output, printable},
};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, raise, sigaction};
use serde_json::json;

use super::agent;

pub(crate) fn dev(socket: Option<PathBuf>, out: &Output) -> Result<(), Failure> {
    let begin = Instant::now();
    let left = throw_away::clean_up(&std::env::temp_dir());
    let temp = tempfile::Builder::new()
        .prefix(throw_away::DEV_PREFIX)
        .tempdir()
        .map_err(Failure::system("create a temporary directory"))?;
    agent::log_to_stderr("error");
    end_with_the_terminal();
    let options = args::Agent {
        data: Some(temp.path().join("data")),
        cell: Some("dev".into()),
        // Listen on loopback, so that other machines cannot connect.
        listen: Some((Ipv4Addr::LOCALHOST, 0).into()),
        ..args::Agent::default()
    };
    let mut config =
        Config { dev: true, registries: Default::default(), ..agent::configure(options, socket)? };
    // The only node serves the domains, although it has no public address.
    config.labels.entry("public".into()).or_insert_with(|| "true".into());
    let data = config.data.display().to_string();
    let json = out.is_json();
    let mut printed = Ok(());
    let ended = agent::run(config, |mut ready| {
        ready.warnings.extend(left);
        let took = u64::try_from(begin.elapsed().as_millis()).unwrap_or(u64::MAX);
        printed = if json {
            out.print_json(&json!({
                "cell": ready.cell, "node": ready.node.name, "socket": ready.socket, "data": data,
                "pid": std::process::id(), "started_in_ms": took, "warnings": ready.warnings,
            }))
        } else {
            out.print_text(&greeting(&ready, &data, took))
        };
    });
    let removed = temp.close().map_err(Failure::system("remove the cell's directory"));
    ended.map_err(|ended| *ended.failure).and(removed)?;
    if !json && printed.is_ok() {
        printed = out.print_text("stopped the containers and the agent, deleted the cell");
    }
    printed
}

/// Handles SIGHUP (the terminal was closed) as SIGTERM, so that the cell is cleaned up.
fn end_with_the_terminal() {
    extern "C" fn terminate(_: i32) {
        // The agent handles SIGTERM. `raise` is async-signal-safe, and cannot fail for a valid signal.
        let _ = raise(Signal::SIGTERM);
    }
    let action = SigAction::new(SigHandler::Handler(terminate), SaFlags::SA_RESTART, SigSet::empty());
    // SAFETY: the handler only calls `raise`, which is async-signal-safe. If it cannot be installed, SIGHUP
    // ends the process as usual.
    let _ = unsafe { sigaction(Signal::SIGHUP, &action) };
}

fn greeting(ready: &Ready, data: &str, took: u64) -> String {
    let socket = ready.socket.display().to_string();
    let mut text = format!(
        "a cell with the node {} is ready after {took} ms\n  socket  {socket}\n  data    {data}, deleted at the end\n  \
         image   hello:1, an HTTP test server\n",
        printable(&ready.node.name)
    );
    for warning in &ready.warnings {
        text.push_str(&format!("  note    {}\n", printable(warning)));
    }
    text.push_str("\nTry in another terminal:\n");
    if socket != SOCKET {
        text.push_str(&format!("  export COVEY_SOCKET={socket}\n"));
    }
    text.push_str(
        "  printf 'name = \"web\"\\ntask = { image = \"hello:1\", ports = [\"http\"] }\\n' | covey run - --wait\n  \
         covey task ls\n  covey logs -f web/0\n  covey scale web 3\n  covey why web\n  covey --help\n\n\
         Ctrl-C stops the containers and the agent, and deletes the cell.\n",
    );
    text
}
