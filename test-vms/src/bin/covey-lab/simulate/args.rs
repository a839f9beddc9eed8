//! Offline simulations. They need no agent.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand};
use test_vms::simulate::{overcommit::Policy, packing};

/// Run simulations offline, without a lab, an agent or root
#[derive(Debug, Args)]
#[command(after_help = "Example: covey-lab simulate overcommit --trace week.csv")]
pub(crate) struct Simulate {
    /// Print the result as one JSON document
    #[arg(long, global = true)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) simulation: Simulation,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Simulation {
    Overcommit(Overcommit),
    Placement(Placement),
    Experiments(Experiments),
}

/// Repeat the experiments of the Borg paper on public traces
///
/// Measures how many more machines a workload needs with separate cells for production and batch, with requests
/// rounded up to powers of two, without reclamation, and with best fit. Each trial removes machines in a random
/// order for as long as 99.8 % of the tasks fit. The same input always gives the same results.
///
/// The directory must contain openb/nodes.csv and openb/tasks.csv in the format of `covey-lab simulate
/// placement`, and bitbrains-14-days.csv in the format of `covey-lab simulate overcommit`. If xz is installed,
/// bitbrains-14-days.csv.xz works too.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey-lab simulate experiments traces\n  covey-lab simulate experiments traces \
                        --trials 3 --plots plots"
)]
pub(crate) struct Experiments {
    /// Directory with the traces
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Number of trials for each experiment and cell
    #[arg(long, value_name = "N", default_value = "11", value_parser = clap::value_parser!(u64).range(1..=1000))]
    pub(crate) trials: u64,
    /// Number of tasks in each cell
    #[arg(long, value_name = "N", default_value = "1000", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) tasks: u32,
    /// Write an SVG plot of each experiment into this directory
    #[arg(long, value_name = "DIR")]
    pub(crate) plots: Option<PathBuf>,
}

/// Place a list of tasks on a list of nodes, with covey's planner or a baseline
///
/// Submits the tasks one by one, in file order. No task ends by itself, and each uses its whole limit. Only
/// the covey policy preempts. "stranded" is the share of each resource that is free but unusable, because its
/// node has too little of another resource for any task.
///
/// Both files are CSV with a header, and have the columns name, cpu_milli and memory_mib. A column res:NAME
/// is a countable resource, such as res:gpu. Tasks also have band and priority. Any other columns in the
/// nodes file are labels.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey-lab simulate placement --nodes nodes.csv --tasks tasks.csv\n  covey-lab simulate placement --nodes \
                        nodes.csv --tasks tasks.csv --policy best-fit --compact"
)]
pub(crate) struct Placement {
    /// CSV file of nodes
    #[arg(long, value_name = "FILE", required_unless_present = "snapshot")]
    pub(crate) nodes: Option<PathBuf>,
    /// CSV file of tasks
    #[arg(long, value_name = "FILE", required_unless_present = "snapshot")]
    pub(crate) tasks: Option<PathBuf>,
    /// Use this `covey cell snapshot save` file in place of --nodes or --tasks; only limits and priorities count
    #[arg(long, value_name = "FILE")]
    pub(crate) snapshot: Option<PathBuf>,
    /// covey, first-fit, best-fit or worst-fit
    #[arg(long, value_name = "NAME", default_value = "covey")]
    pub(crate) policy: packing::Policy,
    /// Also find the fewest nodes on which 99.8 % of the tasks fit; clones the cell if it is too small
    #[arg(long)]
    pub(crate) compact: bool,
    /// Chooses the order in which --compact removes nodes
    #[arg(long, value_name = "N", default_value = "1", requires = "compact")]
    pub(crate) seed: u64,
    /// Write a line TASK,NODE for each placed task to this file
    #[arg(long, value_name = "FILE")]
    pub(crate) plan: Option<PathBuf>,
}

/// Compare overcommit policies on a trace of recorded usage
///
/// Runs the agent's estimator and published policies over the trace. At each sample, each policy predicts the peak usage of
/// each node within the horizon, from earlier samples only. SAVED is the mean share of the limits above the prediction. TOO LOW
/// is the share of predictions that were below the real peak, MISSED the mean shortfall. `const` (the best constant share of the
/// limits) and `oracle` (the real peak) know the future and serve as bounds.
///
/// The trace is a CSV file sorted by time, with one row for each task and sample, and with the columns time_s, node, task, band,
/// cpu_limit_milli, cpu_milli, memory_limit_mib and memory_mib in any order. Tasks named JOB/INDEX belong to the same job.
///
/// The policies are covey, covey-conservative, covey-aggressive, limit, borg-default, rc-like, n-sigma, max, const, oracle,
/// week-peak and week-task-peaks. The last two multiply the last week's peak by 1.25: the peak of the node's total, or the sum
/// of its tasks' peaks.
/// The file of --predictions has the columns time_s, node, policy and predicted_peak_milli.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey-lab simulate overcommit --trace week.csv\n  covey-lab simulate overcommit --trace week.csv --policy \
                        max --horizon 6h --json\n  covey-lab simulate overcommit --trace month.csv --policy covey --warm-up 7d \
                        --equal-risk --evictions"
)]
pub(crate) struct Overcommit {
    /// Trace file (CSV)
    #[arg(long, value_name = "FILE")]
    pub(crate) trace: PathBuf,
    /// Only this policy [default: all]
    #[arg(long, value_name = "NAME")]
    pub(crate) policy: Option<Policy>,
    /// Time for which peaks are predicted, from 1m to 366d
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_horizon)]
    pub(crate) horizon: Duration,
    /// Leave this first part of the trace out of the results
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = humantime::parse_duration)]
    pub(crate) warm_up: Duration,
    /// Also tune the factors of week-peak and week-task-peaks until they are too low as often as covey's policies
    #[arg(long)]
    pub(crate) equal_risk: bool,
    /// Also fill the nodes with batch work under covey's policies, and show the gain and the harm
    #[arg(long)]
    pub(crate) evictions: bool,
    /// Write the CPU predictions to this CSV file
    #[arg(long, value_name = "FILE")]
    pub(crate) predictions: Option<PathBuf>,
}

/// Parses `--horizon`. The range is limited because the estimator stores its history in fractions of the
/// horizon.
fn parse_horizon(text: &str) -> Result<Duration, &'static str> {
    let horizon = humantime::parse_duration(text).map_err(|_| "must be a duration such as 30m, 6h or 7d")?;
    let s = horizon.as_secs();
    if (60..=366 * 86_400).contains(&s) { Ok(horizon) } else { Err("must be from 1m to 366d") }
}
