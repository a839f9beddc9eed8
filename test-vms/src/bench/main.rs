//! `covey-bench`, which `make bench` runs: benchmarks of covey and of comparable programs (the *peers*), measured
//! alternately in the same run. [`BENCHES`] lists them.

mod affinity;
mod agent_kills;
mod agents;
mod antagonists;
mod band;
mod beside;
mod cell;
mod cycles;
mod domain;
mod estimate;
mod history;
mod hog;
mod http_load;
mod idle;
mod jump;
mod logs;
mod many;
mod membership;
mod memory;
mod names;
mod oom;
mod package;
mod page;
mod page_render;
mod paired_samples;
mod peers;
mod placement;
mod random;
mod render;
mod report;
mod scrape;
mod service;
mod soak;
mod start;
mod start_cycle;
mod starts;
mod submit;
mod supervisor;
mod updates;
mod upgrades;
mod usage;
mod valley;

use std::path::Path;
use std::process::ExitCode;

use test_vms::lab::Result;

/// The benchmark's name, what it measures, its default count, and its function, which returns whether the goal was met.
type Bench = (&'static str, &'static str, usize, fn(usize) -> Result<bool>);

const BENCHES: &[Bench] = &[
    ("start", "agent start to first task running", 20, |count| Ok(start::run(count)?)),
    ("submit", "submit to running, one task, image present", 50, |count| Ok(submit::run(count)?)),
    ("agent-kills", "kills and restarts of the agent under 20 running tasks", 1000, |count| {
        Ok(agent_kills::run(count)?)
    }),
    ("cycles", "start/stop cycles, and leftovers on the node", 1000, |count| Ok(cycles::run(count)?)),
    ("start-cycle", "start, exit and removal of one container by the runtime alone", 60, |count| {
        Ok(start_cycle::run(count)?)
    }),
    ("starts", "starts of long-running containers, two at a time", 200, |count| Ok(starts::run(count)?)),
    ("shim-memory", "memory of a waiting shim", 50, |count| Ok(starts::memory(count)?)),
    ("memory", "VmRSS of the agent, idle and with 50 tasks", 1, |count| Ok(memory::run(count)?)),
    ("many", "agent and shims with N idle tasks, for one minute", 500, |count| Ok(many::run(count)?)),
    ("estimate", "cost of measuring and estimating N nearly idle tasks", 100, |count| {
        Ok(estimate::run(count)?)
    }),
    ("idle", "CPU and memory with N idle tasks, compared with docker", 50, |count| Ok(idle::run(count)?)),
    ("page", "CPU of the agent for one reader of the page, three times N seconds", 45, |count| {
        Ok(page::run(count)?)
    }),
    ("scrape", "cost of reading 200 series of each of N tasks every 10 s", 50, |count| {
        Ok(scrape::run(count)?)
    }),
    ("logs", "a task that logs N GiB, far more than its log limit", 4, |count| Ok(logs::run(count)?)),
    ("upgrades", "upgrades of the agent while tasks serve 500 requests a second", 100, |count| {
        Ok(upgrades::run(count)?)
    }),
    ("beside", "latency of a service, alone and beside batch tasks on the same core", 10, |count| {
        Ok(beside::run(count)?)
    }),
    (
        "antagonists",
        "latency of a service beside antagonists (CPU, disk, forks, packets) of lower bands",
        5,
        |count| Ok(antagonists::run(count)?),
    ),
    ("hog", "eviction of a free task that takes all memory beside a service", 100, |count| {
        Ok(hog::run(count)?)
    }),
    ("jump", "a service claims its full limit within a second from batch tasks", 3, |count| {
        Ok(jump::run(count)?)
    }),
    ("valley", "batch tasks beside a service with periodic load, N periods", 2, |count| {
        Ok(valley::run(count)?)
    }),
    ("cell-up", "create five hosts and form a cell", 5, cell::up::run),
    ("cell-submit", "submit to all tasks healthy, five hosts, image present", 10, cell::submit::run),
    ("cell-crash", "power loss of one host of five, to its tasks running elsewhere", 20, cell::crash::run),
    ("cell-placer", "power loss of the placer, to the next job accepted", 20, cell::placer::run),
    (
        "recover",
        "power loss of all voters but one, to all tasks running after one command",
        5,
        cell::recover::run,
    ),
    ("rotate", "N times covey cell rotate under load", 2, cell::rotate::run),
    ("cell-upgrade", "N times covey upgrade under load, and a binary that crashes", 2, cell::upgrade::run),
    (
        "false-deaths",
        "N minutes of 20 hosts with overcommitted CPUs and packet loss",
        10,
        cell::false_deaths::run,
    ),
    ("secrets", "a secret rotated N times under 50 tasks on six hosts", 10, cell::secrets::run),
    (
        "compose",
        "a Compose file to all services healthy, beside docker-compose; 12 published files",
        10,
        cell::compose::run,
    ),
    ("snapshot", "a snapshot of N jobs, restored into an empty cell of five", 10_000, cell::snapshot::run),
    (
        "backup",
        "a Postgres volume of N MiB that is written all the time, beside restic",
        1024,
        cell::backup::run,
    ),
    ("closed", "a stranger asks for the ports of N tasks while they start", 20, cell::closed::run),
    ("pull", "five nodes pull an image of N MiB from a registry at 100 Mbit/s", 1024, cell::pull::run),
    ("system", "N nodes join, to the task of a system job running on each", 10, cell::system::run),
    (
        "submissions",
        "durable submissions a second, three voters, N jobs of each kind",
        20_000,
        cell::submissions::run,
    ),
    ("placer-kills", "kills of the placer while clients on all nodes submit jobs", 200, cell::kills::run),
    (
        "reclaimed",
        "share of work in reclaimed resources (overcommit), five hosts, N minutes",
        20,
        cell::reclaimed::run,
    ),
    (
        "schedule",
        "N times of a schedule of each second, with the placer killed every ten",
        200,
        cell::batch::schedule,
    ),
    (
        "pipeline",
        "N pipelines of three batch jobs whose tasks are killed at random",
        5,
        cell::batch::pipeline,
    ),
    ("controller", "N batches of a controller whose node and placer lose power", 5, cell::controller::run),
    ("whatif", "N random actions in a cell, predicted and then done", 50, cell::whatif::run),
    ("replay", "decisions of N minutes with updates and faults, planned again", 60, cell::replay::on_hosts),
    ("replay-sim", "the same for N hours in the simulation", 24, cell::replay::in_simulation),
    ("strict", "N random faults on the hosts of strict singletons", 100, cell::strict::run),
    ("history", "cost of N days of history of 50 tasks, and what a lost node loses", 8, history::run),
    ("sql", "ten questions over N rows on five nodes, two of them dead", 1_000_000, cell::sql::run),
    (
        "alerts",
        "a condition to its alert at a webhook, with N power losses of each kind",
        2,
        cell::alerts::run,
    ),
    ("allocs", "an alloc with two tasks, moved N times by drains", 50, cell::allocs::run),
    ("names", "requests by name during N rolling replacements, drains and a power loss", 100, names::run),
    ("domain", "requests over HTTPS during N updates of a job and a power loss", 100, domain::run),
    ("updates", "requests during N updates of ten jobs at once, half of them broken", 10, updates::run),
    ("soak", "N minutes of updates, drains and batch jobs, with a fault in each", 10, soak::run),
    ("render", "evaluation of a configuration of 10,000 lines", 20, |count| Ok(render::run(count)?)),
    (
        "death-50",
        "failure of one of 50 members, to its detection by all others",
        20,
        membership::failure_detection,
    ),
    ("page-render", "the page: size, first paint, and one render of 2,000 nodes", 15, |count| {
        Ok(page_render::run(count)?)
    }),
    ("agents", "sessions of N agents with one placer: steady, fail-over, a tenth lost", 10_000, |count| {
        Ok(agents::run(count)?)
    }),
    (
        "swim",
        "membership alone: traffic of each node, and deaths among 2,000 in virtual time",
        1,
        membership::traffic,
    ),
    ("placement", "speed and packing of the planner, on N generated cells and a public trace", 3, |count| {
        Ok(placement::run(count)?)
    }),
    ("install", "five hosts with the package at hand, to a running service", 3, cell::install::run),
    ("package", "sizes of the binary and the package of `make deb`", 1, |_| Ok(package::run()?)),
];

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let Some(ended) = helper(&args) {
        return ended.map_or_else(
            |why| {
                eprintln!("{why}");
                ExitCode::FAILURE
            },
            |()| ExitCode::SUCCESS,
        );
    }
    let (names, count) = match arguments(args.into_iter()) {
        Ok(arguments) => arguments,
        Err(why) => {
            let known: Vec<_> = BENCHES.iter().map(|bench| bench.0).collect();
            eprintln!("{why}\nusage: covey-bench [{}]… [--count N]", known.join("|"));
            return ExitCode::from(2);
        }
    };
    if let Some(code) = supervisor::supervise() {
        return code;
    }
    let mut missed = Vec::new();
    for &(name, what, usual, run) in BENCHES {
        if !names.is_empty() && !names.iter().any(|wanted| wanted == name) {
            continue;
        }
        let count = count.unwrap_or(usual);
        println!("\n== {name}: {what} (× {count})");
        // The load of the machine affects all results.
        let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let cpus = std::thread::available_parallelism().map_or(0, usize::from);
        println!("  (load average {} on {cpus} CPUs before the run)", load.split(' ').next().unwrap_or("?"));
        match run(count) {
            Ok(true) => {}
            Ok(false) => missed.push(name),
            Err(why) => {
                println!("  not measured: {why}");
                missed.push(name);
            }
        }
    }
    if missed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("\nmissed or not measured: {}", missed.join(", "));
    ExitCode::FAILURE
}

/// Acts as a helper program of a benchmark if the first argument says so.
fn helper(args: &[String]) -> Option<std::result::Result<(), String>> {
    let done = match args {
        [flag, program, dir] if flag == peers::starter::HELPER_FLAG => {
            peers::starter::serve(program, Path::new(dir)).map_err(|why| format!("{program}: {why}"))
        }
        [flag, gib] if flag == logs::WRITER_FLAG => {
            logs::write(gib).map_err(|why| format!("cannot write: {why}"))
        }
        [flag, at, seconds] if flag == cell::reclaimed::CLIENTS_FLAG => {
            cell::reclaimed::client(at, seconds).map_err(|why| why.to_string())
        }
        _ => return None,
    };
    Some(done)
}

/// Parses the names of the benchmarks to run (none: all) and the option `--count`.
fn arguments(
    args: impl Iterator<Item = String>,
) -> std::result::Result<(Vec<String>, Option<usize>), String> {
    let mut names = Vec::new();
    let mut count = None;
    let mut args = args;
    while let Some(arg) = args.next() {
        if arg == "--count" {
            let given = args.next().and_then(|value| value.parse().ok()).filter(|count| *count > 0);
            count = Some(given.ok_or("--count needs a positive number")?);
        } else if BENCHES.iter().any(|bench| bench.0 == arg) {
            names.push(arg);
        } else {
            return Err(format!("unknown benchmark {arg:?}"));
        }
    }
    Ok((names, count))
}
