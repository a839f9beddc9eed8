//! The standalone client, for machines that are not nodes.

use std::{env, ffi::OsStr, process::ExitCode};

fn main() -> ExitCode {
    cli::nss::use_built_in_sources();
    match env::args_os().nth(1).as_deref().and_then(OsStr::to_str) {
        Some(render::child::SUBCOMMAND) => render::child::main(),
        _ => cli::main(env::args_os(), None),
    }
}
