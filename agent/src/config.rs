//! The configuration of an agent.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use agent_images::{GcPolicy, registry};
use agent_member::settings::Http;
use estimate::Settings;
use model::resources::Resources;

pub use agent_member::audit::AuditSink;

/// The settings that an agent starts with.
#[derive(Debug, Clone)]
pub struct Config {
    /// The data directory. It is created if it does not exist.
    pub data: PathBuf,
    pub socket: PathBuf,
    /// The node's name. Defaults to the current name, or to the host name for a new node.
    pub name: Option<String>,
    /// The cell's name. Defaults to the current name, or to `covey` for a new cell. A name that differs from
    /// the current one is rejected.
    pub cell: Option<String>,
    /// The UDP address on which other nodes and clients connect. Port 0 selects any free port.
    pub listen: SocketAddr,
    /// The address at which others reach this node, if it is not the listen address.
    pub advertise: Option<SocketAddr>,
    /// The `HOST:PORT` addresses of members of the cell to join; one reachable member is enough. If the list
    /// is empty, a new cell is created. Ignored if the data directory already holds a cell.
    pub join: Vec<String>,
    /// The token that admits this node (see `gossip::token`). Its format has already been validated.
    pub token: Option<String>,
    /// Labels that override the detected ones.
    pub labels: BTreeMap<String, String>,
    /// The capacity that tasks may use, if it is less than the machine has. Other resources have the detected
    /// capacity.
    pub capacity: Resources,
    /// The declared devices, as pairs of resource name and path.
    pub devices: Vec<(String, String)>,
    /// The ports of the node's own programs, which are never published on this node.
    pub reserved_ports: Vec<u16>,
    /// The ports that tenants may publish although a program of the node has used them.
    pub released_ports: Vec<u16>,
    /// What tasks in private networks may access on this node.
    pub private_network: PrivateNetwork,
    /// The address range of services. Defaults to 240.x.0.0/16, where x is derived from the cell's ID.
    pub service_range: Option<model::network::Ipv4Net>,
    /// The parent cgroup of all containers, relative to the root of each hierarchy. Defaults to the agent's
    /// own cgroup.
    pub cgroup: Option<PathBuf>,
    /// The covey binary, which is also used for shims and for the `hello:1` image.
    pub exe: PathBuf,
    /// The registries for images that no node has.
    pub registries: registry::Settings,
    /// When unused images are deleted.
    pub collect: GcPolicy,
    /// Settings for estimating what tasks need. `None` disables estimates, so no resources are reclaimed.
    pub estimate: Option<Settings>,
    /// An additional destination for the audit entries that this node writes.
    pub audit: Option<AuditSink>,
    /// How the web page and the HTTP API are served on the network.
    pub http: Http,
    /// A throw-away cell (`covey dev`). Its directory is deleted when it ends, so data is not synced to disk
    /// for the next start.
    pub dev: bool,
}

/// The `private_network` table of the configuration file.
#[derive(Debug, Clone, Default, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PrivateNetwork {
    /// The TCP and UDP ports of all nodes that this node's tasks may reach. Published ports and DNS are
    /// always open.
    pub allow_ports: Vec<u16>,
    /// Whether tasks reach a cloud's metadata service.
    pub allow_metadata: bool,
}

impl Config {
    /// Whether the data directory already holds a node of a cell.
    pub fn has_cell(&self) -> bool {
        self.data.join(agent_member::dir::IDENTITY).exists()
    }
}
