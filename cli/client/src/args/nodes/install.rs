//! `covey init`, `covey join` and `covey node invite`.

use std::net::{Ipv6Addr, SocketAddr};

use clap::Args;

use crate::{
    args::nodes::node_values::Label,
    values::{
        address::{HostPort, parse_advertise, parse_listen},
        times::DurationArg,
    },
};

/// Make this machine the first node of a new cell
///
/// Starts the agent as the service `covey`, and prints the line that joins other machines. The node's data is in
/// /var/lib/covey, its configuration in /etc/covey/agent.toml. Without systemd, the agent runs in the background until the
/// machine stops.
///
/// On a machine that is a node already, it starts the agent if necessary, and prints the line with a new token.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  covey init\n  covey init --cell prod --advertise 10.0.0.1:7411")]
pub struct Init {
    /// Cell name [default: covey]
    #[arg(long, value_name = "NAME")]
    pub cell: Option<String>,
    #[command(flatten)]
    pub machine: Machine,
}

/// Make this machine a node of an existing cell
///
/// Joins the cell, starts the agent as the service `covey`, and waits until the node accepts tasks. Then it waits up to 30 s
/// until the cell can lose as many nodes as its size allows, and prints that number. If the time runs out, it says what is
/// missing; the node has joined all the same.
///
/// `covey init` prints the whole command, `covey cell token` a new token. The token is not stored. The command can be repeated.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  covey join n1 --token @token\n  covey join n1,n2 --token @token --name n3 --label rack=r2\n  covey join --wait --token @token"
)]
pub struct Join {
    /// Nodes of the cell (default port 7411); one that answers is enough
    #[arg(value_name = "HOST[:PORT]", required_unless_present = "wait", value_delimiter = ',', value_parser = host)]
    pub hosts: Vec<HostPort>,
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
