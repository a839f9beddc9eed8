//! The configuration of an agent.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::PathBuf,
};

use estimate::Settings;
use placement::resources::Resources;

pub use crate::audit::AuditSink;
use crate::images::{GcPolicy, registry};

/// The default path of the local socket.
pub const SOCKET: &str = "/run/covey/agent.sock";

/// The default UDP port of nodes.
pub const PORT: u16 = 7411;

/// Host ports that a node allocates to tasks.
pub(crate) const TASK_PORTS: std::ops::RangeInclusive<u16> = 20_000..=31_999;

/// The default listen address: all addresses of the machine.
pub const LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), PORT);

#[derive(Debug, Clone)]
pub struct Config {
    /// The data directory. It is created if it does not exist.
    pub data: PathBuf,
    pub socket: PathBuf,
    /// The node's name. None: the present name, or for a new node the host's.
    pub name: Option<String>,
    /// The cell's name. None: the present name, or `covey` for a new cell. A name other than the present one
    /// is refused.
    pub cell: Option<String>,
    /// The UDP address for connections of other nodes and clients. Port 0: any free port.
    pub listen: SocketAddr,
    /// The address at which others reach this node, if it is not the listen address.
    pub advertise: Option<SocketAddr>,
    /// Addresses of members of the cell to join, `HOST:PORT`; one that works is enough. Ignored if the data
    /// directory already holds a cell. Empty: a new cell is created, unless the directory holds one.
    pub join: Vec<String>,
    /// The token that admits this node (`gossip::token`). Its format was checked before.
    pub token: Option<String>,
    /// Labels that override the detected ones.
    pub labels: BTreeMap<String, String>,
    /// The capacity that tasks may use, if it is less than the machine has. Other resources have the detected
    /// capacity.
    pub capacity: Resources,
    /// Declared devices: resource and path.
    pub devices: Vec<(String, String)>,
    /// The address range of private networks. None: an unused part of 10.128.0.0/9.
    pub subnet: Option<oci::network::Subnet>,
    /// What tasks in private networks may reach of this node.
    pub private_network: PrivateNetwork,
    /// The networks outside the cell to which all ports of this node's tasks are open.
    pub trusted: Vec<oci::network::TrustedNetwork>,
    /// The address range of services. None: 240.x.0.0/16, with x from the cell's id.
    pub service_range: Option<oci::network::Subnet>,
    /// The cgroup below which containers run, from the root of each hierarchy. None: the agent's own.
    pub cgroup: Option<PathBuf>,
    /// The covey binary, which shims and the image `hello:1` are made of.
    pub exe: PathBuf,
    /// The registries for images that no node has.
    pub registries: registry::Settings,
    /// When unused images are deleted.
    pub collect: GcPolicy,
    /// Settings for the estimates of what tasks need. None: no estimates, and no resources are reclaimed.
    pub estimate: Option<Settings>,
    /// Where the entries of the audit log that this node writes are also sent.
    pub audit: Option<AuditSink>,
    /// The page and the HTTP API on the network.
    pub http: Http,
    /// A throw-away cell (`covey dev`). Its directory is deleted when it ends, so data is not synced to disk
    /// for the next start.
    pub dev: bool,
}

/// The table `private_network` of the configuration file.
#[derive(Debug, Clone, Default, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PrivateNetwork {
    /// Ports of the node's own services, for TCP and UDP. The ports of tasks and DNS are always open.
    pub allow_ports: Vec<u16>,
    /// Whether tasks reach a cloud's metadata service.
    pub allow_metadata: bool,
}

/// The table `http` of the configuration file.
#[derive(Debug, Clone, Default, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Http {
    /// The TCP address. None: no port is opened.
    pub listen: Option<SocketAddr>,
    /// The certificate chain, PEM. None: a self-signed certificate in the data directory.
    pub certificate: Option<PathBuf>,
    /// Its private key, PEM.
    pub key: Option<PathBuf>,
    /// The host in links. None: the node's IP address.
    pub name: Option<String>,
}

impl Config {
    /// Whether the data directory already holds a node of a cell.
    pub fn has_cell(&self) -> bool {
        self.data.join(crate::dir::IDENTITY).exists()
    }
}
