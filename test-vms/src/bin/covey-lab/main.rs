//! `covey-lab`: creates hosts on one machine, for tests, demos and experiments.

/// Prints a line. Errors are ignored: if the reader has closed the pipe, as in `covey-lab up | head -1`, the lab must
/// still be completed.
macro_rules! say {
    ($($text:tt)*) => {{
        use std::io::Write;
        // A closed pipe must not interrupt the command.
        let _ = writeln!(std::io::stdout(), $($text)*);
    }};
}

/// Prints a progress message to stderr, to keep it apart from results.
fn print_progress(what: &str) {
    eprintln!("{what}");
}

mod add;
mod args;
mod exec;
mod image;
mod simulate;
mod status;
mod units;
mod up;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use test_vms::lab::{Lab, find_covey, run_delay_line};
use test_vms::{Result, guest};

use args::{Cli, Verb};

fn main() -> ExitCode {
    let Cli { name, verb } = Cli::parse();
    run(&name, verb).unwrap_or_else(|why| {
        eprintln!("covey-lab: {why}");
        ExitCode::FAILURE
    })
}

fn run(name: &str, verb: Verb) -> Result<ExitCode> {
    let lab = || Lab::open(name).map(|lab| lab.with_progress(print_progress));
    match verb {
        Verb::Up(up) => up::up(name, up)?,
        Verb::Status { json } => status::status(&lab()?, json)?,
        Verb::Add(add) => add::add(&lab()?, &add)?,
        Verb::Down => {
            if !Lab::down(name)? {
                say!("there is no lab `{name}`");
            }
        }
        // `exec` exits with the command's exit code, and with 125 if covey-lab itself fails, like `covey exec`.
        Verb::Exec { host, command } => return Ok(exec::exec(lab(), &host, &command)),
        Verb::Kill { host } => lab()?.kill_agent(&host)?,
        Verb::Start { host, binary } => {
            let lab = lab()?;
            if let Some(binary) = binary {
                lab.install_covey(&host, &find_covey(Some(&binary))?)?;
            }
            lab.start_agent(&host)?;
            lab.wait_agent_answers(&host)?;
        }
        Verb::Crash { host } => lab()?.crash(&host)?,
        Verb::Boot { host, addr } if lab()?.has_own_files(&host) => {
            lab()?.power_on(&host, addr)?;
            eprintln!(
                "{host} is a bare host without systemd: repeat `covey init` or `covey join` there to start its agent"
            );
        }
        Verb::Boot { host, addr } => {
            lab()?.boot(&host, addr)?;
            lab()?.wait_agent_answers(&host)?;
        }
        Verb::Reboot { host, down } => lab()?.reboot(&host, Duration::from_secs(down))?,
        Verb::Snapshot { host } => lab()?.snapshot(&host)?,
        Verb::Revert { host } => lab()?.revert(&host)?,
        Verb::FailDisk { host } => lab()?.fail_disk(&host)?,
        Verb::Cut { from, to, one_way } => {
            lab()?.cut(&Vec::from_iter(from.split(',')), &Vec::from_iter(to.split(',')), one_way)?;
        }
        Verb::Heal => lab()?.heal()?,
        Verb::Loss { host, percent } => lab()?.set_packet_loss(&host, percent)?,
        Verb::Rate { host, mbit } => lab()?.set_bandwidth(&host, mbit)?,
        Verb::Delay { host, ms, loss } => {
            if let Some(percent) = loss {
                lab()?.set_packet_loss(&host, percent)?;
            }
            lab()?.set_delay(&host, ms)?;
        }
        Verb::Clock { host, seconds } => lab()?.set_clock(&host, seconds)?,
        Verb::SlowDisk { host, ms } => lab()?.set_slow_disk(&host, ms)?,
        Verb::Readdress { host, addr } => lab()?.set_outer_address(&host, addr)?,
        Verb::DelayLine { setting } => run_delay_line(&setting)?,
        Verb::DelayFlushes { host, ms } => lab()?.delay_flushes(&host, ms)?,
        Verb::Supervise { host, args } => lab()?.supervise(&host, &args)?,
        Verb::Guest { dir } => return Ok(guest::init(&dir)),
        Verb::PassOn { command } => return Ok(guest::exec(command)),
        Verb::Simulate(command) => return Ok(simulate::simulate(&command)),
        Verb::Image { file } => image::image(&lab()?, &file)?,
    }
    Ok(ExitCode::SUCCESS)
}
