//! `covey init`, `covey join`, `covey node invite` and `covey node reach`.

use std::{
    net::{Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use clap::Args;

use crate::args::{
    nodes::node_values::Label,
    values::{
        address::{HostPort, parse_advertise, parse_listen},
        destination::Destination,
        times::DurationArg,
    },
};

/// Create a cell on this machine, or on another one through ssh
///
/// Starts the agent as the service `covey`, and prints the line that joins other machines. The node's data is in
/// /var/lib/covey, its configuration in /etc/covey/agent.toml. Without systemd, the agent runs in the background until the
/// machine stops.
///
/// On a machine that is a node already, it starts the agent if necessary, and prints the line with a new token.
///
/// With USER@HOST, the command sets up that machine through ssh, and logs you in as an admin. USER must be root or able
/// to use sudo. If covey is missing there, the command installs the file from --install, or this program if it can run
/// the agent there, or else the release from $COVEY_DOWNLOAD_URL. -c names the new context.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey init\n  covey init root@n1\n  covey init --cell prod --advertise 10.0.0.1:7411"
)]
pub struct Init {
    /// Machine to set up through ssh [default: this machine]
    #[arg(value_name = "USER@HOST[:PORT]")]
    pub(crate) destination: Option<Destination>,
    /// Package or Linux binary to install if the machine lacks covey
    #[arg(long, value_name = "FILE", requires = "destination")]
    pub(crate) install: Option<PathBuf>,
    /// Your user name in the cell [default: your local user name, or admin]
    #[arg(long, value_name = "NAME", requires = "destination")]
    pub(crate) user: Option<String>,
    /// Cell name [default: covey]
    #[arg(long, value_name = "NAME")]
    pub cell: Option<String>,
    #[command(flatten)]
    pub machine: Machine,
}

/// Add this machine to a cell, or other machines through ssh
///
/// Joins the cell, starts the agent as the service `covey`, and waits until the node accepts tasks. Then it waits up to 30 s
/// until the cell can lose as many nodes as its size allows, and prints that number. If the time runs out, it says what is
/// missing; the node has joined all the same.
///
/// `covey init` prints the whole command, `covey cell token` a new token. The token is not stored. The command can be repeated.
///
/// With USER@HOST, the command adds those machines to the cell that you are logged in to as an admin, and needs no token.
/// It installs covey in the same way as `covey init USER@HOST`. If one machine fails, the others still join.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey join root@n2 root@n3\n  covey join n1 --token @token\n  covey join n1,n2 --token @token --name n3 --label rack=r2\n  covey join --wait --token @token"
)]
pub struct Join {
    /// Nodes of the cell (default port 7411), or with USER@, machines to add through ssh
    #[arg(value_name = "[USER@]HOST[:PORT]", required_unless_present = "wait", value_delimiter = ',', value_parser = join_host)]
    hosts: Vec<JoinHost>,
    /// Package or Linux binary to install on each USER@HOST that lacks covey
    #[arg(long, value_name = "FILE", conflicts_with_all = ["token", "wait"])]
    pub(crate) install: Option<PathBuf>,
    /// Join token, or @FILE [default: $COVEY_TOKEN]
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<String>,
    /// Wait for `covey node invite`, because this machine cannot reach any node
    #[arg(long, conflicts_with = "hosts")]
    pub wait: bool,
    /// Maximum time to wait for the invitation, for example 10m [default: no limit]
    #[arg(long, value_name = "DURATION", requires = "wait", conflicts_with = "hosts")]
    pub timeout: Option<DurationArg>,
    #[command(flatten)]
    pub machine: Machine,
}

#[derive(Debug, Clone)]
enum JoinHost {
    Member(HostPort),
    New(Destination),
}

fn join_host(text: &str) -> Result<JoinHost, String> {
    if text.contains('@') { text.parse().map(JoinHost::New) } else { host(text).map(JoinHost::Member) }
}

impl Join {
    /// The nodes through which this machine joins.
    pub fn members(&self) -> Vec<HostPort> {
        let members = self.hosts.iter().filter_map(|host| match host {
            JoinHost::Member(address) => Some(address.clone()),
            JoinHost::New(_) => None,
        });
        members.collect()
    }

    /// The machines to add through ssh.
    pub(crate) fn destinations(&self) -> impl Iterator<Item = &Destination> {
        self.hosts.iter().filter_map(|host| match host {
            JoinHost::Member(_) => None,
            JoinHost::New(destination) => Some(destination),
        })
    }

    /// Whether the command sets up other machines instead of this one.
    pub(crate) fn uses_ssh(&self) -> bool {
        self.install.is_some() || self.destinations().next().is_some()
    }

    /// Rejects arguments that make no sense for other machines.
    pub(crate) fn check_for_ssh(&self) -> Result<(), &'static str> {
        if !self.members().is_empty() {
            return Err("write each machine that you want to add as USER@HOST");
        }
        if self.token.is_some() {
            return Err("leave out --token: with USER@HOST, the command creates the tokens itself");
        }
        if self.hosts.len() > 1 && (self.machine.name.is_some() || self.machine.advertise.is_some()) {
            return Err("--name and --advertise describe one machine, so add the machines one at a time");
        }
        Ok(())
    }
}

/// Add a machine that cannot reach the cell, because all nodes are behind NAT
///
/// First run `covey join --wait --token TOKEN` on the new machine, which must have UDP port 7411 open. This command
/// contacts that machine for up to a minute, and returns when its agent has connected.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey node invite 203.0.113.7")]
pub(crate) struct Invite {
    /// Public address of the new machine (default port 7411)
    #[arg(value_name = "HOST[:PORT]", value_parser = host)]
    pub(crate) address: HostPort,
}

/// Tell this node the new addresses of other nodes, if they have lost each other
///
/// A node whose address changes finds the others by itself. Use this command if all addresses have changed at once,
/// for example with a new router. Run it on one node, with the addresses of all others. It needs no placer, and
/// accepts only nodes with a certificate of this cell.
#[derive(Debug, Args)]
#[command(after_help = "Example: covey node reach 192.168.2.11 192.168.2.12")]
pub(crate) struct Reach {
    /// New addresses of the other nodes (default port 7411)
    #[arg(value_name = "HOST[:PORT]", value_parser = host, required = true)]
    pub(crate) addresses: Vec<HostPort>,
}

fn host(text: &str) -> Result<HostPort, String> {
    if let Ok(address) = text.parse::<Ipv6Addr>() {
        return host(&format!("[{address}]"));
    }
    crate::args::endpoint(text)?.parse()
}

#[derive(Debug, Clone, Default, Args)]
pub struct Machine {
    /// Node name [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// UDP address to listen on [default: port 7411 on all addresses]
    #[arg(long, value_name = "IP:PORT", value_parser = parse_listen)]
    pub listen: Option<SocketAddr>,
    /// Address for other nodes, such as a public address [default: detected]
    #[arg(long, value_name = "IP:PORT", value_parser = parse_advertise)]
    pub advertise: Option<SocketAddr>,
    /// Node label, for `require`, `prefer` and `spread`; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub label: Vec<Label>,
}
