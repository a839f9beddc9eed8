//! Divides the proxy's memory between its configuration and its connections.

use model::network::IpNet;
use serde::{Deserialize, Serialize};

/// The proxy's variable that tells its node the trusted proxies, because a worker cannot read the cell's settings.
pub const TRUSTED_PROXIES_VARIABLE: &str = "TRUSTED_PROXIES";

/// Caddy's code, and a configuration with 1,000 certificates during a reload.
const RESERVED_BYTES: u64 = 160 << 20;
/// A WebSocket over TLS whose buffers have all been used. Measured: about 100 KiB idle, 175 KiB busy.
const CONNECTION_BYTES: u64 = 192 << 10;
const MIN_CONNECTIONS: u64 = 64;
/// The kernel keeps the counted connections in a list.
const MAX_CONNECTIONS: u64 = 100_000;
/// A client may have one part in this many of the connections. Thousands of tiny headers triple the size of a
/// connection, and the memory must suffice for a client that sends them.
const CLIENT_PARTS: u32 = 4;
/// One part in this many of the connections is kept for small clients.
const RESERVE_PARTS: u32 = 8;
/// A client with this many connections gets them from the reserve, and keeps them when the proxy is full.
pub const SMALL_CLIENT_CONNECTIONS: u32 = 16;
/// Caddy accepts 250 requests on each HTTP/2 connection, and each may cost as much as a connection.
const HTTP2_STREAMS: u32 = 250;
/// The rest of the memory is for Caddy's code, the sockets and the reload command. Garbage alone must not reach
/// the usage at which the node closes connections.
const HEAP_PERCENT: u64 = 70;

/// How many connections a node lets through to its proxy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    pub total: u32,
    pub per_client: u32,
    /// For all tasks of the node together. Each task has an address, and so counts as a client of its own.
    pub local_tasks: u32,
    /// Clients to which only the total applies.
    pub trusted: Vec<IpNet>,
}

impl Budget {
    /// `trusted` is the value of [`TRUSTED_PROXIES_VARIABLE`].
    pub fn new(memory_bytes: u64, trusted: &str) -> Budget {
        let fitting = memory_bytes.saturating_sub(RESERVED_BYTES) / CONNECTION_BYTES;
        let total = fitting.clamp(MIN_CONNECTIONS, MAX_CONNECTIONS) as u32;
        Budget {
            total,
            per_client: total / CLIENT_PARTS,
            local_tasks: total / 2,
            trusted: trusted.split(',').filter_map(|network| network.parse().ok()).collect(),
        }
    }

    /// How many of the connections are kept for small clients.
    pub fn reserve(&self) -> u32 {
        self.total / RESERVE_PARTS
    }

    /// How many connections of a client are offered HTTP/2. Their requests fit into the memory even if all arrive at
    /// once, which is too fast for any reaction.
    pub fn http2_per_client(&self) -> u32 {
        ((self.total - 2 * self.reserve()) / HTTP2_STREAMS).max(1)
    }
}

/// Returns the value of `GOMEMLIMIT`. Without it, Go lets the heap grow to twice its live size.
pub(super) fn heap_limit(memory_bytes: u64) -> String {
    format!("{}MiB", (memory_bytes >> 20) * HEAP_PERCENT / 100)
}
