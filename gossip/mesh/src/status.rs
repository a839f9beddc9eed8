//! What a worker tells the agent and the next worker. The status is kept in an anonymous file in memory, so that
//! a slow or full disk never delays a packet.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    net::SocketAddr,
    os::unix::fs::FileExt as _,
    time::Duration,
};

use nix::sys::memfd::{MFdFlags, memfd_create};
use serde::{Deserialize, Serialize};

use crate::{keys::PublicKey, peers::Reach};

/// How long rejected packets and saturation are reported after they last occurred.
pub(crate) const REPORT_TIME: Duration = Duration::from_secs(600);
/// A read that overlaps a write may see parts of both versions, and is then repeated.
const READ_ATTEMPTS: usize = 3;

/// The state of the worker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The peers with traffic in the last three minutes.
    pub active: BTreeSet<PublicKey>,
    /// The peers that have not responded to handshakes for several seconds.
    pub unanswered: BTreeSet<PublicKey>,
    pub rejected: Rejected,
    /// If the worker has recently used a whole core and dropped packets, their share in percent.
    pub dropped_percent: Option<u64>,
    /// Why the last worker ended, unless a new one is running.
    pub failure: Option<String>,
    /// What this node should publish about itself, or `None` while the worker is still finding that out.
    pub reach: Option<Reach>,
    /// The working paths to the active peers.
    pub paths: BTreeMap<PublicKey, PathStatus>,
    /// Where peers have recently responded to probes. The next worker continues with these addresses.
    pub learned_addresses: BTreeMap<PublicKey, SocketAddr>,
}

/// The path on which packets are sent to a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PathStatus {
    /// `None` for a direct path.
    pub relay: Option<PublicKey>,
    pub round_trip_us: Option<u64>,
}

/// The numbers of rejected packets. They return to zero after ten minutes without a rejection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rejected {
    /// Malformed packets, and those that failed authentication.
    pub forged: u64,
    pub replayed: u64,
    /// Packets from strangers and removed nodes.
    pub unknown_sender: u64,
    /// Authentic packets with a source outside the peer's blocks, or a destination outside this node's.
    pub wrong_address: u64,
    /// Handshakes beyond the rate limit.
    pub rate_limited: u64,
    /// Requests to relay a packet from or to somebody who is not known to be a member.
    pub not_relayed: u64,
}

impl Status {
    pub(crate) fn create_file() -> io::Result<File> {
        Ok(memfd_create(c"covey-mesh-status", MFdFlags::MFD_CLOEXEC)?.into())
    }

    /// Reads the status, which is empty until a worker has run.
    pub(crate) fn read(file: &File) -> Status {
        let attempt = |_| {
            let mut bytes = vec![0; usize::try_from(file.metadata().ok()?.len()).ok()?];
            file.read_exact_at(&mut bytes, 0).ok()?;
            // The rest of a longer status may follow the value.
            serde_json::Deserializer::from_slice(&bytes).into_iter().next()?.ok()
        };
        (0..READ_ATTEMPTS).find_map(attempt).unwrap_or_default()
    }

    pub(crate) fn write(&self, file: &File) {
        if let Ok(bytes) = serde_json::to_vec(self) {
            // This fails only without memory, and packets can be forwarded without a status.
            let _ = file.write_all_at(&bytes, 0);
        }
    }
}
