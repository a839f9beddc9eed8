//! Notices when another program changes its packet rules, without running that program.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use netlink_sys::protocols::NETLINK_NETFILTER;

use super::table::AGENTS;
use crate::netlink::{Raw, Socket, attribute};

/// `NFT_MSG_GETCHAIN`.
const GET_CHAINS: u16 = 10 << 8 | 4;
/// The attributes of a chain. `USES` counts its rules and the jumps to it.
const TABLE: u16 = 1;
const NAME: u16 = 3;
const POLICY: u16 = 5;
const USES: u16 = 6;

/// Returns a number that changes when another program adds or removes a chain or a rule of nftables, or changes
/// the policy of a chain. Returns `None` if the kernel does not list the chains.
pub fn firewall_fingerprint() -> Option<u64> {
    let of_all_families = Raw { kind: GET_CHAINS, content: vec![0; 4] };
    let mut hasher = DefaultHasher::new();
    for chain in Socket::open(NETLINK_NETFILTER).ok()?.dump(of_all_families).ok()? {
        let value = |kind: u16| attribute(chain.content.get(4..).unwrap_or_default(), &[kind]);
        if !value(TABLE).is_some_and(|table| table.starts_with(AGENTS.as_bytes())) {
            [TABLE, NAME, POLICY, USES].map(value).hash(&mut hasher);
        }
    }
    Some(hasher.finish())
}
