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
    Rule, SYN, accept, client_has_more_than, comes_from, count, joined, jump_to, linked,
    more_connections_than, protocol, reset, tcp_flag, to_port, unanswered,
};

const FAMILY: NetfilterProtoFamily = NetfilterProtoFamily::Inet;
/// After the network policy and most firewalls.
const PRIORITY: i32 = 100;
const CLIENTS: &str = "clients";
const TOTAL: &str = "total";
/// This chain has a rule only while the total limit is suspended.
const SUSPENSION: &str = "suspension";
const PROBES: &str = "probes";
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
    ClientSet { name: "ipv4_clients", key_type: 7, mask: &[255; 4] },
    // One customer often has a whole /48.
    ClientSet {
        name: "ipv6_clients",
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
    /// For all containers of this node together.
    pub containers: u32,
    /// Clients to which only the total applies.
    pub trusted: Vec<IpNet>,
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

struct Writer {
    table: String,
    batch: Batch,
}

impl Writer {
    fn set(&mut self, set: &ClientSet) {
        let attributes = vec![
            SetAttribute::Table(self.table.clone()),
            SetAttribute::Name(set.name.into()),
            SetAttribute::Id(set.key_type),
            SetAttribute::KeyType(set.key_type),
            SetAttribute::KeyLen(set.mask.len() as u32),
            SetAttribute::Flags(SetFlags::Eval),
        ];
        self.batch.push((NLM_F_CREATE, NfTablesMessage::NewSet(SetMessage { attributes })));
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
        for chain in [CLIENTS, TOTAL, SUSPENSION, PROBES] {
            self.batch.push(create_chain(&self.table, chain, None));
        }
        let connects_to = |port: u16| joined([tcp_flag(SYN), to_port(port, Operator::Equal), unanswered()]);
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
        }
        for set in &CLIENT_SETS {
            self.set(set);
            self.refuse(CLIENTS, client_has_more_than(limits.per_client, set.name, set.mask));
        }
        let is_container = linked(MetaKey::Iifname, links, Operator::Equal);
        self.refuse(CLIENTS, joined([is_container, more_connections_than(limits.containers)]));
        self.rule(CLIENTS, [jump_to(TOTAL)]);

        self.rule(TOTAL, [jump_to(SUSPENSION)]);
        self.refuse(TOTAL, more_connections_than(limits.total));
        self.rule(TOTAL, [accept()]);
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
                over_total: chains.get(TOTAL).copied().unwrap_or(0),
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
