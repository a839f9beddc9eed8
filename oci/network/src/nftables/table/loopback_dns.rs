//! Makes the node's DNS responder reachable at Docker's address, 127.0.0.11, inside a container's namespace.
//!
//! The rules rewrite each packet on its own. NAT would turn on connection tracking in the namespace, whose entries
//! no tenant's limit covers. Queries go to a separate port of the gateway, so that their responses can be told from
//! the responses to direct queries. The rules do not depend on the agent, and disappear with the namespace.

use std::{io, net::Ipv4Addr};

use netlink_packet_netfilter::nftables::{InetHookNumber, Operator};
use netlink_sys::protocols::NETLINK_NETFILTER;

use super::{BaseChain, FAMILY, append_rule, commit_batch, create_chain, create_table};
use crate::{
    netlink::Socket,
    nftables::{
        expressions::{
            DESTINATION, DESTINATION_PORT, SOURCE, SOURCE_PORT, from_port, joined, overwrite, overwrite_port,
            protocol, to_port, within,
        },
        rules::{DNS_PORT, LOOPBACK_DNS_PORT, TCP_AND_UDP},
    },
    settings::gateway,
};

const SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const TABLE: &str = "covey-dns";
const QUERIES: &str = "queries";
const RESPONSES: &str = "responses";

/// Writes the rules into the namespace of the calling thread. `address` is the container's address.
pub(crate) fn write(address: Ipv4Addr) -> io::Result<()> {
    // The kernel routes a packet again after a chain of the kind `route` has changed its addresses.
    let leaving = BaseChain { kind: "route", hook: InetHookNumber::LocalOut, priority: -300 };
    // This hook follows the routing decision, which would drop a packet from outside with loopback addresses.
    let arriving = BaseChain { kind: "filter", hook: InetHookNumber::LocalIn, priority: 200 };
    let mut batch = vec![
        create_table(TABLE),
        create_chain(TABLE, QUERIES, Some(leaving)),
        create_chain(TABLE, RESPONSES, Some(arriving)),
    ];
    for number in TCP_AND_UDP {
        let query = joined([
            within(DESTINATION, SERVER.into()),
            protocol(number),
            to_port(DNS_PORT, Operator::Equal),
            overwrite(SOURCE, address),
            overwrite(DESTINATION, gateway(address)),
            overwrite_port(DESTINATION_PORT, number, LOOPBACK_DNS_PORT),
        ]);
        let response = joined([
            within(SOURCE, gateway(address).into()),
            protocol(number),
            from_port(LOOPBACK_DNS_PORT),
            overwrite(SOURCE, SERVER),
            overwrite(DESTINATION, Ipv4Addr::LOCALHOST),
            overwrite_port(SOURCE_PORT, number, DNS_PORT),
        ]);
        batch.push(append_rule(TABLE, QUERIES, query));
        batch.push(append_rule(TABLE, RESPONSES, response));
    }
    commit_batch(&mut Socket::open(NETLINK_NETFILTER)?, FAMILY, batch)
}
