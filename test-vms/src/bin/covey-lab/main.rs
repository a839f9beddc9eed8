//! `covey-lab`: creates hosts on one machine, for tests, demos and experiments.

/// Prints a line. Errors are ignored: if the reader has closed the pipe, as in `covey-lab up | head -1`, the lab must
/// still be completed.
macro_rules! say {
    ($($text:tt)*) => {{
        use std::io::Write;
        let _ = writeln!(std::io::stdout(), $($text)*);
    }};
}

/// Prints a progress message to stderr, to keep it apart from results.
fn print_progress(what: &str) {
    eprintln!("{what}");
}

mod add;
mod args;
mod down;
mod exec;
mod fault;
mod image;
mod power;
mod status;
mod units;
mod up;

use std::process::ExitCode;

use clap::Parser;
use test_vms::guest;
use test_vms::lab::{Lab, Result};

use args::{Cli, Verb};

fn main() -> ExitCode {
    let Cli { name, verb } = Cli::parse();
    match run(&name, verb) {
        Ok(code) => code,
        Err(why) => {
            eprintln!("covey-lab: {why}");
            ExitCode::FAILURE
        }
    }
}

fn run(name: &str, verb: Verb) -> Result<ExitCode> {
    let lab = || Lab::open(name).map(|lab| lab.with_progress(print_progress));
    match verb {
        Verb::Up(up) => up::up(name, up)?,
        Verb::Status { json } => status::status(&lab()?, json)?,
        Verb::Add { host, vm } => add::add(&lab()?, &host, vm)?,
        Verb::Down => down::down(name)?,
        // `exec` exits with the command's exit code, and with 125 if covey-lab itself fails, like `covey exec`.
        Verb::Exec { host, command } => return Ok(exec::exec(lab(), &host, &command)),
        Verb::Kill { host } => power::kill(&lab()?, &host)?,
        Verb::Start { host, binary } => power::start(&lab()?, &host, binary.as_deref())?,
        Verb::Crash { host } => power::crash(&lab()?, &host)?,
        Verb::Boot { host, addr } => power::boot(&lab()?, &host, addr)?,
        Verb::Cut { from, to, one_way } => fault::cut(&lab()?, &from, &to, one_way)?,
        Verb::Heal => lab()?.heal()?,
        Verb::Loss { host, percent } => lab()?.set_packet_loss(&host, percent)?,
        Verb::Rate { host, mbit } => lab()?.set_bandwidth(&host, mbit)?,
        Verb::Supervise { host, args } => lab()?.supervise(&host, &args)?,
        Verb::Guest { dir } => return Ok(guest::init(&dir)),
        Verb::PassOn { command } => return Ok(guest::exec(command)),
        Verb::Image { file } => image::image(&lab()?, &file)?,
    }
    Ok(ExitCode::SUCCESS)
}
