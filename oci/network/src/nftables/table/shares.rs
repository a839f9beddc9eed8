//! The rules that limit tenants' traffic. They have a table of their own, so that a kernel without `nft_limit`
//! still accepts all other rules, and a node without tenants does not evaluate them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
};

use netlink_packet_netfilter::nftables::{InetHookNumber, MetaKey, Operator};

use super::{
    BaseChain, Batch, FAMILY, GET_RULES, Table, append_rule, chain_of, counted_packets, create_chain,
    create_table, delete_rules, delete_table,
};
use crate::{
    links::ALL_LINKS,
    nftables::expressions::{
        DESTINATION, Rule, SOURCE, Unit, accept, count, discard, faster_than, joined, jump_to, linked, local,
        opens_connection, protocol, to_original_port, to_port, translated, within,
    },
    nftables::rules::{DNS_PORT, LOOPBACK_DNS_PORT, LOOPBACK_LINK},
};

/// How many UDP queries the containers of a share may send to their node in a second. The socket of the DNS
/// responder holds about ten thousand.
pub const QUERIES_PER_SECOND: u32 = 2_000;
/// Keeps a few large datagrams from filling that socket.
const QUERY_BYTES_PER_SECOND: u32 = 512 << 10;

const BASE: &str = "arriving";
/// After connection tracking, and before the network policy.
const PRIORITY: i32 = -160;
const QUERIES: &str = "queries";
const CONNECTIONS: &str = "connections";
const INCOMING_BASE: &str = "translated";
/// After the destination has been translated.
const INCOMING_PRIORITY: i32 = -80;
/// Finds the share of a new connection by its container.
const INCOMING: &str = "incoming";
/// Finds the share of a new connection from outside the cell by its published port.
const PUBLISHED: &str = "published";

/// Containers whose traffic is limited together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrafficShare {
    pub addresses: Vec<Ipv4Addr>,
    /// How many connections they may open in a second. Zero drops all new connections.
    pub connections_per_second: u32,
    /// Published TCP ports, wherever their containers run.
    pub tcp_ports: BTreeSet<u16>,
    /// Published UDP ports.
    pub udp_ports: BTreeSet<u16>,
    /// How many connections other machines may open to the addresses and ports in a second. Zero drops them all.
    pub incoming_per_second: u32,
}

/// The packets of a share that were dropped since the rules were written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Dropped {
    pub queries: u64,
    pub connections: u64,
    pub incoming: u64,
}

/// Builds the batch that replaces the rules of the table.
struct Writer {
    table: String,
    batch: Batch,
    /// Leaves the rules with the incoming rates in place. A new rule allows a new burst, so a tenant could
    /// otherwise multiply their rate by starting tasks.
    keeps_rates: bool,
}

impl Writer {
    fn new(table: String, keeps_rates: bool) -> Writer {
        let mut batch = vec![create_table(&table)];
        if !keeps_rates {
            batch.push(delete_rules(&table, None));
        }
        Writer { table, batch, keeps_rates }
    }

    /// Starts an empty chain.
    fn chain(&mut self, name: &str) {
        if self.keeps_rates {
            self.batch.push(delete_rules(&self.table, Some(name)));
            return;
        }
        let hook = |priority| BaseChain { kind: "filter", hook: InetHookNumber::PreRouting, priority };
        let base = match name {
            BASE => Some(hook(PRIORITY)),
            INCOMING_BASE => Some(hook(INCOMING_PRIORITY)),
            _ => None,
        };
        self.batch.push(create_chain(&self.table, name, base));
    }

    fn rule<const N: usize>(&mut self, chain: &str, parts: [Rule; N]) {
        self.batch.push(append_rule(&self.table, chain, joined(parts)));
    }

    /// Adds the chain of the share with this number below `parent`. It drops what matches one of `excesses`.
    fn limit(&mut self, parent: &str, number: usize, share: &TrafficShare, excesses: Vec<Rule>) {
        let chain = format!("{parent}_{number}");
        self.chain(&chain);
        for excess in excesses {
            self.rule(&chain, [excess, count(), discard()]);
        }
        for &address in &share.addresses {
            self.rule(parent, [within(SOURCE, address.into()), jump_to(&chain)]);
        }
    }

    /// Adds the rules that limit the new connections to the share with this number.
    fn limit_incoming(&mut self, number: usize, share: &TrafficShare) {
        let dropping = format!("{INCOMING}_{number}");
        self.chain(&dropping);
        self.rule(&dropping, [count(), discard()]);
        let rate = format!("rate_{number}");
        if !self.keeps_rates {
            self.chain(&rate);
            self.rule(&rate, [beyond_rate(share.incoming_per_second), jump_to(&dropping)]);
            // A connection that matches both a port and an address must count only once.
            self.rule(&rate, [accept()]);
        }
        for &address in &share.addresses {
            self.rule(INCOMING, [within(DESTINATION, address.into()), jump_to(&rate)]);
        }
        for (kind, ports) in [(libc::IPPROTO_TCP, &share.tcp_ports), (libc::IPPROTO_UDP, &share.udp_ports)] {
            for &port in ports {
                self.rule(PUBLISHED, [protocol(kind), to_original_port(port), jump_to(&rate)]);
            }
        }
    }
}

/// Matches the packets that exceed the rate. The kernel has no rate of zero.
fn beyond_rate(per_second: u32) -> Rule {
    if per_second == 0 { Rule::new() } else { faster_than(per_second, Unit::Packets) }
}

impl Table {
    fn shares_name(&self) -> String {
        format!("{}-shares", self.name)
    }

    /// Atomically replaces all limits. `links` is the name prefix of the links of this node's containers.
    pub(crate) fn write_shares(&mut self, links: &str, shares: &[TrafficShare]) -> io::Result<()> {
        if shares.is_empty() {
            return self.remove_shares();
        }
        let rates: Vec<u32> = shares.iter().map(|share| share.incoming_per_second).collect();
        let written_rates = std::mem::take(&mut self.incoming_rates);
        // Another program may have removed the rules.
        let keeps_rates =
            rates == written_rates && self.read_dropped().is_ok_and(|found| found.len() == shares.len());
        let mut writer = Writer::new(self.shares_name(), keeps_rates);
        for chain in [BASE, QUERIES, CONNECTIONS, INCOMING_BASE, INCOMING, PUBLISHED] {
            writer.chain(chain);
        }
        writer.rule(BASE, [linked(MetaKey::Iifname, links, Operator::NotEqual), accept()]);
        for port in [DNS_PORT, LOOPBACK_DNS_PORT] {
            let is_query = joined([protocol(libc::IPPROTO_UDP), to_port(port, Operator::Equal)]);
            writer.rule(BASE, [is_query, local(DESTINATION, Operator::Equal), jump_to(QUERIES)]);
        }
        writer.rule(BASE, [opens_connection(), jump_to(CONNECTIONS)]);
        // The node's own programs are not limited, and its containers have their outgoing limits.
        for local_links in [links, LOOPBACK_LINK] {
            writer.rule(INCOMING_BASE, [linked(MetaKey::Iifname, local_links, Operator::Equal), accept()]);
        }
        writer.rule(INCOMING_BASE, [opens_connection(), jump_to(INCOMING)]);
        writer.rule(INCOMING, [linked(MetaKey::Iifname, ALL_LINKS, Operator::NotEqual), jump_to(PUBLISHED)]);
        writer.rule(PUBLISHED, [translated(false), accept()]);
        for (number, share) in shares.iter().enumerate() {
            let too_many = faster_than(QUERIES_PER_SECOND, Unit::Packets);
            let too_large = faster_than(QUERY_BYTES_PER_SECOND, Unit::Bytes);
            writer.limit(QUERIES, number, share, vec![too_many, too_large]);
            writer.limit(CONNECTIONS, number, share, vec![beyond_rate(share.connections_per_second)]);
            writer.limit_incoming(number, share);
        }
        self.commit(writer.batch)?;
        self.incoming_rates = rates;
        Ok(())
    }

    /// Returns the counters of each share, in the order in which they were written.
    pub(crate) fn read_dropped(&mut self) -> io::Result<Vec<Dropped>> {
        let mut all = BTreeMap::new();
        self.list(FAMILY, GET_RULES, &[&self.shares_name()], |rule| {
            add_counter(rule, &mut all);
        })?;
        Ok(all.into_values().collect())
    }

    pub(super) fn remove_shares(&mut self) -> io::Result<()> {
        let name = self.shares_name();
        if self.tables()?.iter().all(|(found, _)| *found != name) {
            return Ok(());
        }
        self.commit(vec![delete_table(&name)])
    }
}

/// Adds the counter of a rule to its share. Returns `None` if the rule has no counter.
fn add_counter(rule: &[u8], all: &mut BTreeMap<usize, Dropped>) -> Option<()> {
    let chain = chain_of(rule)?;
    let (parent, number) = chain.split_once('_')?;
    let packets = counted_packets(rule)?;
    let dropped = all.entry(number.parse().ok()?).or_default();
    match parent {
        QUERIES => dropped.queries += packets,
        INCOMING => dropped.incoming += packets,
        _ => dropped.connections += packets,
    }
    Some(())
}
