//! The rules that limit the open connections of the proxy. They have a table of their own, because they also cover
//! IPv6, and because rewriting a rule makes the kernel forget the connections that it has counted.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher as _},
    io,
};

use ipnet::IpNet;
use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_netfilter::{
    NetfilterProtoFamily,
    nftables::{InetHookNumber, MetaKey, NfTablesMessage, Operator, SetAttribute, SetFlags, SetMessage},
};

use super::{
    BaseChain, Batch, GET_RULES, Table, append_rule, chain_of, counted_packets, create_chain, create_table,
    delete_rules, delete_table,
};
use crate::nftables::expressions::{
    DESTINATION_PORT, Rule, SOURCE_PORT, SYN, accept, client_has_more_than, comes_from, connection_has_mark,
    count, from_port, joined, jump_to, linked, mark_connection, more_connections_than, overwrite_port,
    protocol, reset, tcp_flag, to_port, unanswered,
};

const FAMILY: NetfilterProtoFamily = NetfilterProtoFamily::Inet;
/// After the network policy and most firewalls.
const PRIORITY: i32 = 100;
const CLIENTS: &str = "clients";
const TOTAL: &str = "total";
/// This chain has a rule only while the total limit is suspended.
const SUSPENSION: &str = "suspension";
const PROBES: &str = "probes";
/// The connections that arrive while only the reserve is left.
const CROWDED: &str = "crowded";
const DIVERT: &str = "divert";
const DIVERT_CLIENTS: &str = "divert_clients";
const DIVERT_REPLIES: &str = "divert_replies";
/// Before connection tracking.
const REPLY_PRIORITY: i32 = -450;
const DIVERTED_MARK: u32 = 0x0443_0000;
/// How many connections the health port accepts from other machines and from containers.
const MAX_FOREIGN_PROBES: u32 = 8;

/// A set that has a count for each client.
struct ClientSet {
    name: &'static str,
    /// nft's identifier of the address type.
    key_type: u32,
    mask: &'static [u8],
}

const CLIENT_SETS: [ClientSet; 2] = [
    ClientSet { name: "ipv4", key_type: 7, mask: &[255; 4] },
    // One customer often has a whole /48.
    ClientSet {
        name: "ipv6",
        key_type: 8,
        mask: &[255, 255, 255, 255, 255, 255, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    },
];

/// Limits on the open connections to some TCP ports of this machine.
#[derive(Debug, Clone, Hash)]
pub struct ConnectionLimits {
    pub ports: Vec<u16>,
    /// A further port, which this machine must reach even when the limits are exhausted.
    pub health_port: Option<u16>,
    pub total: u32,
    pub per_client: u32,
    /// The last part of `total`, of which each client gets only `reserve_per_client`.
    pub reserve: u32,
    pub reserve_per_client: u32,
    pub diversion: Option<Diversion>,
    /// For all containers of this node together.
    pub containers: u32,
    /// Clients to which only the total applies.
    pub trusted: Vec<IpNet>,
}

/// Gives a client's further connections to another listener. The port changes after all firewalls and changes back
/// before them, so that neither they nor connection tracking see the other port.
#[derive(Debug, Clone, Copy, Hash)]
pub struct Diversion {
    pub from_port: u16,
    /// Nobody can connect to this port directly.
    pub to_port: u16,
    /// How many connections of a client are not diverted.
    pub after: u32,
}

impl ConnectionLimits {
    /// The name identifies the limits, so that the next agent can keep the rules and their counts.
    fn base_chain(&self) -> String {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        format!("input_{:016x}", hasher.finish())
    }
}

/// What the rules have done since they were written.
#[derive(Debug, Clone, Copy, Default)]
pub struct Admission {
    /// The connections that were refused because their client had too many.
    pub over_share: u64,
    /// The connections that were refused at the total limit.
    pub over_total: u64,
    pub is_total_suspended: bool,
}

fn connects_to(port: u16) -> Rule {
    joined([tcp_flag(SYN), to_port(port, Operator::Equal), unanswered()])
}

struct Writer {
    table: String,
    batch: Batch,
}

impl Writer {
    /// Creates a set for `chain`, and returns a match for the clients of which it has counted more than `limit`.
    fn client_above(&mut self, chain: &str, set: &ClientSet, limit: u32) -> Rule {
        let name = format!("{}_{chain}", set.name);
        let attributes = vec![
            SetAttribute::Table(self.table.clone()),
            SetAttribute::Name(name.clone()),
            SetAttribute::Id(self.batch.len() as u32),
            SetAttribute::KeyType(set.key_type),
            SetAttribute::KeyLen(set.mask.len() as u32),
            SetAttribute::Flags(SetFlags::Eval),
        ];
        self.batch.push((NLM_F_CREATE, NfTablesMessage::NewSet(SetMessage { attributes })));
        client_has_more_than(limit, &name, set.mask)
    }

    fn rule<const N: usize>(&mut self, chain: &str, parts: [Rule; N]) {
        self.batch.push(append_rule(&self.table, chain, joined(parts)));
    }

    fn refuse(&mut self, chain: &str, excess: Rule) {
        self.rule(chain, [protocol(libc::IPPROTO_TCP), excess, count(), reset()]);
    }

    fn limits(&mut self, links: &str, limits: &ConnectionLimits) {
        let base = limits.base_chain();
        let hook = BaseChain { kind: "filter", hook: InetHookNumber::LocalIn, priority: PRIORITY };
        self.batch.push(create_chain(&self.table, &base, Some(hook)));
        for chain in [CLIENTS, TOTAL, SUSPENSION, PROBES, CROWDED] {
            self.batch.push(create_chain(&self.table, chain, None));
        }
        for &port in &limits.ports {
            self.rule(&base, [connects_to(port), jump_to(CLIENTS)]);
        }
        if let Some(port) = limits.health_port {
            let is_foreign = linked(MetaKey::Iifname, "lo", Operator::NotEqual);
            self.rule(&base, [connects_to(port), is_foreign, jump_to(PROBES)]);
            self.refuse(PROBES, more_connections_than(MAX_FOREIGN_PROBES));
        }

        for &network in &limits.trusted {
            self.rule(CLIENTS, [comes_from(network), jump_to(TOTAL)]);
            self.rule(CROWDED, [comes_from(network), accept()]);
        }
        for set in &CLIENT_SETS {
            for (chain, limit) in [(CLIENTS, limits.per_client), (CROWDED, limits.reserve_per_client)] {
                let excess = self.client_above(chain, set, limit);
                self.refuse(chain, excess);
            }
        }
        let is_container = linked(MetaKey::Iifname, links, Operator::Equal);
        self.refuse(CLIENTS, joined([is_container, more_connections_than(limits.containers)]));
        self.rule(CLIENTS, [jump_to(TOTAL)]);

        self.rule(TOTAL, [jump_to(SUSPENSION)]);
        self.refuse(TOTAL, more_connections_than(limits.total));
        let unreserved = limits.total.saturating_sub(limits.reserve);
        self.rule(TOTAL, [more_connections_than(unreserved), jump_to(CROWDED)]);
        self.rule(TOTAL, [accept()]);
        if let Some(diversion) = limits.diversion {
            self.divert(diversion, &limits.trusted);
        }
    }

    fn divert(&mut self, diversion: Diversion, trusted: &[IpNet]) {
        let input = BaseChain { kind: "filter", hook: InetHookNumber::LocalIn, priority: 10 * PRIORITY };
        let output = BaseChain { kind: "filter", hook: InetHookNumber::LocalOut, priority: REPLY_PRIORITY };
        self.batch.push(create_chain(&self.table, DIVERT, Some(input)));
        self.batch.push(create_chain(&self.table, DIVERT_REPLIES, Some(output)));
        self.batch.push(create_chain(&self.table, DIVERT_CLIENTS, None));
        for &network in trusted {
            self.rule(DIVERT_CLIENTS, [comes_from(network), accept()]);
        }
        for set in &CLIENT_SETS {
            let excess = self.client_above(DIVERT_CLIENTS, set, diversion.after);
            self.rule(DIVERT_CLIENTS, [excess, mark_connection(DIVERTED_MARK)]);
        }
        let tcp = libc::IPPROTO_TCP;
        self.refuse(DIVERT, connects_to(diversion.to_port));
        self.rule(DIVERT, [connects_to(diversion.from_port), jump_to(DIVERT_CLIENTS)]);
        let is_diverted =
            joined([to_port(diversion.from_port, Operator::Equal), connection_has_mark(DIVERTED_MARK)]);
        self.rule(
            DIVERT,
            [protocol(tcp), is_diverted, overwrite_port(DESTINATION_PORT, tcp, diversion.to_port)],
        );
        let restore = overwrite_port(SOURCE_PORT, tcp, diversion.from_port);
        self.rule(DIVERT_REPLIES, [protocol(tcp), from_port(diversion.to_port), restore]);
    }
}

impl Table {
    fn admission_name(&self) -> String {
        format!("{}-proxy", self.name)
    }

    fn admission_writer(&self) -> Writer {
        Writer { table: self.admission_name(), batch: Vec::new() }
    }

    /// Writes the rules unless they are in force. `links` is the name prefix of the links of this node's containers.
    pub(crate) fn ensure_admission(
        &mut self,
        links: &str,
        limits: &ConnectionLimits,
    ) -> io::Result<Admission> {
        let chains = self.admission_counters()?;
        if chains.contains_key(&limits.base_chain()) {
            return Ok(Admission {
                over_share: chains.get(CLIENTS).copied().unwrap_or(0),
                over_total: [TOTAL, CROWDED].into_iter().filter_map(|chain| chains.get(chain)).sum(),
                is_total_suspended: chains.contains_key(SUSPENSION),
            });
        }
        let mut writer = self.admission_writer();
        // Create the table first, because the kernel refuses to delete a missing one.
        writer.batch =
            vec![create_table(&writer.table), delete_table(&writer.table), create_table(&writer.table)];
        writer.limits(links, limits);
        self.commit_in(FAMILY, writer.batch).map(|()| Admission::default())
    }

    pub(crate) fn suspend_total(&mut self, is_suspended: bool) -> io::Result<()> {
        let mut writer = self.admission_writer();
        writer.batch.push(delete_rules(&writer.table, Some(SUSPENSION)));
        if is_suspended {
            writer.rule(SUSPENSION, [accept()]);
        }
        self.commit_in(FAMILY, writer.batch)
    }

    pub(crate) fn remove_admission(&mut self) -> io::Result<()> {
        if self.admission_counters()?.is_empty() {
            return Ok(());
        }
        let name = self.admission_name();
        self.commit_in(FAMILY, vec![create_table(&name), delete_table(&name)])
    }

    /// Returns the sum of the counters of each chain that has rules.
    fn admission_counters(&mut self) -> io::Result<BTreeMap<String, u64>> {
        let mut chains: BTreeMap<String, u64> = BTreeMap::new();
        self.list(FAMILY, GET_RULES, &[&self.admission_name()], |rule| {
            if let Some(chain) = chain_of(rule) {
                *chains.entry(chain.to_owned()).or_default() += counted_packets(rule).unwrap_or(0);
            }
        })?;
        Ok(chains)
    }
}
