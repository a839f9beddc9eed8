//! `covey-bench`, which `make bench` runs. Each benchmark measures covey beside a comparable program (a *peer*) or a baseline in
//! the same run, or counts something. The run ends with the table of `docs/performance.md`. [`BENCHMARKS`] lists them.

mod cell;
mod measure;
mod node;
mod offline;
mod peers;
mod report;
mod supervisor;

use std::fs;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use test_vms::{Error, Result};

use crate::report::{Outcome, Row};

/// A benchmark. Its goals are constants in the file of its function.
struct Benchmark {
    name: &'static str,
    /// What the benchmark measures. N stands for the count.
    about: &'static str,
    /// The default count. `docs/testing.md` says how long all benchmarks take together.
    count: usize,
    run: fn(usize) -> Result<Vec<Row>>,
}

const BENCHMARKS: &[Benchmark] = &[
    Benchmark {
        name: "submit",
        about: "from the command to a running container, N times",
        count: 30,
        run: node::submit::run,
    },
    Benchmark {
        name: "idle",
        about: "memory and CPU of a node with no, N and ten times N idle tasks",
        count: 50,
        run: node::idle::run,
    },
    Benchmark { name: "logs", about: "a task that logs N GiB", count: 1, run: node::logs::run },
    Benchmark {
        name: "history",
        about: "the cost of N days of history of 50 tasks",
        count: 1,
        run: offline::history::run,
    },
    Benchmark {
        name: "render",
        about: "a configuration of 10,000 lines, evaluated N times",
        count: 10,
        run: offline::render::run,
    },
    Benchmark {
        name: "nomad-1",
        about: "starts, an update, overhead and N batch tasks on one host, beside Nomad",
        count: 200,
        run: cell::nomad::one_host,
    },
    Benchmark {
        name: "nomad-5",
        about: "starts, an update, overhead and N batch tasks on five hosts, beside Nomad",
        count: 200,
        run: cell::nomad::five_hosts,
    },
    Benchmark {
        name: "nomad-idle",
        about: "memory and CPU of five hosts without tasks for N seconds, beside Nomad",
        count: 10,
        run: cell::nomad::idle,
    },
    Benchmark {
        name: "nomad-faults",
        about: "N losses of a node and of the leader, beside Nomad with a short heartbeat",
        count: 5,
        run: cell::nomad::faults::run,
    },
    Benchmark {
        name: "nomad-faults-default",
        about: "N losses of a node, beside Nomad with its default heartbeat",
        count: 5,
        run: cell::nomad::faults::with_default_heartbeat,
    },
    Benchmark {
        name: "kubernetes",
        about: "the assignment of ten tasks to each of N simulated nodes, beside Kubernetes",
        count: 1_000,
        run: cell::kubernetes::run,
    },
    Benchmark {
        name: "compose",
        about: "from a Compose file to healthy services, N times",
        count: 3,
        run: cell::compose::run,
    },
    Benchmark {
        name: "sizing",
        about: "the start of a Compose file and of a JVM without limits, N times",
        count: 3,
        run: cell::sizing::run,
    },
    Benchmark {
        name: "names",
        about: "the CPU time of a connection to a job's name, in N batches",
        count: 20,
        run: cell::names::run,
    },
    Benchmark {
        name: "mesh",
        about: "the throughput and CPU time of TCP between nodes, and the start of a private task, in N rounds",
        count: 5,
        run: cell::mesh::run,
    },
    Benchmark {
        name: "proxy",
        about: "the CPU time of a request through a domain, beside a bare Caddy, in N rounds",
        count: 5,
        run: cell::proxy::run,
    },
    Benchmark {
        name: "flood",
        about: "a service while batch tasks flood the mesh, in N rounds",
        count: 3,
        run: cell::flood::run,
    },
    Benchmark {
        name: "pull",
        about: "five nodes pull an image of N MiB from a slow registry",
        count: 256,
        run: cell::pull::run,
    },
    Benchmark {
        name: "backup",
        about: "backup and restore of a busy PostgreSQL volume of N MiB",
        count: 512,
        run: cell::backup::run,
    },
    Benchmark {
        name: "mirror",
        about: "fio on a mirrored and on a plain volume, in N rounds",
        count: 5,
        run: cell::mirror::fio,
    },
    Benchmark {
        name: "mirror-db",
        about: "pgbench on a mirrored and on a plain volume, in N rounds",
        count: 5,
        run: cell::mirror::pgbench,
    },
    Benchmark {
        name: "beside",
        about: "the latency of a service beside batch tasks, in N rounds",
        count: 3,
        run: node::beside::run,
    },
    Benchmark {
        name: "disk",
        about: "the commits of a database beside batch tasks that use its disk, in N rounds",
        count: 1,
        run: node::disk::run,
    },
    Benchmark {
        name: "hog",
        about: "N evictions of a task that takes all free memory",
        count: 5,
        run: node::hog::run,
    },
    Benchmark {
        name: "reclaimed",
        about: "the share of work in reclaimed resources, for N periods of 100 s",
        count: 1,
        run: cell::reclaimed::run,
    },
    Benchmark {
        name: "forecast",
        about: "the savings and errors of a node's forecast on two public traces",
        count: 1,
        run: offline::forecast::run,
    },
    Benchmark {
        name: "scaling",
        about: "the savings and overloads of autoscaling on a public trace",
        count: 1,
        run: offline::scaling::run,
    },
    Benchmark {
        name: "placement",
        about: "the speed of the planner, on N generated cells",
        count: 1,
        run: offline::placement::speed,
    },
    Benchmark {
        name: "packing",
        about: "the nodes that N generated workloads and a public trace need",
        count: 1,
        run: offline::placement::packing,
    },
    Benchmark {
        name: "submissions",
        about: "submissions per second, with N jobs of each kind",
        count: 5_000,
        run: cell::submissions::run,
    },
    Benchmark {
        name: "scale",
        about: "the costs of the placer with 100, 1,000 and N nodes",
        count: 10_000,
        run: cell::scale::run,
    },
];

/// Runs benchmarks of the covey binary in $COVEY, and prints their results as a Markdown table.
#[derive(Parser)]
struct Args {
    /// The benchmarks to run, in this order, each optionally with its own count [default: all]
    #[arg(value_name = "NAME[=COUNT]", value_parser = parse_selection)]
    selected: Vec<Selection>,
    /// Use this count instead of each benchmark's default
    #[arg(long)]
    count: Option<NonZeroUsize>,
    /// Also save the table to this file
    #[arg(long)]
    output: Option<PathBuf>,
}

/// A benchmark that is to run.
#[derive(Clone, Copy)]
struct Selection {
    benchmark: &'static Benchmark,
    count: Option<NonZeroUsize>,
}

fn parse_selection(text: &str) -> Result<Selection> {
    let (name, count) = match text.split_once('=') {
        Some((name, count)) => (name, Some(count.parse().map_err(Error::context("parse the count"))?)),
        None => (text, None),
    };
    let Some(benchmark) = BENCHMARKS.iter().find(|benchmark| benchmark.name == name) else {
        let names: Vec<&str> = BENCHMARKS.iter().map(|benchmark| benchmark.name).collect();
        return Err(Error::Missing(format!("there is no such benchmark; choose from {}", names.join(", "))));
    };
    Ok(Selection { benchmark, count })
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let ended = match &words[..] {
        // Two benchmarks start this program as their helper.
        [flag, gib] if flag == node::logs::WRITER_FLAG => {
            node::logs::write(gib).map(|()| ExitCode::SUCCESS).map_err(Error::context("write the log"))
        }
        [flag, address, seconds] if flag == cell::reclaimed::CLIENTS_FLAG => {
            cell::reclaimed::client(address, seconds).map(|()| ExitCode::SUCCESS)
        }
        _ => {
            let args = Args::parse();
            supervisor::supervise().map_or_else(|| run_selected(&args), Ok)
        }
    };
    ended.unwrap_or_else(|why| {
        eprintln!("{why}");
        ExitCode::FAILURE
    })
}

/// Runs the benchmarks and prints the table. The exit code is a failure if a goal was missed or a benchmark could not run.
fn run_selected(args: &Args) -> Result<ExitCode> {
    let begun = Instant::now();
    let mut outcomes = Vec::new();
    let mut selected = args.selected.clone();
    if selected.is_empty() {
        selected.extend(BENCHMARKS.iter().map(|benchmark| Selection { benchmark, count: None }));
    }
    for Selection { benchmark, count } in selected {
        outcomes.push(measure(benchmark, count.or(args.count).map_or(benchmark.count, NonZeroUsize::get)));
        // The table is saved after each benchmark, so that an interrupted run keeps its results.
        if let Some(path) = &args.output {
            fs::write(path, report::document(&outcomes)).map_err(Error::file("write", path))?;
        }
    }
    println!("\n{}", report::document(&outcomes));
    println!("The run took {:.1} minutes.", begun.elapsed().as_secs_f64() / 60.0);
    let failed: Vec<&str> =
        outcomes.iter().filter(|outcome| !outcome.is_success()).map(|outcome| outcome.benchmark).collect();
    if failed.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    println!("Missed a goal or could not run: {}", failed.join(", "));
    Ok(ExitCode::FAILURE)
}

/// Runs one benchmark and prints its results.
fn measure(benchmark: &Benchmark, count: usize) -> Outcome {
    println!("\n== {}: {} (N = {count})", benchmark.name, benchmark.about);
    // Other work on the machine affects all results.
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    println!("  (load average {} before the run)", load.split(' ').next().unwrap_or_default());
    let begun = Instant::now();
    // A benchmark may pin its thread to one CPU, which the next benchmark must not inherit.
    let run = benchmark.run;
    let ended = std::thread::spawn(move || run(count)).join();
    let rows = ended.unwrap_or_else(|_| Err(Error::Missing("the benchmark panicked".to_owned())));
    match &rows {
        Ok(rows) => rows.iter().for_each(|row| println!("  {row}")),
        Err(why) => println!("  not measured: {why}"),
    }
    println!("  (it took {} s)", begun.elapsed().as_secs());
    Outcome { benchmark: benchmark.name, rows: rows.ok() }
}
