//! The commands below the nouns `job`, `task`, `node`, `cell`, `user` and `report`.

use api::documents::node::LogLevel;
use clap::Subcommand;

use super::{
    Agent, Endpoints, Events, Render, Tasks, Upgrade, Wide, access, backups,
    cell::{self, Freeze, recovery},
    jobs::{update, wait::Proceed},
    nodes::{
        install::{Invite, Reach},
        node_values::Capacity,
    },
    observe::{alerts, sql, usage, whatif},
    tasks::attach,
};
use crate::args::jobs::wait_options::effect_options;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Job {
    /// List a job's versions with their author, time, changes and outcome
    #[command(after_help = "Example: covey job history web")]
    History(update::OfJob),
    /// Pause a job's update or schedule; running tasks are not affected
    #[command(after_help = "Example: covey job pause web")]
    #[command(args = effect_options())]
    Pause(update::OfJob),
    /// Resume a job's paused or halted update, or its schedule
    ///
    /// Earlier failures of the new version no longer count. Scheduled runs that were due during the pause are
    /// skipped.
    #[command(after_help = "Example: covey job resume web")]
    Resume(Proceed),
    /// Pass or approve the current stage of an update
    #[command(after_help = "Example: covey job promote web")]
    Promote(Proceed),
    /// Abort a job's update and roll all tasks back to the old version
    #[command(after_help = "Example: covey job abort web")]
    Abort(Proceed),
    Trigger(update::Trigger),
    Endpoints(Endpoints),
    Render(Box<Render>),
    /// Print the JSON Schema of job files, for completion and validation in editors
    #[command(
        after_help = "Examples:\n  covey job schema > job.schema.json\n  covey job schema --markdown | less"
    )]
    Schema {
        /// Print a reference of all keys as Markdown
        #[arg(long)]
        markdown: bool,
    },
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Task {
    Ls(Tasks),
    #[command(args = effect_options())]
    Cp(attach::Cp),
    PortForward(attach::PortForward),
    Metrics(alerts::Metrics),
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Node {
    /// List nodes with their state, role and resources
    ///
    /// AVAILABLE is what further batch and free tasks may request: the capacity minus PEAK, minus the memory that the node keeps
    /// free for prod (2 %, at least 64 MiB; `prod_reserve` in --json). Prod tasks are placed by their requests: they may request the
    /// capacity minus the requests of the prod tasks there.
    ///
    /// With -o wide, RESERVED is what the node's tasks are expected to need now, PEAK the predicted maximum of all of them
    /// together, and REQUESTS the sum of their requests.
    #[command(after_help = "Examples:\n  covey node ls\n  covey node ls -o wide")]
    Ls(Wide),
    /// Show a node's state, address, resources and labels
    #[command(after_help = "Example: covey node show n1")]
    Show {
        /// Name of the node
        #[arg(value_name = "NODE")]
        name: String,
    },
    #[command(args = effect_options())]
    Label(cell::Label),
    Drain(cell::Drain),
    /// End the drain of a node: it accepts tasks again
    #[command(after_help = "Example: covey node undrain n2")]
    #[command(args = effect_options())]
    Undrain {
        /// Name of the node
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Remove a node that is gone, and revoke its certificate
    ///
    /// Use this for a node that will not come back. Its name becomes free, and its key is never accepted
    /// again. The command fails for a node that is alive; run `covey node leave` on that node instead. If a node
    /// is compromised, --force removes it immediately: the other nodes reject it, and its tasks are placed
    /// elsewhere. If it was a full node, run `covey cell rotate` afterwards.
    ///
    /// Tasks with volumes on the node keep waiting until you restore their backups or let them start empty.
    /// A task with `copies = 2` fails over instead, if its other copy is in sync.
    #[command(after_help = "Examples:\n  covey node rm n3\n  covey node rm n3 --force")]
    #[command(args = effect_options())]
    Rm {
        /// Name of the node
        #[arg(value_name = "NODE")]
        name: String,
        /// Even if the node is alive
        #[arg(long)]
        force: bool,
    },
    /// Stop this node's tasks, because its machine is about to shut down
    ///
    /// The packaged systemd unit runs this command at every reboot and power-off, so you need it only with another service
    /// manager. Every container gets its stop signal and its grace period. Tasks without data move to other nodes, and all
    /// others start here again after the boot. The node accepts no tasks until its agent starts again. The command needs no
    /// other node, and does not power the machine off.
    #[command(after_help = "Example: covey node shutdown")]
    #[command(args = effect_options())]
    Shutdown,
    /// Make a worker a full node
    ///
    /// The node gets the whole ledger and may vote, and its root user becomes an admin of the cell. Its agent
    /// restarts, but its tasks keep running.
    #[command(after_help = "Example: covey node promote w1")]
    #[command(args = effect_options())]
    Promote {
        /// Name of the worker
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Make a full node a worker
    ///
    /// The node gives up its vote and deletes its copies of the ledger, the cell's authority, registry
    /// passwords, the audit log and the history. Its agent restarts, but its tasks keep running. A
    /// compromised node could keep all this data, so remove it with `covey node rm --force` instead.
    #[command(after_help = "Example: covey node demote n3")]
    #[command(args = effect_options())]
    Demote {
        /// Name of the node
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Set the maximum capacity of a worker
    ///
    /// The cell records the capacity from a worker's first report, and ignores higher values that the worker
    /// reports later.
    #[command(after_help = "Example: covey node capacity w1 cpu=8,memory=32GiB")]
    #[command(args = effect_options())]
    Capacity {
        /// Name of the worker
        #[arg(value_name = "NODE")]
        name: String,
        /// The resources to change
        #[arg(value_name = "cpu=…,memory=…")]
        capacity: Capacity,
    },
    /// Stop orphaned containers on a node's host
    ///
    /// A container is orphaned when the data directory of its node was deleted, or belongs to another node now. `covey cell doctor`
    /// lists them. An agent that starts in that directory stops them at once, other agents of the host after ten to twenty
    /// minutes. Containers of other agents (another cell, `covey dev`) are not touched, even if those agents do not run.
    #[command(after_help = "Examples:\n  covey node prune\n  covey node prune n3")]
    #[command(args = effect_options())]
    Prune {
        /// Name of the node [default: the node that receives the request]
        #[arg(value_name = "NODE")]
        name: Option<String>,
    },
    /// Change how much a node's agent logs, for 30 minutes
    ///
    /// After that time, or when it restarts, the agent returns to its configured level.
    #[command(after_help = "Example: covey node log-level n2 debug")]
    #[command(args = effect_options())]
    LogLevel {
        /// Name of the node
        #[arg(value_name = "NODE")]
        name: String,
        /// The level: info or debug
        #[arg(value_name = "LEVEL", value_parser = cell::parse_log_level)]
        level: LogLevel,
    },
    #[command(args = effect_options())]
    Leave(cell::Leave),
    #[command(args = effect_options())]
    Invite(Invite),
    #[command(args = effect_options())]
    Reach(Reach),
    Agent(Box<Agent>),
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Cell {
    /// Show the cell's placer, voters and settings, and how many nodes it can lose
    #[command(after_help = "Example: covey cell show")]
    Show,
    /// Check the cell for problems: what is wrong, what it means, and how to fix it
    ///
    /// Asks every node for its connections to the other nodes, version, clock, disk, certificate, ledger position, and the
    /// warnings of its agent. Exits with 1 if something is wrong; notes and hints do not count.
    #[command(after_help = "Example: covey cell doctor")]
    Doctor,
    #[command(args = effect_options())]
    Token(cell::Token),
    /// Save and restore the jobs and settings of the cell
    #[command(subcommand, after_help = "Example: covey cell snapshot save cell.json")]
    Snapshot(backups::Snapshot),
    #[command(args = effect_options())]
    Upgrade(Upgrade),
    /// Change settings of the cell
    ///
    /// lost-after: the time between a node's failure and the replacement of its tasks on other nodes; 100ms
    /// to 24h, default 1s. A longer time avoids moves after brief network failures, and a shorter one
    /// restores tasks sooner.
    ///
    /// range: the private /16 network from which tasks get their addresses, such as 10.61.0.0/16. Change it if
    /// it overlaps a network that your nodes use. Running tasks keep their addresses until they restart.
    ///
    /// trusted-proxies: the networks of the CDNs or load balancers in front of the proxy, separated by commas.
    /// Changing them restarts the proxy.
    ///
    /// logs, logs-headers: the URL of a receiver for OTLP over HTTP, which gets the logs of all tasks, and the name
    /// of a secret with HTTP headers for it, one per line. An empty URL turns forwarding off. If you change the
    /// URL, set the headers again.
    ///
    /// Few cells need the remaining settings.
    ///
    /// acme, acme-ca: the URL of the ACME server that issues certificates for domains (default: Let's
    /// Encrypt), and a PEM file with the CA of that server's own certificate (default: the CAs that the node
    /// trusts). An empty value restores the default.
    ///
    /// proxy-image: an image with Caddy 2.11 or newer, for the proxy that serves domains; default:
    /// caddy:2.11.4-alpine, pinned by digest.
    ///
    /// build-image, git-image: an image with buildah and a shell, for builds in the cell (default:
    /// quay.io/buildah/stable:v1.46.1), and one with git and ssh, for `covey stack follow` (default:
    /// docker.io/alpine/git:v2.54.0).
    ///
    /// brake-nodes, brake-rate: if brake-nodes nodes (default 6) are lost within a minute, only brake-rate of
    /// their tasks (default 20) are replaced per second.
    ///
    /// rebalance-after: how long a node that has joined or returned must be available before tasks move to restore
    /// the spread of their jobs; default 30s.
    #[command(after_help = "Example: covey cell set lost-after=5s")]
    #[command(args = effect_options())]
    Set {
        /// The setting and its new value
        #[arg(value_name = "KEY=VALUE", required = true)]
        settings: Vec<cell::Setting>,
    },
    #[command(args = effect_options())]
    Rotate(cell::Rotate),
    /// Print the root certificate that clients need for the cell's internal domains
    ///
    /// The cell issues the certificates for names such as app.localhost and wiki.internal itself. Add this root to the
    /// trust store of your browser or system. It is not valid for public names.
    #[command(after_help = "Example: covey cell ca > covey-sites.crt")]
    Ca,
    /// List the cells that you have logged in to, or select the one that commands go to
    #[command(
        after_help = "Examples:\n  covey cell context\n  covey cell context lab\n  covey cell context local"
    )]
    Context {
        /// The context to select; `local` is this machine's agent
        name: Option<String>,
        /// Remember this owner for the stacks of Compose files; your own name forgets it
        #[arg(long, value_name = "OWNER", requires = "name", value_parser = crate::args::cell::parse_user_name)]
        owner: Option<String>,
    },
    /// Set, list and delete alert rules and receivers
    #[command(
        subcommand,
        after_help = "Examples:\n  covey cell alert set alerts.toml\n  covey cell alert ls"
    )]
    Alert(alerts::Alert),
    #[command(args = effect_options())]
    Freeze(Freeze),
    /// End the freeze and resume waiting work
    ///
    /// Scheduled runs that were due during the freeze count as missed. The job's `missed` key decides which
    /// of them still run.
    #[command(after_help = "Example: covey cell thaw")]
    #[command(args = effect_options())]
    Thaw,
    #[command(args = effect_options())]
    Recover(recovery::Recover),
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum User {
    /// Add a user, and print their login command and their link to the web page
    ///
    /// Send both privately: each lets anybody log in under this name, once within a day. A user may change their own
    /// jobs, and an admin may change everything. Repeat the command to let an existing user log in again.
    #[command(
        after_help = "Examples:\n  covey user add ann\n  covey user add bob --admin\n  covey user add eve --read-only"
    )]
    #[command(args = effect_options())]
    Add {
        /// Name of the user
        #[arg(value_name = "NAME", value_parser = cell::parse_user_name)]
        name: String,
        /// Make the user an admin
        #[arg(long)]
        admin: bool,
        /// Let the user see every job and log, but change nothing
        #[arg(long, conflicts_with = "admin")]
        read_only: bool,
    },
    /// List the users and admins, and their rights
    #[command(after_help = "Example: covey user ls")]
    Ls,
    /// Revoke a user's access
    ///
    /// The user's requests are rejected from now on, whichever certificate they use, and their open requests
    /// are closed. Their jobs keep running. The name cannot be reused while it has jobs, volumes or a quota.
    ///
    /// You can also remove a team that owns nothing any more, which frees its name for a new team.
    #[command(after_help = "Examples:\n  covey user rm ann\n  covey user rm ann --login 3f9a2c")]
    #[command(args = effect_options())]
    Rm {
        /// Name of the user
        #[arg(value_name = "USER")]
        name: String,
        /// Revoke only the login or browser with this id (see `covey user ls`), such as a lost laptop's
        #[arg(long, value_name = "ID")]
        login: Option<String>,
    },
    #[command(args = effect_options())]
    Grant(cell::Grant),
    /// Show and set how much users and teams may use
    ///
    /// A job is rejected at submission if its owner's tasks in that band would request more than the quota.
    /// Resources and bands without a quota are unlimited, and the free band needs none. The production and
    /// monitoring bands require a quota or a right (`covey user grant`). Reducing a quota or letting it expire
    /// does not stop running tasks.
    ///
    /// Owners also have default quotas for their jobs, their backups, and what they use on each node.
    #[command(
        subcommand,
        after_help = "Examples:\n  covey user quota ls\n  covey user quota set ann production cpu=20 memory=64GiB"
    )]
    Quota(access::Quota),
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Report {
    Events(Events),
    Top(usage::Top),
    Usage(usage::Usage),
    Advise(usage::Advise),
    Whatif(whatif::WhatIf),
    Audit(access::Audit),
    Sql(sql::Sql),
    Export(sql::Export),
}
