//! What containers in private networks may reach of their node.

use std::ops::RangeInclusive;

/// What is open besides published ports, service addresses, DNS and ping. The default is nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAccess {
    /// Ports of the node, for TCP and UDP.
    pub ports: Vec<RangeInclusive<u16>>,
    /// The agent's UDP port. It is closed whatever `ports` says, also at the addresses of other machines.
    pub agent_port: Option<u16>,
    /// A cloud's metadata service, which gives out the node's own credentials.
    pub metadata: bool,
}
