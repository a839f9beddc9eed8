//! The command-line arguments: verbs, options, and the texts of `--help`.
//!
//! With `defer = true` clap builds only the arguments of the verb that is used. A doc comment on a struct of arguments then replaces
//! the summary of its verb.

pub(crate) mod access;
pub(crate) mod backups;
pub(crate) mod cell;
pub(crate) mod help;
mod images;
pub(crate) mod jobs;
pub(crate) mod nodes;
pub(crate) mod observe;
pub(crate) mod simulate;
pub(crate) mod tasks;
pub(crate) mod volumes;

use std::{path::PathBuf, str::FromStr};

use api::{JobName, selector::Selector};
use clap::{Arg, ArgAction, Args, Parser, Subcommand};

use self::{
    access::secrets,
    cell::{freeze, recovery},
    jobs::{select, stack, update},
    nodes::install,
    observe::{alerts, sql, usage, whatif},
    tasks::attach,
};
use crate::values::{
    address::HostPort,
    names::{Target, TaskName},
    times::TimeArg,
};

pub(crate) use self::{
    cell::upgrades::Upgrade,
    images::Image,
    jobs::{render::Render, run::Run},
    nodes::agent::Agent,
    observe::ui::Ui,
    tasks::logs::Logs,
    volumes::Volume,
};

/// The text of `covey --help`, which must list each [`Verb`]. It fits a terminal of 80 columns and 40 lines.
const OVERVIEW: &str = "\
covey runs services and batch jobs in containers on a cluster of machines.

Try it
  dev                        start a cell of one node in this terminal
  run IMAGE -- CMD           run a command once, and print its output
Change jobs
  run FILE                   create or update the job that a file describes
  diff FILE, set JOB K=V     what `run` would change; change single values
  render, schema             jobs from a program (Starlark); keys of job files
  compose, stack             a Compose file as job files; its jobs as one
  stop, restart, scale, rm   of a job or task; remove a job that has ended
  pause, resume, trigger     hold an update or a schedule; start a run now
  promote, abort             pass the stage of an update; undo it
  rollback, history          earlier versions
See what runs
  jobs, job, tasks, task     list jobs and tasks; show one
  ui, endpoints, metrics     the cell in a browser; ports and metrics of tasks
  why, whatif, alert         what is wrong; what a change would do; who is told
  logs, events, sql, export  output of tasks; what has happened; its history
Work in a task; images and data
  exec, cp, port-forward     run a command, copy files, reach its ports
  image, volume, secret      load, pull, back up or set them; list, remove
Resources
  usage, top, advise         what tasks use; live; better limits
  snapshot, simulate         save or restore the cell; try policies offline
Nodes and the cell
  init, join                 make this machine a node of a new or existing cell
  nodes, doctor, recover     list nodes; find problems; replace a lost majority
  token, agent, upgrade      a join token; run an agent; a new version on all
  drain, undrain, leave      empty a node; use it again; take it away
  label, node, cell          labels; removal of gone nodes; settings
  freeze, thaw               stop automatic steps; go on
Access from other machines
  login, context             log in to a cell; select one
  grant, user, quota, audit  rights; users; what they may ask for; who did what

Options: --json  one JSON document; --node HOST:PORT  ask this node;
         --socket PATH  agent socket; --version
`covey VERB --help` describes a verb, with examples.
Exit codes: 0 success, 1 failure, 2 invalid arguments.
";

/// Services and batch jobs in containers on a cluster of machines.
#[derive(Debug, Parser)]
#[command(name = "covey", version, override_help = OVERVIEW, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

#[derive(Debug, Args)]
pub(crate) struct Global {
    /// Agent socket [default: $COVEY_SOCKET or /run/covey/agent.sock]
    #[arg(long, global = true, help_heading = "Global options", value_name = "PATH")]
    pub(crate) socket: Option<PathBuf>,
    /// Send the request to this node (default port 7411), as the user of `covey login`
    #[arg(long, global = true, help_heading = "Global options", value_name = "HOST:PORT", value_parser = endpoint)]
    pub(crate) node: Option<String>,
    /// Print only one JSON document (with -f one per line)
    #[arg(long, global = true, help_heading = "Global options")]
    pub(crate) json: bool,
}

fn endpoint(text: &str) -> Result<String, String> {
    let has_port = text.contains(':') && !text.ends_with(']');
    let text = if has_port { text.to_owned() } else { format!("{text}:7411") };
    text.parse().map(|node: HostPort| node.to_string())
}

/// Parses a count. Unlike the standard library's error about digits, the error says what is accepted.
fn number<T: FromStr>(text: &str) -> Result<T, &'static str> {
    text.parse().map_err(|_| "must be a whole number, 0 or more, and not too large")
}

/// Parses a number within `bounds`. `error` should state what the number is and what the bounds are.
fn number_within<T: FromStr + PartialOrd>(
    text: &str,
    bounds: impl std::ops::RangeBounds<T>,
    error: &'static str,
) -> Result<T, &'static str> {
    text.parse().ok().filter(|number| bounds.contains(number)).ok_or(error)
}

/// Lets `events --node` take two forms: `HOST:PORT` selects the node to query, and a plain name filters the
/// events by node.
fn endpoint_or_node_name(node: Arg) -> Arg {
    let parse = |text: &str| if text.contains(':') { endpoint(text) } else { Ok(text.to_owned()) };
    let node = node.help("Only events that this node has written; HOST:PORT: send the request there");
    node.help_heading(None).value_name("NAME|HOST:PORT").value_parser(parse).action(ArgAction::Append)
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Verb {
    Init(install::Init),
    Join(install::Join),
    Agent(Agent),
    /// Start a cell of one node in this terminal, for trying covey
    ///
    /// The cell uses a temporary directory and has the image hello:1, an HTTP test server. Ctrl-C stops the containers and
    /// deletes the cell.
    #[command(after_help = "Example: covey dev      and in another terminal: covey nodes")]
    Dev,
    Run(Run),
    Render(Render),
    /// Work with Compose files; `covey run compose.yaml` runs one
    #[command(subcommand, after_help = "Example: covey compose convert compose.yaml")]
    Compose(stack::Compose),
    /// List, stop and remove the jobs of a Compose file together
    #[command(subcommand, after_help = "Examples:\n  covey stack ls\n  covey stack stop shop")]
    Stack(stack::Stack),
    /// Print the JSON Schema of job files, for completion and validation in editors
    #[command(after_help = "Examples:\n  covey schema > job.schema.json\n  covey schema --markdown | less")]
    Schema {
        /// Print a reference of all keys as Markdown
        #[arg(long)]
        markdown: bool,
    },
    #[command(alias = "jobs")]
    Ps(jobs::show::Ps),
    Show(jobs::show::Show),
    /// Show a job: state, versions and tasks
    #[command(after_help = "Examples:\n  covey job web\n  covey job web --show-env")]
    Job {
        /// NAME or OWNER/NAME
        #[arg(value_name = "JOB", value_parser = crate::values::names::parse_job)]
        job: JobName,
        /// Show the environment variables with their values
        #[arg(long)]
        show_env: bool,
    },
    Tasks(Tasks),
    /// Show a task and its history
    #[command(after_help = "Example: covey task web/0")]
    Task {
        /// The task
        #[arg(value_name = "JOB/INDEX")]
        task: TaskName,
    },
    Set(update::Set),
    Diff(update::Diff),
    Trigger(update::Trigger),
    /// Pause a job's update or schedule; running tasks are not affected
    #[command(after_help = "Example: covey pause web")]
    Pause(update::OfJob),
    /// Resume a job's paused or halted update, or its schedule
    ///
    /// Earlier failures of the new version no longer count. Scheduled runs that were due during the pause are
    /// skipped.
    #[command(after_help = "Example: covey resume web")]
    Resume(update::OfJob),
    /// Pass or approve the current stage of an update
    #[command(after_help = "Example: covey promote web")]
    Promote(update::OfJob),
    /// Abort a job's update and roll all tasks back to the old version
    #[command(after_help = "Example: covey abort web")]
    Abort(update::OfJob),
    Rollback(update::Rollback),
    /// List a job's versions with their author, time, changes and outcome
    #[command(after_help = "Example: covey history web")]
    History(update::OfJob),
    Stop(select::Stop),
    Rm(select::Rm),
    Restart(select::Restart),
    Scale(select::Scale),
    Start(select::Start),
    Wait(jobs::wait::Wait),
    Logs(Logs),
    Metrics(alerts::Metrics),
    Exec(attach::Exec),
    Cp(attach::Cp),
    PortForward(attach::PortForward),
    Endpoints(Endpoints),
    Why(observe::why::Why),
    /// Show what a change would do to the tasks of the cell, without making it
    ///
    /// The placer's code runs on a copy of the cell's state until nothing is left to do. It assumes that new tasks become ready and
    /// use their whole limits, and that nothing else happens meanwhile.
    #[command(
        arg_required_else_help = true,
        after_help = "Examples:\n  covey whatif crash n2\n  covey whatif run web.toml\n  covey whatif more web\n  covey whatif --snapshot cell.json drain n2"
    )]
    Whatif {
        /// Use a file from `covey snapshot save`, not an agent. With no command, show what would move or wait
        /// now
        #[arg(long, global = true, value_name = "FILE")]
        snapshot: Option<PathBuf>,
        #[command(subcommand)]
        change: Option<whatif::WhatIf>,
    },
    /// Save and restore the jobs and settings of the cell
    #[command(subcommand, after_help = "Example: covey snapshot save cell.json")]
    Snapshot(backups::Snapshot),
    Events(Events),
    Sql(sql::Sql),
    Export(sql::Export),
    /// List nodes with their state, role and resources
    ///
    /// AVAILABLE is what further batch and free tasks may request: the capacity minus PEAK, minus the memory that the node keeps
    /// free for prod (2 %, at least 64 MiB; `prod_reserve` in --json). Prod tasks are placed by their requests: they may request the
    /// capacity minus the requests of the prod tasks there.
    ///
    /// With -o wide, RESERVED is what the node's tasks are expected to need now, PEAK the predicted maximum of all of them
    /// together, and REQUESTS the sum of their requests.
    #[command(after_help = "Examples:\n  covey nodes\n  covey nodes -o wide")]
    Nodes(Wide),
    /// Check the cell for problems: what is wrong, what it means, and how to fix it
    ///
    /// Asks every node for its connections to the other nodes, version, clock, disk, certificate, ledger position, and the
    /// warnings of its agent. Exits with 1 if something is wrong; notes and hints do not count.
    #[command(after_help = "Example: covey doctor")]
    Doctor,
    /// Set, list and delete alert rules and receivers
    #[command(subcommand, after_help = "Examples:\n  covey alert set alerts.toml\n  covey alert ls")]
    Alert(alerts::Alert),
    Ui(Ui),
    Usage(usage::Usage),
    Top(usage::Top),
    Advise(usage::Advise),
    Label(cell::Label),
    Drain(cell::Drain),
    /// End the drain of a node: it accepts tasks again
    #[command(after_help = "Example: covey undrain n2")]
    Undrain {
        /// Name of the node
        #[arg(value_name = "NODE")]
        name: String,
    },
    Leave(cell::Leave),
    Recover(recovery::Recover),
    Upgrade(Upgrade),
    /// Promote, demote or remove nodes; stop orphaned containers
    #[command(subcommand, after_help = "Examples:\n  covey node rm n3\n  covey node promote w1")]
    Node(cell::Node),
    Cell(cell::Cell),
    Freeze(freeze::Freeze),
    /// End the freeze and resume waiting work
    ///
    /// Scheduled runs that were due during the freeze count as missed. The job's `missed` key decides which
    /// of them still run.
    #[command(after_help = "Example: covey thaw")]
    Thaw,
    Grant(cell::Grant),
    /// List users, or revoke their access
    #[command(subcommand, after_help = "Examples:\n  covey user ls\n  covey user rm ann")]
    User(access::User),
    /// Show and set what an owner's tasks may request
    ///
    /// A job is rejected at submission if its owner's tasks in that band would request more than the quota.
    /// Resources and bands without a quota are unlimited, and the free band needs none. The production and
    /// monitoring bands require a quota or a right (`covey grant`). Reducing a quota or letting it expire
    /// does not stop running tasks.
    #[command(
        subcommand,
        after_help = "Examples:\n  covey quota ls\n  covey quota set ann production cpu=20 memory=64GiB"
    )]
    Quota(access::Quota),
    Audit(access::Audit),
    Token(cell::Token),
    Login(cell::Login),
    /// List the cells that you have logged in to, and select one
    #[command(subcommand, after_help = "Examples:\n  covey context ls\n  covey context use lab")]
    Context(cell::Context),
    /// Load, pull, list and remove images; log in to registries
    #[command(subcommand, after_help = "Examples:\n  covey image ls\n  covey image load app.tar")]
    Image(Image),
    /// List, back up, restore, move and remove the volumes of tasks
    #[command(subcommand, after_help = "Example: covey volume ls")]
    Volume(Volume),
    /// Set, list and delete the secrets that jobs use
    #[command(subcommand, after_help = "Example: covey secret set db-password < password.txt")]
    Secret(secrets::Secret),
    /// Run simulations offline, without an agent
    #[command(subcommand, after_help = "Example: covey simulate overcommit --trace week.csv")]
    Simulate(simulate::Simulate),
}

/// List the tasks of one job, or of all jobs
///
/// Tasks that have ended are shown only with --all, with --json, or if you name a job. A truncated reason
/// ends with …; `covey why` and -o wide show it in full.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey tasks\n  covey tasks web -o wide")]
pub(crate) struct Tasks {
    /// NAME or OWNER/NAME [default: all jobs]
    #[arg(value_name = "JOB", value_parser = crate::values::names::parse_job)]
    pub(crate) job: Option<JobName>,
    /// Only the tasks of jobs with these labels: team=shop,tier!=db
    #[arg(short = 'l', long, value_name = "SELECTOR", conflicts_with = "job")]
    pub(crate) selector: Option<Selector>,
    /// Also list tasks that have ended
    #[arg(short, long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) wide: Wide,
}

#[derive(Debug, Args)]
pub(crate) struct Wide {
    /// Print all columns: wide
    #[arg(short, long, value_name = "FORMAT", value_parser = ["wide"])]
    output: Option<String>,
}

impl Wide {
    pub(crate) fn is_wide(&self) -> bool {
        self.output.is_some()
    }
}

/// List where the ready tasks of a job listen
///
/// A task is listed if its health checks succeed or, if it has none, if its ports accept connections. Other
/// tasks reach the job by its name: `http://web` or `db:5432`. With -f, a line is printed for each change,
/// for a load balancer on a node. With --json, that line contains the job's complete list.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey endpoints web\n  covey endpoints -f --json web")]
pub(crate) struct Endpoints {
    /// NAME or OWNER/NAME [default: all jobs]
    #[arg(value_name = "JOB", value_parser = crate::values::names::parse_job)]
    pub(crate) job: Option<JobName>,
    /// Print changes as they happen
    #[arg(short, long)]
    pub(crate) follow: bool,
}

/// List events of jobs and nodes
///
/// Events are kept for a week, even for deleted jobs and for nodes that are gone.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey events --job web --since 10m\n  covey events web/0 -n 20\n  covey events -f --json",
    mut_arg("node", endpoint_or_node_name)
)]
pub(crate) struct Events {
    /// The same as --job; with an index, the history of one task
    #[arg(value_name = "JOB[/INDEX]", conflicts_with = "job")]
    pub(crate) of: Option<Target>,
    /// Only events of this job: NAME or OWNER/NAME
    #[arg(long, value_name = "JOB", value_parser = crate::values::names::parse_job)]
    pub(crate) job: Option<JobName>,
    #[arg(from_global)]
    pub(crate) node: Vec<String>,
    /// Only events from or about this node, such as reports that it is gone
    #[arg(long, value_name = "NODE")]
    pub(crate) about: Option<String>,
    /// Only newer events: an age (10m) or a time (2026-05-04T12:00:00Z)
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<TimeArg>,
    /// Only older events
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    pub(crate) until: Option<TimeArg>,
    /// Only events of this kind, such as exited, moved or submitted
    #[arg(long, value_name = "KIND")]
    pub(crate) kind: Option<String>,
    /// Only the latest N events [default and maximum: 10000]
    #[arg(short = 'n', long = "tail", value_name = "N")]
    pub(crate) last: Option<u32>,
    /// Print new events as they happen
    #[arg(short, long)]
    pub(crate) follow: bool,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::{Cli, OVERVIEW};

    #[test]
    fn all_verbs_are_on_one_screen() {
        assert!(OVERVIEW.lines().count() <= 40, "{} lines", OVERVIEW.lines().count());
        assert_eq!(OVERVIEW.lines().find(|line| line.chars().count() > 80), None);
        let listed: Vec<&str> = OVERVIEW
            .lines()
            .filter_map(|line| line.strip_prefix("  ")?.split("  ").next())
            .flat_map(|verbs| verbs.split(", "))
            .filter_map(|verb| verb.split(' ').next())
            .collect();
        for verb in Cli::command().get_subcommands().filter(|verb| !verb.is_hide_set()) {
            assert!(listed.contains(&verb.get_name()), "{} is missing", verb.get_name());
        }
    }
}
