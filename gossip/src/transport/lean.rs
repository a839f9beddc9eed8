//! Connections that use less memory, for a node that has many of them, such as a voter of a large cell.
//!
//! quinn allocates table entries for every stream that the peer may open (21 KiB for `MAX_STREAMS`), and keeps a
//! send buffer for segmentation offload (13 to 27 KiB). A lean connection starts with a low stream limit, and sends
//! one packet at a time.

use std::sync::Once;

use quinn::{Connection, Endpoint, TransportConfig, VarInt};

use super::MAX_STREAMS;

/// While an endpoint has this many connections, its new connections are lean.
const MANY_CONNECTIONS: usize = 128;
/// The initial stream limit. An idle member needs streams only for its session, its pulls and its standby report.
const INITIAL_STREAMS: u32 = 24;

/// Whether a new connection of this endpoint should be lean.
pub(super) fn is_needed(endpoint: &Endpoint) -> bool {
    endpoint.open_connections() >= MANY_CONNECTIONS
}

pub(super) fn settings() -> TransportConfig {
    let mut settings = super::settings();
    settings
        .max_concurrent_bidi_streams(VarInt::from_u32(INITIAL_STREAMS))
        .enable_segmentation_offload(false);
    settings
}

/// The limit on the streams that a member may open on one connection.
#[derive(Debug)]
pub(super) struct StreamLimit {
    connection: Connection,
    /// Setting the limit wakes the connection's task, which should not happen for every stream.
    raised: Once,
}

impl StreamLimit {
    pub(super) fn new(connection: Connection) -> StreamLimit {
        StreamLimit { connection, raised: Once::new() }
    }

    pub(super) fn raise(&self) {
        self.raised
            .call_once(|| self.connection.set_max_concurrent_bi_streams(VarInt::from_u32(MAX_STREAMS)));
    }
}
