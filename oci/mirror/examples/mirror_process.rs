//! The mirror process without the rest of covey, for this crate's tests.

use std::{env, process::ExitCode};

fn main() -> ExitCode {
    mirror::main(env::args_os().skip(2))
}
