//! The rules that limit tenants' traffic. They have a table of their own, so that a kernel without `nft_limit`
//! still accepts all other rules, and a node without tenants does not evaluate them.

use std::{collections::BTreeMap, io, net::Ipv4Addr};

use netlink_packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, Hook, InetHookNumber, ListAttribute, MetaKey, NfTablesMessage, Operator,
    RuleAttribute, RuleMessage, TableAttribute, TableMessage,
};

use super::{Batch, FAMILY, GET_RULES, Table, chain_of, counted_packets};
use crate::{
    netlink::{Raw, add_attribute},
    nftables::expressions::{
        DESTINATION, Rule, SOURCE, Unit, accept, count, discard, faster_than, joined, jump_to, linked, local,
        opens_connection, protocol, to_port, within,
    },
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

/// Containers whose traffic is limited together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrafficShare {
    pub addresses: Vec<Ipv4Addr>,
    /// How many connections they may open in a second. Zero drops all new connections.
    pub connections_per_second: u32,
}

/// The packets of a share that were dropped since the rules were written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Dropped {
    pub queries: u64,
    pub connections: u64,
}

/// Builds the batch that replaces all rules of the table.
struct Writer {
    table: String,
    batch: Batch,
}

impl Writer {
    fn new(table: String) -> Writer {
        let named = TableMessage { attributes: vec![TableAttribute::Name(table.clone())] };
        let all_rules = RuleMessage { attributes: vec![RuleAttribute::Table(table.clone())] };
        let batch = vec![
            (NLM_F_CREATE, NfTablesMessage::NewTable(named)),
            (NLM_F_ACK, NfTablesMessage::DeleteRule(all_rules)),
        ];
        Writer { table, batch }
    }

    fn chain(&mut self, name: &str) {
        let mut attributes =
            vec![ChainAttribute::Table(self.table.clone()), ChainAttribute::Name(name.into())];
        if name == BASE {
            let hook = vec![Hook::Number(InetHookNumber::PreRouting.into()), Hook::Priority(PRIORITY as u32)];
            attributes.extend([ChainAttribute::Hook(hook), ChainAttribute::Type("filter".into())]);
        }
        self.batch.push((NLM_F_CREATE, NfTablesMessage::NewChain(ChainMessage { attributes })));
    }

    fn rule<const N: usize>(&mut self, chain: &str, parts: [Rule; N]) {
        let attributes = vec![
            RuleAttribute::Table(self.table.clone()),
            RuleAttribute::Chain(chain.into()),
            RuleAttribute::Expressions(joined(parts).into_iter().map(ListAttribute::from).collect()),
        ];
        self.batch.push((NLM_F_CREATE | NLM_F_APPEND, NfTablesMessage::NewRule(RuleMessage { attributes })));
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
        let mut writer = Writer::new(self.shares_name());
        for chain in [BASE, QUERIES, CONNECTIONS] {
            writer.chain(chain);
        }
        writer.rule(BASE, [linked(MetaKey::Iifname, links, Operator::NotEqual), accept()]);
        let is_query = joined([protocol(libc::IPPROTO_UDP), to_port(53, Operator::Equal)]);
        writer.rule(BASE, [is_query, local(DESTINATION, Operator::Equal), jump_to(QUERIES)]);
        writer.rule(BASE, [opens_connection(), jump_to(CONNECTIONS)]);
        for (number, share) in shares.iter().enumerate() {
            let too_many = faster_than(QUERIES_PER_SECOND, Unit::Packets);
            let too_large = faster_than(QUERY_BYTES_PER_SECOND, Unit::Bytes);
            writer.limit(QUERIES, number, share, vec![too_many, too_large]);
            let excess = match share.connections_per_second {
                0 => Rule::new(),
                rate => faster_than(rate, Unit::Packets),
            };
            writer.limit(CONNECTIONS, number, share, vec![excess]);
        }
        self.commit(writer.batch)
    }

    /// Returns the counters of each share, in the order in which they were written.
    pub(crate) fn read_dropped(&mut self) -> io::Result<Vec<Dropped>> {
        let mut content = vec![u8::from(FAMILY), 0, 0, 0];
        add_attribute(&mut content, 1, &[self.shares_name().as_bytes(), &[0]].concat());
        let mut all = BTreeMap::new();
        self.socket.ask(Raw { kind: GET_RULES, content }, NLM_F_DUMP, |answer| {
            add_counter(answer.content.get(4..).unwrap_or_default(), &mut all);
        })?;
        Ok(all.into_values().collect())
    }

    pub(super) fn remove_shares(&mut self) -> io::Result<()> {
        let name = self.shares_name();
        if self.tables()?.iter().all(|(found, _)| *found != name) {
            return Ok(());
        }
        let gone = TableMessage { attributes: vec![TableAttribute::Name(name)] };
        self.commit(vec![(NLM_F_ACK, NfTablesMessage::DeleteTable(gone))])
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
        _ => dropped.connections += packets,
    }
    Some(())
}
