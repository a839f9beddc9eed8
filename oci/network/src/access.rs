//! What containers in private networks may reach on their node.

use std::ops::RangeInclusive;

/// What containers may reach besides published ports, service addresses, DNS and ping. The default is
/// nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAccess {
    /// Ports of the node, for TCP and UDP.
    pub ports: Vec<RangeInclusive<u16>>,
    /// The agent's UDP port. It is blocked regardless of `ports`, including on other machines.
    pub agent_port: Option<u16>,
    /// Whether to allow the cloud metadata service, which hands out the node's own credentials.
    pub metadata: bool,
}
