//! The `covey` binary. It is the command-line client, the agent, the containers' shim and supervisor, the tasks'
//! DNS responder, the mesh and the mirror.

use std::{env, ffi::OsStr, process::ExitCode};

mod node;

fn main() -> ExitCode {
    // Dispatch first, before any thread exists. Every container start passes through here, so it must be
    // fast.
    let name = env::args_os().next();
    if name.as_deref() == Some(OsStr::new(oci::supervisor::PATH)) {
        return oci::supervisor::main(env::args_os().skip(1));
    }
    cli::nss::use_built_in_sources();
    match env::args_os().nth(1).as_deref().and_then(OsStr::to_str) {
        Some("shim") => oci::shim::main(env::args_os().skip(2)),
        Some(names::SUBCOMMAND) => names::main(env::args_os().skip(2)),
        Some(mesh::SUBCOMMAND) => mesh::main(env::args_os().skip(2)),
        Some(mirror::SUBCOMMAND) => mirror::main(env::args_os().skip(2)),
        Some(render::child::SUBCOMMAND) => render::child::main(),
        Some(query::child::SUBCOMMAND) => query::child::main(),
        Some(backup::child::SUBCOMMAND) => backup::child::main(),
        Some(backup::transfer::SEND_SUBCOMMAND) => backup::transfer::send_main(env::args_os().nth(2)),
        Some(backup::transfer::RECEIVE_SUBCOMMAND) => backup::transfer::receive_main(env::args_os().nth(2)),
        _ => cli::main(env::args_os(), Some(&node::Linux)),
    }
}
