//! `covey init` and `covey join`.

use std::net::SocketAddr;

use clap::Args;

use crate::{
    args::nodes::node_values::Label,
    values::address::{HostPort, parse_advertise, parse_listen},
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
pub(crate) struct Init {
    /// Cell name [default: covey]
    #[arg(long, value_name = "NAME")]
    pub(crate) cell: Option<String>,
    #[command(flatten)]
    pub(crate) machine: Machine,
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
    after_help = "Examples:\n  covey join n1 --token @token\n  covey join n1,n2 --token @token --name n3 --label rack=r2"
)]
pub(crate) struct Join {
    /// Nodes of the cell (default port 7411); one that answers is enough
    #[arg(value_name = "HOST[:PORT]", required = true, value_delimiter = ',', value_parser = host)]
    pub(crate) hosts: Vec<HostPort>,
    /// Join token, or @FILE [default: $COVEY_TOKEN]
    #[arg(long, value_name = "TOKEN")]
    pub(crate) token: Option<String>,
    #[command(flatten)]
    pub(crate) machine: Machine,
}

fn host(text: &str) -> Result<HostPort, String> {
    crate::args::endpoint(text)?.parse()
}

#[derive(Debug, Default, Args)]
pub(crate) struct Machine {
    /// Node name [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// UDP address to listen on [default: 0.0.0.0:7411]
    #[arg(long, value_name = "IP:PORT", value_parser = parse_listen)]
    pub(crate) listen: Option<SocketAddr>,
    /// Address for other nodes, such as a VPN address [default: detected]
    #[arg(long, value_name = "IP:PORT", value_parser = parse_advertise)]
    pub(crate) advertise: Option<SocketAddr>,
    /// Node label, for `require`, `prefer` and `spread`; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) label: Vec<Label>,
}
