//! The command-line arguments: verbs, options, and the texts of `--help`.
//!
//! With `defer = true` clap builds only the arguments of the verb that is used. A doc comment on a struct of arguments then replaces
//! the summary of its verb.

pub(crate) mod access;
pub(crate) mod backups;
pub(crate) mod cell;
pub(crate) mod completion;
pub(crate) mod compose;
pub(crate) mod contexts;
pub(crate) mod help;
pub(crate) mod jobs;
pub mod nodes;
pub(crate) mod nouns;
pub(crate) mod observe;
pub(crate) mod short_forms;
pub(crate) mod suggestions;
pub(crate) mod tasks;
pub mod values;
pub(crate) mod volumes;

use std::{path::PathBuf, str::FromStr};

use api::{JobName, selector::Selector};
use clap::{Arg, ArgAction, Args, Parser, Subcommand};

use self::{
    access::Secret,
    jobs::{select, update, wait_options::effect_options},
    nodes::install,
    tasks::attach,
    values::{address::HostPort, names::Target, times::TimeArg},
};

pub use self::nodes::agent::Agent;
pub(crate) use self::{
    cell::upgrades::Upgrade,
    jobs::{render::Render, run::Run},
    observe::ui::Ui,
    tasks::logs::Logs,
    volumes::Volume,
};

/// The text of `covey --help`, which must list each [`Verb`]. It fits a terminal of 80 columns and 40 lines.
const OVERVIEW: &str = "\
covey runs services and batch jobs in containers on a cluster of machines.
Everyday commands
  up          Deploy a Compose file; `covey compose` takes Docker's syntax
  run         Deploy a job file, or run an image or a service once (also: apply)
  ps          List jobs with their state and address (also: ls, status)
  show        Show a job, task or stack in detail (also: describe, inspect)
  logs        Print or follow logs
  exec        Run a command in a running task
  why         Explain what is wrong, and how to fix it
  diff        Show what `run` would change
  set         Change single values of a job
  scale       Change the number of tasks
  restart     Restart jobs or tasks
  rollback    Return to an earlier version
  start       Start stopped jobs or tasks
  stop        Stop jobs or tasks
  rm          Remove jobs or stacks (also: down)
  wait        Wait until jobs have settled
  ui          Open the cell in a browser
Setup
  dev         Try covey: start a cell of one node in this terminal
  init        Create a cell on this machine, or on another one through ssh
  join        Add this machine to a cell, or other machines through ssh
  login       Log in to a cell from another machine
  version     Print the version
  completion  Set up tab completion for bash, zsh or fish
Management commands
  job         Manage the updates, schedules and files of jobs
  stack       Show stacks and their releases
  env         List and change the variables of a stack
  task        List tasks, copy their files, and forward their ports
  node        List, label, drain and remove nodes
  cell        Check, configure, back up and upgrade the cell; create tokens
  image       Load, pull and remove images
  volume      List, back up, restore and move volumes
  secret      Set, list and delete secrets
  user        Add users, and manage their rights and quotas
  report      Show events, resource usage and forecasts
Global options: -c CONTEXT, --json, --node HOST:PORT, --socket PATH
`covey COMMAND --help` has examples. Exit codes: 0 success, 1 failure, 2 usage.
";

/// Services and batch jobs in containers on a cluster of machines.
#[derive(Debug, Parser)]
#[command(name = "covey", version, override_help = OVERVIEW, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) verb: Verb,
    // The values of `effect_options`, which no verb has a field for.
    #[arg(skip)]
    pub(crate) waiting: jobs::wait_options::WaitOptions,
}

#[derive(Debug, Args)]
pub(crate) struct Global {
    /// Agent socket [default: $COVEY_SOCKET or /run/covey/agent.sock]
    #[arg(long, global = true, help_heading = "Global options", value_name = "PATH")]
    pub(crate) socket: Option<PathBuf>,
    /// Send the request to this node (default port 7411), as the user of `covey login`
    #[arg(long, global = true, help_heading = "Global options", value_name = "HOST:PORT", value_parser = endpoint)]
    pub(crate) node: Option<String>,
    /// Use the cell of this context [default: $COVEY_SERVER, or the selected context]
    #[arg(short, long, global = true, help_heading = "Global options", value_name = "CONTEXT")]
    pub(crate) context: Vec<String>,
    /// Print only one JSON document (with -f one per line)
    #[arg(long, global = true, help_heading = "Global options")]
    pub(crate) json: bool,
}

pub(crate) fn endpoint(text: &str) -> Result<String, String> {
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
    Up(Box<jobs::up::Up>),
    #[command(visible_aliases = ["apply"])]
    Run(Box<Run>),
    #[command(visible_aliases = ["ls", "status"])]
    Ps(jobs::show::Ps),
    #[command(visible_aliases = ["describe", "inspect"])]
    Show(jobs::show::Show),
    Logs(Logs),
    Exec(attach::Exec),
    Why(observe::why::Why),
    Diff(update::Diff),
    Set(update::Set),
    Scale(select::Scale),
    Restart(select::Restart),
    Rollback(update::Rollback),
    Start(select::Start),
    Stop(select::Stop),
    #[command(visible_aliases = ["down"])]
    Rm(select::Rm),
    Wait(jobs::wait::Wait),
    Ui(Ui),
    /// Start a cell of one node in this terminal, for trying covey
    ///
    /// The cell uses a temporary directory and has the image hello:1, an HTTP test server. Ctrl-C stops the containers and
    /// deletes the cell.
    #[command(after_help = "Example: covey dev      and in another terminal: covey node ls")]
    Dev,
    Init(install::Init),
    Join(install::Join),
    Login(cell::Login),
    /// Print the version of this program
    ///
    /// `covey node ls` shows the versions of the cell's agents.
    #[command(after_help = "Example: covey version")]
    Version,
    /// Print the script that sets up tab completion in a shell
    ///
    /// The shell then completes commands, options, and the names of jobs, stacks, tasks and nodes. Add the line
    /// for your shell to its startup file. In zsh, put it after `compinit`. The Debian package already installs
    /// these scripts.
    #[command(
        after_help = "Examples:\n  source <(covey completion bash)\n  source <(covey completion zsh)\n  covey completion fish | source"
    )]
    Completion {
        /// Your shell
        shell: completion::Shell,
    },
    /// Manage the updates, schedules and files of jobs
    #[command(subcommand, after_help = "Examples:\n  covey job history web\n  covey job render compose.yaml")]
    Job(nouns::Job),
    /// Show stacks and their releases
    ///
    /// Everyday commands such as `covey stop` and `covey rm` also accept the name of a stack.
    #[command(subcommand, after_help = "Example: covey stack ls")]
    Stack(jobs::stack::Stack),
    /// List and change the variables that the cell keeps for a stack
    #[command(subcommand, after_help = "Examples:\n  covey env ls\n  covey env set LOG_LEVEL=debug")]
    Env(jobs::env::Env),
    /// List tasks, copy their files, and forward their ports
    #[command(subcommand, after_help = "Examples:\n  covey task ls web\n  covey task cp web/0:/tmp .")]
    Task(nouns::Task),
    /// List, label, drain and remove nodes
    #[command(subcommand, after_help = "Examples:\n  covey node ls\n  covey node drain n2")]
    Node(nouns::Node),
    /// Check, configure, back up and upgrade the cell
    #[command(subcommand, after_help = "Examples:\n  covey cell show\n  covey cell doctor")]
    Cell(nouns::Cell),
    /// Load, pull, list and remove images; log in to registries
    #[command(subcommand, after_help = "Examples:\n  covey image ls\n  covey image load app.tar")]
    Image(Image),
    /// List, back up, restore, move and remove the volumes of tasks
    #[command(subcommand, after_help = "Example: covey volume ls")]
    Volume(Volume),
    /// Set, list and delete the secrets that jobs use
    #[command(subcommand, after_help = "Example: covey secret set db-password < password.txt")]
    Secret(Secret),
    /// Add users, and manage their rights and quotas
    #[command(subcommand, after_help = "Examples:\n  covey user add ann\n  covey user ls")]
    User(nouns::User),
    /// Show events, resource usage and forecasts
    #[command(subcommand, after_help = "Examples:\n  covey report events web\n  covey report top")]
    Report(nouns::Report),
}

/// List the tasks of a job, of a stack, or of all jobs
///
/// Tasks that have ended are shown only with --all, with --json, or if you name a job. A truncated reason
/// ends with …; `covey why` and -o wide show it in full.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey task ls\n  covey task ls web -o wide")]
pub(crate) struct Tasks {
    /// A job or a stack, as NAME or OWNER/NAME [default: all jobs]
    #[arg(value_name = "JOB", value_parser = values::names::parse_job)]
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
#[command(after_help = "Examples:\n  covey job endpoints web\n  covey job endpoints -f --json web")]
pub(crate) struct Endpoints {
    /// NAME or OWNER/NAME [default: all jobs]
    #[arg(value_name = "JOB", value_parser = values::names::parse_job)]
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
    after_help = "Examples:\n  covey report events web --since 10m\n  covey report events web/0 -n 20\n  covey report events -f --json",
    mut_arg("node", endpoint_or_node_name)
)]
pub(crate) struct Events {
    /// Only events of this job or task
    #[arg(value_name = "JOB[/INDEX]", conflicts_with = "job")]
    pub(crate) of: Option<Target>,
    /// The same as the argument JOB
    #[arg(long, hide = true, value_name = "JOB", value_parser = values::names::parse_job)]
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

// `covey image`.

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Image {
    /// Send an image from Docker, Podman or an archive to the cell
    ///
    /// Only the layers that the cell lacks are transferred. If a push is interrupted, repeat it within an hour to
    /// continue after the last complete layer. The image is private: other users cannot run it.
    #[command(after_help = "Examples:\n  covey image push app:2\n  covey image push app.tar --name app:2")]
    #[command(args = effect_options())]
    Push {
        /// The name of a local image, the path of an OCI or Docker archive, or - for standard input
        #[arg(value_name = "IMAGE")]
        source: String,
        /// Name of the image in the cell [default: its own name]
        #[arg(long, value_name = "REF")]
        name: Option<String>,
    },
    /// Load an image from a file: an OCI layout (directory or tar) or a `docker save` archive
    ///
    /// If you are an admin, this shares the image: every user can run it and read its files.
    #[command(after_help = "Example: covey image load app.tar")]
    #[command(args = effect_options())]
    Load {
        /// The file or directory, or - for an archive on standard input
        file: PathBuf,
        /// Name of the image [default: the name in the file]
        #[arg(long, value_name = "REF")]
        name: Option<String>,
    },
    /// Pull an image from its registry, or update it to what the tag means now
    ///
    /// One node pulls the image, and takes layers from other nodes that have them; others keep copies. The default registry is
    /// docker.io; a registry on this machine (localhost:PORT) is used without TLS. An interrupted pull is resumed by the next
    /// one. Images of jobs are pulled automatically.
    #[command(
        after_help = "Examples:\n  covey image pull nginx:1.27\n  covey image pull registry.example.org/team/app:2"
    )]
    #[command(args = effect_options())]
    Pull {
        /// Name of the image
        #[arg(value_name = "REF")]
        reference: String,
    },
    /// Store the credentials of a registry on all nodes
    ///
    /// Each node keeps them in registries.json in its data directory, unencrypted and readable only by root.
    /// Nodes that join later get them too. Credentials for a single machine belong in
    /// /etc/covey/registries.json, in the format of Docker's config.json. Credentials stored by this command
    /// are tried first.
    #[command(
        after_help = "Example: covey image login registry.example.org --user ci --password-stdin < password"
    )]
    #[command(args = effect_options())]
    Login {
        /// Host name of the registry, with its port if it has one
        registry: String,
        /// User name
        #[arg(long, value_name = "USER")]
        user: String,
        /// Read the password from standard input (other users can see a command line)
        #[arg(long, required = true)]
        password_stdin: bool,
    },
    /// Delete the credentials of a registry from all nodes
    #[command(after_help = "Example: covey image logout registry.example.org")]
    #[command(args = effect_options())]
    Logout {
        /// Host name of the registry, as at the login
        registry: String,
    },
    /// List images and the nodes that have them
    #[command(after_help = "Example: covey image ls")]
    Ls,
    /// Remove unused images from all nodes
    ///
    /// An image is in use while a running or stopped job names it, a task runs from it, or it is being
    /// transferred. The images of each stack's current and previous release are in use too. Nodes also
    /// remove unused images automatically after seven days, and remove the least recently used ones when the
    /// disk is more than 85 % full (see `collect` in the agent's configuration). An image that was loaded
    /// from a file cannot be pulled again, so only --loaded or `covey image rm` removes it.
    #[command(after_help = "Example: covey image prune")]
    #[command(args = effect_options())]
    Prune {
        /// Also remove unused images that were loaded from files or built by `covey run`
        #[arg(long)]
        loaded: bool,
    },
    /// Remove an image
    ///
    /// Tasks that run from it continue.
    #[command(after_help = "Example: covey image rm app:1")]
    #[command(args = effect_options())]
    Rm {
        /// Name of the image
        #[arg(value_name = "REF")]
        reference: String,
    },
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::{Cli, OVERVIEW};

    #[test]
    fn all_verbs_are_on_one_screen() {
        assert!(OVERVIEW.lines().count() <= 40, "{} lines", OVERVIEW.lines().count());
        assert_eq!(OVERVIEW.lines().find(|line| line.chars().count() > 80), None);
        let listed: Vec<&str> =
            OVERVIEW.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).collect();
        let covey = Cli::command();
        let declared: Vec<&str> = covey.get_subcommands().map(|verb| verb.get_name()).collect();
        assert_eq!(listed, declared);
    }
}
