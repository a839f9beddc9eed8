//! Verbs about the cell: its nodes, settings, users and tokens, and logins.

pub(crate) mod freeze;
pub(crate) mod recovery;
pub(crate) mod upgrades;

use api::documents::node::LogLevel;
use clap::{Args, Subcommand};
use ledger::{Role, access::grants::RIGHTS};
use model::network::Ipv4Net;

use super::access::TokenVerb;
use crate::args::{
    jobs::wait_options::{WAIT_FOR_EFFECT, effect_options},
    values::{names::LabelChange, times::DurationArg},
};

/// Create a token for joining nodes, or for CI
///
/// Prints only the token on stdout. The cell stores only a hash, so the token cannot be shown again. Anybody
/// who has the token can use it until it expires or is used up.
///
/// A node joins with `covey join HOST --token …`. A `worker` is a less trusted node: it gets only what its own tasks need,
/// and never votes. To let a person log in, use `covey user add`.
///
/// An `api` token lets a program change the jobs of one owner or stack, until the token expires or you revoke it.
/// The program needs no login: it sets `COVEY_TOKEN` to the token, and `COVEY_SERVER` to the address of a node.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey cell token > token                      then on the machine that joins:\n  \
                  covey join n1 --token @token\n  covey cell token --role api --name ci --stack shop\n  \
                  covey cell token ls                           tokens that can still be used",
    args_conflicts_with_subcommands = true
)]
pub(crate) struct Token {
    #[command(subcommand)]
    pub(crate) verb: Option<TokenVerb>,
    /// Role that the token gives
    #[arg(long, value_name = "node|worker|api", default_value = "node", value_parser = parse_role)]
    pub(crate) role: TokenRole,
    /// Name of an API token
    #[arg(long, value_name = "NAME", required_if_eq_any = [("role", "user"), ("role", "admin"), ("role", "api")], value_parser = parse_user_name)]
    pub(crate) name: Option<String>,
    /// Time until the token expires; by default, an API token lasts 365d
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "1h",
        default_value_if("metrics", "true", "365d"),
        default_value_if("role", "api", "365d"),
        default_value_if("role", "user", "24h"),
        default_value_if("role", "admin", "24h")
    )]
    pub(crate) ttl: DurationArg,
    /// Number of uses, 1 to 10000 [default: 100]
    #[arg(long, value_name = "N", value_parser = parse_uses, allow_negative_numbers = true)]
    pub(crate) uses: Option<u32>,
    /// A token that may only read /metrics of all agents, for Prometheus; it lasts a year by default
    #[arg(long, conflicts_with_all = ["role", "name", "uses"])]
    pub(crate) metrics: bool,
    /// User or team for which an API token acts [default: you]
    #[arg(long, value_name = "OWNER", value_parser = parse_user_name)]
    pub(crate) owner: Option<String>,
    /// Limit an API token to this stack of its owner
    #[arg(long, value_name = "STACK", value_parser = parse_user_name)]
    pub(crate) stack: Option<String>,
    /// Give an API token a right that its jobs need; may be repeated
    #[arg(long, value_name = "RIGHT")]
    pub(crate) grant: Vec<String>,
}

/// The value of `--role`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TokenRole {
    /// The token admits a node with this role. `user` and `admin` remain for scripts that predate `covey user add`.
    Member(Role),
    Api,
}

fn parse_uses(text: &str) -> Result<u32, &'static str> {
    super::number_within(text, 1..=10_000, "must be a number of uses from 1 to 10000")
}

impl Token {
    pub(crate) fn uses(&self) -> u32 {
        self.uses.unwrap_or(match self.role {
            TokenRole::Member(Role::Node | Role::Worker) => 100,
            TokenRole::Member(Role::User | Role::Admin) | TokenRole::Api => 1,
        })
    }
}

/// Log in to a cell with a token
///
/// Stores the credentials as a context and selects it: from then on every command goes to a node of that cell. The private key
/// is created on this machine and never leaves it. The certificate is valid for 90 days.
///
/// The context is named after the cell, unless you choose a name with -c.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey user add ann                           as an admin: print the login command\n  \
                  covey login --node n1:7411 --token @token    on this machine: log in\n  \
                  covey cell context local                     use this machine's agent again"
)]
pub(crate) struct Login {
    /// Login token, or @FILE to read it from a file [default: $COVEY_TOKEN]
    #[arg(long, value_name = "TOKEN")]
    pub(crate) token: Option<String>,
    // The value of the global option `-c`.
    #[arg(skip)]
    pub(crate) context: Option<String>,
}

pub(crate) fn parse_context_name(text: &str) -> Result<String, String> {
    if model::job::name::is_label(text) && text != crate::context::LOCAL {
        Ok(text.to_owned())
    } else {
        Err("must be a lower-case letter, then lower-case letters, digits and -, and not `local`".into())
    }
}

fn parse_role(text: &str) -> Result<TokenRole, String> {
    if text == "api" {
        return Ok(TokenRole::Api);
    }
    serde_json::from_value(text.into())
        .map(TokenRole::Member)
        .map_err(|_| "must be node, worker, user, admin or api".into())
}

pub(super) fn parse_user_name(text: &str) -> Result<String, String> {
    if model::job::name::is_label(text) {
        Ok(text.to_owned())
    } else {
        Err("must be a lower-case letter, then lower-case letters, digits and -, at most 63 characters"
            .into())
    }
}

/// Grant or revoke rights of a user
///
/// Rights are checked when a job is submitted. Admins have all rights. `covey user ls` shows who has which rights.
#[derive(Debug, Args)]
#[command(after_help = grant_help())]
pub(crate) struct Grant {
    /// Name of a user that has logged in
    pub(crate) user: String,
    /// Rights to grant
    #[arg(value_name = "RIGHT", required_unless_present = "revoke")]
    pub(crate) rights: Vec<String>,
    /// Right to revoke; may be repeated
    #[arg(long, value_name = "RIGHT")]
    pub(crate) revoke: Vec<String>,
}

/// Builds the help text for `covey user grant`, with examples and the list of rights.
fn grant_help() -> String {
    let rights: String = RIGHTS.iter().map(|(right, text)| format!("  {right:<24}{text}\n")).collect();
    let examples = "covey user grant ann host.path:/etc/ssl kernel.cap.net_admin\n  covey user grant robot jobs:shop\n  covey \
                    user grant ann --revoke admin.jobs";
    let mut verbs = String::new();
    for (who, names) in api::calls::access_table() {
        let lines: Vec<String> = names.chunks(6).map(|names| names.join(", ")).collect();
        verbs += &format!("  {who}:\n    {}\n", lines.join(",\n    "));
    }
    format!("Examples:\n  {examples}\n\nRights:\n{rights}\nWho may use which verb:\n{verbs}")
}

/// Set or remove labels of a node, for `require`, `prefer` and `spread` of jobs
///
/// These labels persist over restarts of the agent, and override the labels that the agent declares (`covey node agent --label`).
/// Declared labels can only be removed in the agent's own options.
///
/// taint=NAME dedicates the node to jobs with `tolerate = ["NAME"]`. Other system jobs leave it; other tasks stay until they
/// are replaced, or the node is drained.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey node label n1 rack=r1 disk=ssd\n  covey node label n1 disk-")]
pub(crate) struct Label {
    /// Name of the node
    // The field cannot be called `node`: that is the global option --node.
    #[arg(value_name = "NODE")]
    pub(crate) name: String,
    /// KEY=VALUE sets a label, KEY- removes it
    #[arg(value_name = "KEY=VALUE|KEY-", required = true)]
    pub(crate) labels: Vec<LabelChange>,
}

/// Move a node's tasks to other nodes, and place no new ones on it
///
/// Tasks move within the `max_unavailable` of their jobs, and only when another node has a place for them. The command returns
/// when the drain has begun, and says what blocks it; with --wait, when no task is left on the node. `covey node ls` shows the
/// same. `covey node undrain` cancels the drain and its deadline.
///
/// With --deadline, running batch tasks stay on the node, so that they can finish.
/// At the deadline all remaining tasks are stopped, with their grace periods, and wait for a place. A task with volumes
/// waits for this node, unless you give --move-volumes. A task with `copies = 2` moves to its other copy as soon as that is
/// in sync.
///
/// A node that is a voter keeps its vote if no other node can take it; the command then says what shutting the node down would
/// mean.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey node drain n2 --wait\n  covey node drain n2 --move-volumes --wait\n  covey node drain n2 --deadline 10m"
)]
pub(crate) struct Drain {
    /// Name of the node
    #[arg(value_name = "NODE")]
    pub(crate) name: String,
    /// Stop tasks that have not moved after this time [default: earlier deadline, if any]
    #[arg(long, value_name = "DURATION")]
    pub(crate) deadline: Option<DurationArg>,
    /// Before draining, run `covey volume move` for each task that has volumes on the node
    #[arg(long)]
    pub(crate) move_volumes: bool,
    /// Show the progress, and return when no task is left on the node
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait; the drain continues after it [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "wait")]
    pub(crate) timeout: Option<DurationArg>,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Node {
    /// Remove a node that is gone, and revoke its certificate
    ///
    /// Use this for a node that will not come back. Its name becomes free, and its key is never accepted
    /// again. The command fails for a node that is alive; run `covey node leave` on that node instead. If a node
    /// is compromised, --force removes it immediately: the other nodes reject it, and its tasks are placed
    /// elsewhere. If it has ever been a voter, run `covey cell rotate` afterwards.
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
        capacity: super::nodes::node_values::Capacity,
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
        #[arg(value_name = "LEVEL", value_parser = parse_log_level)]
        level: LogLevel,
    },
}

fn parse_log_level(text: &str) -> Result<LogLevel, String> {
    serde_json::from_value(text.into()).map_err(|_| "must be info or debug".into())
}

/// Remove this node from its cell
///
/// Run it on the node itself. The node's tasks move to other nodes, one at a time for each job, and its vote goes to another
/// node. Then the cell removes the node, and its agent ends. The data directory keeps the images; the next agent that uses it
/// is a new node, which can join any cell.
///
/// The command waits until all tasks have moved, or until --deadline. If you interrupt it, the node stays drained; `covey
/// node undrain` ends that. A node that was removed by `covey node rm` and has come back can leave without the cell.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey node leave\n  covey node leave --deadline 5m")]
pub(crate) struct Leave {
    /// Stop tasks that have not moved after this time [default: none]
    #[arg(long, value_name = "DURATION")]
    pub(crate) deadline: Option<DurationArg>,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum CellVerb {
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
        settings: Vec<Setting>,
    },
    #[command(args = effect_options())]
    Rotate(Rotate),
}

/// Replace the cell's certificate authority without downtime
///
/// Do this if the authority's key may have leaked, such as after `covey node rm --force` of a current or
/// former voter. Nodes get new certificates, and all secrets are re-encrypted. Tasks are not affected.
/// Afterwards, the old key is useless in this cell.
///
/// Users who are connected during the grace period get a new certificate automatically. All other users, and
/// nodes that are off, need a new token. Existing tokens are revoked. If you interrupt the command, the
/// rotation continues.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey cell rotate\n  covey cell rotate --grace 24h --no-wait\n  covey cell rotate --finish"
)]
pub(crate) struct Rotate {
    /// How long the old authority is still accepted, 1s to 48h
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub(crate) grace: DurationArg,
    /// Return at once
    #[arg(long, conflicts_with = WAIT_FOR_EFFECT)]
    pub(crate) no_wait: bool,
    /// End the grace period of the current rotation, and wait until it is done
    #[arg(long, conflicts_with = "grace")]
    pub(crate) finish: bool,
    /// Only show the newest rotation
    #[arg(long, conflicts_with_all = ["grace", "no_wait", "finish"])]
    pub(crate) status: bool,
}

/// A setting of the cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Setting {
    LostAfter(DurationArg),
    Range(Ipv4Net),
    BrakeNodes(u32),
    BrakeRate(u32),
    RebalanceAfter(DurationArg),
    Acme(String),
    /// The contents of the file.
    AcmeCa(String),
    ProxyImage(String),
    TrustedProxies(String),
    Logs(String),
    LogsHeaders(String),
}

impl std::str::FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (key, value) =
            text.split_once('=').ok_or("must have the form KEY=VALUE, for example lost-after=5s")?;
        let number = || value.parse().map_err(|_| format!("{key} is a whole number, not `{value}`"));
        match key {
            "lost-after" => value.parse().map(Setting::LostAfter),
            "brake-nodes" => number().map(Setting::BrakeNodes),
            "brake-rate" => number().map(Setting::BrakeRate),
            "rebalance-after" => value.parse().map(Setting::RebalanceAfter),
            "acme" => Ok(Setting::Acme(value.into())),
            "acme-ca" if value.is_empty() => Ok(Setting::AcmeCa(String::new())),
            "acme-ca" => std::fs::read_to_string(value)
                .map(Setting::AcmeCa)
                .map_err(|why| format!("cannot read {value}: {why}")),
            "trusted-proxies" | "trusted_proxies" => Ok(Setting::TrustedProxies(value.into())),
            "proxy-image" => Ok(Setting::ProxyImage(value.into())),
            // The client checks the URL too, so that a password in it does not reach the audit log.
            "logs" if value.is_empty() || ledger::LogSettings::is_url(value) => {
                Ok(Setting::Logs(value.into()))
            }
            "logs" => Err(ledger::LogSettings::URL_RULE.to_owned()),
            "logs-headers" => Ok(Setting::LogsHeaders(value.into())),
            "range" => value
                .parse()
                .map(Setting::Range)
                .map_err(|_| format!("range is a network such as 10.61.0.0/16, not `{value}`")),
            other => Err(format!(
                "unknown setting `{other}`; the settings are: lost-after, range, trusted-proxies, logs, \
                 logs-headers, acme, acme-ca, proxy-image, brake-nodes, brake-rate, rebalance-after"
            )),
        }
    }
}
