//! The commands below the nouns `job`, `task`, `node`, `cell`, `user` and `report`.

use clap::Subcommand;

use super::{
    Agent, Endpoints, Events, Render, Tasks, Upgrade, Wide, access, backups,
    cell::{self, freeze, recovery},
    jobs::{update, wait::Proceed},
    nodes::install::Invite,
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
    Render(Render),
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
    #[command(flatten)]
    Manage(cell::Node),
    #[command(args = effect_options())]
    Leave(cell::Leave),
    #[command(args = effect_options())]
    Invite(Invite),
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
    #[command(flatten)]
    Manage(cell::CellVerb),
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
    },
    /// Set, list and delete alert rules and receivers
    #[command(
        subcommand,
        after_help = "Examples:\n  covey cell alert set alerts.toml\n  covey cell alert ls"
    )]
    Alert(alerts::Alert),
    #[command(args = effect_options())]
    Freeze(freeze::Freeze),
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
    #[command(flatten)]
    Manage(access::User),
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
