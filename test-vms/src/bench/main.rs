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
use std::time::Instant;

use test_vms::Result;

/// The benchmark's name, what it measures, its default count and that of a short run, and its function, which
/// returns whether the goal was met.
type Bench = (&'static str, &'static str, [usize; 2], fn(usize) -> Result<bool>);

const BENCHES: &[Bench] = &[
    // Counts and sizes: other work on the machine hardly changes them.
    ("package", "sizes of the binary and the package of `make deb`", [1, 1], |_| package::run()),
    ("shim-memory", "memory of a waiting shim", [50, 50], starts::memory),
    ("closed", "a stranger asks for the ports of N tasks while they start", [20, 20], cell::closed::run),
    (
        "schedule",
        "N times of a schedule of each second, with the placer killed every ten",
        [200, 30],
        cell::batch::schedule,
    ),
    (
        "pipeline",
        "N pipelines of three batch jobs whose tasks are killed at random",
        [5, 2],
        cell::batch::pipeline,
    ),
    (
        "controller",
        "N batches of a controller whose node and placer lose power",
        [5, 2],
        cell::controller::run,
    ),
    ("allocs", "an alloc with two tasks, moved N times by drains", [50, 10], cell::allocs::run),
    ("whatif", "N random actions in a cell, predicted and then done", [50, 50], cell::whatif::run),
    ("agent-kills", "kills and restarts of the agent under 20 running tasks", [1000, 100], agent_kills::run),
    ("cycles", "start/stop cycles, and leftovers on the node", [1000, 200], cycles::run),
    (
        "placer-kills",
        "kills of the placer while clients on all nodes submit jobs",
        [200, 20],
        cell::kills::run,
    ),
    (
        "swim",
        "membership alone: traffic of each node, and deaths among 2,000 in virtual time",
        [1, 1],
        membership::traffic,
    ),
    // Times that timers and rates determine.
    (
        "alerts",
        "a condition to its alert at a webhook, with N power losses of each kind",
        [2, 1],
        cell::alerts::run,
    ),
    ("strict", "N random faults on the hosts of strict singletons", [100, 20], cell::strict::run),
    (
        "recover",
        "power loss of all voters but one, to all tasks running after one command",
        [5, 2],
        cell::recover::run,
    ),
    ("secrets", "a secret rotated N times under 50 tasks on six hosts", [10, 10], cell::secrets::run),
    ("rotate", "N times covey cell rotate under load", [2, 1], cell::rotate::run),
    (
        "cell-upgrade",
        "N times covey upgrade under load, and a binary that crashes",
        [2, 1],
        cell::upgrade::run,
    ),
    ("upgrades", "upgrades of the agent while tasks serve 500 requests a second", [100, 20], upgrades::run),
    ("pull", "five nodes pull an image of N MiB from a registry at 100 Mbit/s", [1024, 512], cell::pull::run),
    (
        "cell-crash",
        "power loss of one host of five, to its tasks running elsewhere",
        [20, 5],
        cell::crash::run,
    ),
    ("cell-placer", "power loss of the placer, to the next job accepted", [20, 10], cell::placer::run),
    (
        "death-50",
        "failure of one of 50 members, to its detection by all others",
        [20, 10],
        membership::failure_detection,
    ),
    ("history", "cost of N days of history of 50 tasks, and what a lost node loses", [8, 2], history::run),
    ("scrape", "cost of reading 200 series of each of N tasks every 10 s", [50, 50], scrape::run),
    ("page", "CPU of the agent for one reader of the page, three times N seconds", [45, 15], page::run),
    ("soak", "N minutes of updates, drains and batch jobs, with a fault in each", [10, 3], soak::run),
    ("domain", "requests over HTTPS during N updates of a job and a power loss", [100, 100], domain::run),
    ("updates", "requests during N updates of ten jobs at once, half of them broken", [10, 2], updates::run),
    (
        "reclaimed",
        "share of work in reclaimed resources (overcommit), five hosts, N minutes",
        [20, 4],
        cell::reclaimed::run,
    ),
    // Speed, CPU time and latency: these need a quiet machine.
    ("valley", "batch tasks beside a service with periodic load, N periods", [2, 1], valley::run),
    ("hog", "eviction of a free task that takes all memory beside a service", [100, 10], hog::run),
    ("render", "evaluation of a configuration of 10,000 lines", [20, 20], render::run),
    (
        "compose",
        "a Compose file to all services healthy, beside docker-compose; 12 published files",
        [10, 3],
        cell::compose::run,
    ),
    ("many", "agent and shims with N idle tasks, for one minute", [500, 500], many::run),
    ("memory", "VmRSS of the agent, idle and with 50 tasks", [1, 1], memory::run),
    ("idle", "CPU and memory with N idle tasks, compared with docker", [50, 50], idle::run),
    ("estimate", "cost of measuring and estimating N nearly idle tasks", [100, 100], estimate::run),
    ("start", "agent start to first task running", [20, 20], start::run),
    ("submit", "submit to running, one task, image present", [50, 50], submit::run),
    (
        "start-cycle",
        "start, exit and removal of one container by the runtime alone",
        [60, 60],
        start_cycle::run,
    ),
    ("starts", "starts of long-running containers, two at a time", [200, 200], starts::run),
    ("logs", "a task that logs N GiB, far more than its log limit", [4, 1], logs::run),
    ("cell-up", "create five hosts and form a cell", [5, 3], cell::up::run),
    ("cell-submit", "submit to all tasks healthy, five hosts, image present", [10, 10], cell::submit::run),
    ("previous", "cell-submit beside the previous release, N pairs of cells", [6, 2], cell::previous::run),
    ("system", "N nodes join, to the task of a system job running on each", [10, 10], cell::system::run),
    ("install", "five hosts with the package at hand, to a running service", [3, 1], cell::install::run),
    (
        "names",
        "requests by name during N rolling replacements, drains and a power loss",
        [100, 20],
        names::run,
    ),
    (
        "submissions",
        "durable submissions a second, three voters, N jobs of each kind",
        [20_000, 20_000],
        cell::submissions::run,
    ),
    (
        "agents",
        "sessions of N agents with one placer: steady, fail-over, a tenth lost",
        [10_000, 10_000],
        agents::run,
    ),
    (
        "placement",
        "speed and packing of the planner, on N generated cells and a public trace",
        [3, 1],
        placement::run,
    ),
    (
        "sql",
        "ten questions over N rows on five nodes, two of them dead",
        [1_000_000, 1_000_000],
        cell::sql::run,
    ),
    (
        "snapshot",
        "a snapshot of N jobs, restored into an empty cell of five",
        [10_000, 10_000],
        cell::snapshot::run,
    ),
    (
        "backup",
        "a Postgres volume of N MiB that is written all the time, beside restic",
        [1024, 1024],
        cell::backup::run,
    ),
    ("page-render", "the page: size, first paint, and one render of 2,000 nodes", [15, 5], page_render::run),
    ("beside", "latency of a service, alone and beside batch tasks on the same core", [10, 3], beside::run),
    (
        "antagonists",
        "latency of a service beside antagonists (CPU, disk, forks, packets) of lower bands",
        [5, 2],
        antagonists::run,
    ),
    ("jump", "a service claims its full limit within a second from batch tasks", [3, 1], jump::run),
    (
        "false-deaths",
        "N minutes of 20 hosts with overcommitted CPUs and packet loss",
        [10, 2],
        cell::false_deaths::run,
    ),
];

/// The option `--count`.
#[derive(Clone, Copy)]
enum Count {
    Usual,
    Short,
    Given(usize),
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let Some(ended) = helper(&args) {
        return ended.inspect_err(|why| eprintln!("{why}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let (names, count) = match arguments(args.into_iter()) {
        Ok(arguments) => arguments,
        Err(why) => {
            let known: Vec<_> = BENCHES.iter().map(|bench| bench.0).collect();
            eprintln!("{why}\nusage: covey-bench [{}]… [--count N|short]", known.join("|"));
            return ExitCode::from(2);
        }
    };
    if let Some(code) = supervisor::supervise() {
        return code;
    }
    let mut missed = Vec::new();
    for &(name, what, [usual, short], run) in BENCHES {
        if !names.is_empty() && !names.iter().any(|wanted| wanted == name) {
            continue;
        }
        let count = match count {
            Count::Usual => usual,
            Count::Short => short,
            Count::Given(count) => count,
        };
        println!("\n== {name}: {what} (× {count})");
        // The load of the machine affects all results.
        let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
        let cpus = std::thread::available_parallelism().map_or(0, usize::from);
        println!("  (load average {} on {cpus} CPUs before the run)", load.split(' ').next().unwrap_or("?"));
        let begun = Instant::now();
        // A benchmark may bind its thread to one CPU, which the next one must not inherit.
        let ended = std::thread::spawn(move || run(count).map_err(|why| why.to_string())).join();
        let met = ended.unwrap_or_else(|_| Err("it panicked".to_owned()));
        if !met.inspect_err(|why| println!("  not measured: {why}")).unwrap_or(false) {
            missed.push(name);
        }
        println!("  (it took {} s)", begun.elapsed().as_secs());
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
fn arguments(mut args: impl Iterator<Item = String>) -> std::result::Result<(Vec<String>, Count), String> {
    let mut names = Vec::new();
    let mut count = Count::Usual;
    while let Some(arg) = args.next() {
        if arg == "--count" {
            let value = args.next().unwrap_or_default();
            count = match value.parse() {
                Ok(given @ 1..) => Count::Given(given),
                _ if value == "short" => Count::Short,
                _ => return Err("--count needs a positive number, or `short`".to_owned()),
            };
        } else if BENCHES.iter().any(|bench| bench.0 == arg) {
            names.push(arg);
        } else {
            return Err(format!("unknown benchmark {arg:?}"));
        }
    }
    Ok((names, count))
}
