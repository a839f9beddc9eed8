//! The node's packet rules. `nft list table ip covey-NODE` shows them.
//!
//! The rules stay the same while containers and endpoints come and go; only the elements of sets and maps change.
//! A change therefore takes as long with ten thousand services as with one.
//!
//! A packet that passes during a commit can miss both the old and the new elements of a set. Where that would
//! fail a connection, the lookup is made twice.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use netlink_packet_netfilter::nftables::{InetHookNumber, MetaKey, Operator};

use super::{
    elements::Set,
    expressions::{
        ACK, DESTINATION, DESTINATION_PORT, First, RST, Rule, SOURCE, SOURCE_PORT, accept, add_to_mark,
        balance, change_address, change_port, connection_has_mark, discard, do_not_track, forged, has_dscp,
        has_mark, invalid, is_in, is_new, is_reply, is_request, is_syn, joined, jump, linked, local, log_to,
        mark_connection, masquerade, outside, overwrite, ping, protocol, record_in, reset, routed_via,
        sent_by_user, set_dscp, set_tcp_flags, source_nat, tcp_flag, to_port, to_ports, translate,
        translated, unanswered, unassured, unreachable, within,
    },
};
use crate::{
    links::{self, ALL_LINKS, ALL_MESH_DEVICES},
    settings::{
        BACKGROUND_MARK, CHECK_MARK, NodeAccess, REPLAY_MARK, SCREENED_MARK, Topology, gateway, log_group,
        mesh_next_hop,
    },
};

/// Up to this number of endpoints, each has one slot.
pub(crate) const MAX_EXACT_SLOTS: u32 = 16;
/// The number of slots that are shared when there are more than `MAX_EXACT_SLOTS` endpoints.
pub(crate) const MANY_SLOTS: u32 = 256;

/// Tells the receiving node that a connection was made to a service or a published port, so that any task of the
/// job may serve it. The value is from the pool for local use (RFC 2474), and only travels inside the mesh.
const BALANCED_DSCP: u8 = 3;
/// Tells the mesh that a packet gives way to others (PROTOCOL background-traffic).
const BACKGROUND_DSCP: u8 = 7;
/// Has the meanings of both `BALANCED_DSCP` and `BACKGROUND_DSCP`.
const BALANCED_BACKGROUND_DSCP: u8 = 11;
/// The values of the DSCP field with which the packets of [`crate::PolicyEntry::Background`] enter the mesh.
pub const BACKGROUND_DSCPS: [u8; 2] = [BACKGROUND_DSCP, BALANCED_BACKGROUND_DSCP];
/// The user that the proxy of domains runs as.
const PROXY_USER: u32 = 65532;

pub(super) const TCP_AND_UDP: [i32; 2] = [libc::IPPROTO_TCP, libc::IPPROTO_UDP];
pub(super) const DNS_PORT: u16 = 53;
/// The port of the gateway that gets a container's queries to 127.0.0.11. IANA has not assigned it, and the kernel
/// never chooses such a low port for a connection.
pub(super) const LOOPBACK_DNS_PORT: u16 = 60;
const LOOPBACK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::LOCALHOST, 8);
/// The complete name of the loopback interface.
pub(super) const LOOPBACK_LINK: &str = "lo\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
const TO: First = First::Packet(DESTINATION);

/// Cloud metadata addresses, which hand out the node's credentials to anyone who asks: the range that most
/// clouds use, Alibaba's address, and Azure's second address.
const METADATA: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(100, 100, 100, 200), 32),
    Ipv4Net::new_assert(Ipv4Addr::new(168, 63, 129, 16), 32),
];

/// The table's chains. The base chains come first, in the order in which a packet passes them.
#[derive(Clone, Copy, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Chain {
    /// Drops forged packets before they are tracked.
    Guard,
    /// Applies the network policy to the address that the client has asked for.
    Screen,
    /// Translates the destinations of arriving packets.
    Prerouting,
    /// Marks packets for the interlock, and handles those for services that have no endpoint.
    Unserved,
    Forward,
    /// Limits what containers reach on the node.
    ToNode,
    /// Translates the sources of packets for the node's own programs.
    Input,
    ToLoopback,
    FromLoopback,
    /// Like `Prerouting`, for the node's own programs.
    Output,
    /// Like `Unserved`, for the node's own programs.
    UnservedLocal,
    /// Sees each packet together with the link on which it really leaves.
    Leaving,
    /// Translates sources.
    Postrouting,
    /// The policy for a packet from a local container to the cell.
    FromTask,
    /// Refuses a packet to a known address, and records that.
    Forbidden,
    /// The policy for a packet from a worker.
    FromWorker,
    /// Picks the task for a connection to a port of a service whose tasks listen on other numbers.
    ChooseByPort,
    /// Picks the task for any other connection to a service.
    Choose,
    /// Picks the task for a connection to a public port.
    ChoosePublished,
    /// Redirects a connection to a task that is stopping.
    Late,
    /// Translates a container's connection to a port that another machine of the cell publishes.
    PublishedElsewhere,
    /// Limits what containers reach on the cell's other machines.
    ToMachine,
    /// The policy for a packet from an internal container to an uplink.
    ToOutside,
    /// The policy for a packet from a local container to a machine of the cell.
    NodePorts,
    /// Observes the packets for the address of a task that may sleep.
    ToSleeper,
    /// Like `ToSleeper`, for a task on the host network.
    ToSleeperPort,
    /// Hands a SYN to the agent instead of the task.
    Trap,
    /// Responds as a closed port does.
    Refuse,
}

/// Where the kernel calls a chain.
pub(crate) struct BaseChain {
    pub(crate) kind: &'static str,
    pub(crate) hook: InetHookNumber,
    pub(crate) priority: i32,
}

impl Chain {
    pub(crate) fn name(self) -> String {
        <&str>::from(self).to_string()
    }

    /// Returns `None` for a chain that only other chains jump to. The NAT chains run 10 ahead of the usual
    /// priority to precede other programs' rules, because only the first translation counts.
    pub(crate) fn base(self) -> Option<BaseChain> {
        let filter = |hook, priority| Some(BaseChain { kind: "filter", hook, priority });
        let nat = |hook, priority| Some(BaseChain { kind: "nat", hook, priority });
        match self {
            Chain::Guard => filter(InetHookNumber::PreRouting, -300),
            Chain::Screen => filter(InetHookNumber::PreRouting, -150),
            Chain::Prerouting => nat(InetHookNumber::PreRouting, -110),
            Chain::Unserved => filter(InetHookNumber::PreRouting, -90),
            Chain::Forward => filter(InetHookNumber::Forward, 0),
            Chain::ToNode => filter(InetHookNumber::LocalIn, 0),
            Chain::Input => nat(InetHookNumber::LocalIn, 90),
            Chain::ToLoopback => filter(InetHookNumber::LocalIn, 200),
            Chain::FromLoopback => filter(InetHookNumber::LocalOut, -300),
            Chain::Output => nat(InetHookNumber::LocalOut, -110),
            Chain::UnservedLocal => filter(InetHookNumber::LocalOut, 0),
            Chain::Leaving => filter(InetHookNumber::PostRouting, 0),
            Chain::Postrouting => nat(InetHookNumber::PostRouting, 90),
            _ => None,
        }
    }
}

/// Everything that the rules depend on, apart from set elements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    pub(crate) node: u64,
    pub(crate) topology: Topology,
    /// The machine's own networks that lie inside the cell's ranges.
    pub(crate) exempt: Vec<Ipv4Net>,
    pub(crate) access: NodeAccess,
    /// Whether to include the rules for sleeping tasks, which need further kernel modules.
    pub(crate) has_sleepers: bool,
}

#[derive(Default)]
struct Rules(Vec<(Chain, Rule)>);

impl Rules {
    fn add<const N: usize>(&mut self, chain: Chain, parts: [Rule; N]) {
        self.0.push((chain, joined(parts)));
    }
}

fn arrives_on(prefix: &str) -> Rule {
    linked(MetaKey::Iifname, prefix, Operator::Equal)
}

fn leaves_on(prefix: &str) -> Rule {
    linked(MetaKey::Oifname, prefix, Operator::Equal)
}

/// Matches packets whose link (`Iifname` or `Oifname`) connects to something other than the cell and this node.
fn uplink(which: MetaKey) -> Rule {
    joined([ALL_LINKS, LOOPBACK_LINK].map(|prefix| linked(which, prefix, Operator::NotEqual)))
}

/// Matches packets of this protocol for a task on the host network.
fn to_host_port(number: i32) -> Rule {
    joined([protocol(number), is_in(Set::HostPorts, TO, &[DESTINATION_PORT])])
}

fn record_refused_port() -> Rule {
    record_in(Set::RefusedPorts, First::Packet(SOURCE), &[DESTINATION, DESTINATION_PORT])
}

fn slot_counts() -> impl Iterator<Item = u32> {
    (1..=MAX_EXACT_SLOTS).chain([MANY_SLOTS])
}

impl Layout {
    /// Returns all rules, each with its chain.
    pub(crate) fn rules(&self) -> Vec<(Chain, Rule)> {
        let mut rules = Rules::default();
        rules.add(Chain::Refuse, [protocol(libc::IPPROTO_TCP), reset()]);
        rules.add(Chain::Refuse, [unreachable()]);
        self.mark_as_screened(&mut rules);
        self.guard_the_cell(&mut rules);
        self.mark_for_the_mesh(&mut rules);
        self.enforce_policy(&mut rules);
        self.guard_the_node(&mut rules);
        self.guard_the_outside(&mut rules);
        self.guard_other_machines(&mut rules);
        self.route_dns(&mut rules);
        self.route_services(&mut rules);
        self.route_public_ports(&mut rules);
        self.route_late_connections(&mut rules);
        self.translate_sources(&mut rules);
        if self.has_sleepers {
            self.watch_sleepers(&mut rules);
        }
        rules.0
    }

    fn sent_by_container(&self) -> Rule {
        arrives_on(&links::prefix(self.node))
    }

    fn gateways(&self) -> impl Iterator<Item = Ipv4Net> {
        self.topology.blocks.iter().map(|block| gateway(block.addr()).into())
    }

    /// Lets the cell's packets pass [`crate::interlock`]. This happens after NAT, and after the chains in which other
    /// programs usually overwrite the mark. The node's own packets keep their marks, which other rules compare.
    fn mark_as_screened(&self, rules: &mut Rules) {
        let Topology { ranges, blocks, .. } = &self.topology;
        let unrouted = blocks.iter().filter(|block| !ranges.iter().any(|range| range.contains(*block)));
        for &network in ranges.iter().chain(unrouted) {
            for field in [SOURCE, DESTINATION] {
                let arrives = linked(MetaKey::Iifname, LOOPBACK_LINK, Operator::NotEqual);
                rules.add(Chain::Unserved, [within(field, network), arrives, add_to_mark(SCREENED_MARK)]);
            }
        }
    }

    /// Keeps the cell's addresses inside the cell: a neighbour cannot route packets in, and none leave unencrypted.
    fn guard_the_cell(&self, rules: &mut Rules) {
        rules.add(Chain::Guard, [self.sent_by_container(), forged(), discard()]);
        rules.add(Chain::Guard, [self.sent_by_container(), within(DESTINATION, LOOPBACK), discard()]);
        for &range in &self.topology.ranges {
            rules.add(Chain::Guard, [within(SOURCE, range), uplink(MetaKey::Iifname), forged(), discard()]);
        }
        for network in self.gateways().chain([self.topology.services]) {
            rules.add(Chain::Guard, [within(DESTINATION, network), uplink(MetaKey::Iifname), discard()]);
        }
        let uninvited = || joined([translated(false), unanswered()]);
        // The sender may also be a container of another cell on this machine.
        let of_stranger =
            self.topology.ranges.iter().flat_map(|range| outside(SOURCE, *range)).collect::<Rule>();
        for link in [links::prefix(self.node), links::mesh_device(self.node)] {
            rules.add(Chain::Forward, [uninvited(), leaves_on(&link), uplink(MetaKey::Iifname), discard()]);
            rules.add(Chain::Forward, [uninvited(), leaves_on(&link), of_stranger.clone(), discard()]);
        }
        // Services and redirects would translate its packets, which then count as invited.
        for &network in self.topology.blocks.iter().chain([&self.topology.services]) {
            let from_other_cell = joined([arrives_on(ALL_LINKS), of_stranger.clone()]);
            rules
                .add(Chain::Screen, [unanswered(), within(DESTINATION, network), from_other_cell, discard()]);
        }
        // One of the machine's own routes may cover the address of a task.
        let is_astray = || joined([uplink(MetaKey::Oifname), is_in(Set::Known, TO, &[])]);
        rules.add(Chain::Forward, [arrives_on(ALL_LINKS), is_astray(), discard()]);
        rules.add(Chain::Leaving, [within(SOURCE, self.topology.address.into()), is_astray(), discard()]);
        // A route may also cover another node's mesh address, to which mirrors send their data. Translated
        // connections are left out, because the client of a published port may be in an exempt network.
        for &range in &self.topology.ranges {
            for state in [translated(false), invalid()] {
                let in_cell =
                    joined([within(SOURCE, self.topology.address.into()), within(DESTINATION, range)]);
                rules.add(Chain::Leaving, [in_cell, uplink(MetaKey::Oifname), state, discard()]);
            }
        }
        // Invalid packets are not masqueraded.
        rules.add(Chain::Forward, [invalid(), self.sent_by_container(), uplink(MetaKey::Oifname), discard()]);
        // The uplinks did not forward unrelated traffic before covey enabled forwarding.
        rules.add(Chain::Forward, [uninvited(), is_in(Set::Uplinks, First::Link, &[]), discard()]);
    }

    /// Checks every packet of a client, not only the first. An open connection therefore neither outlasts its
    /// permit, nor carries over to the next owner of an address.
    fn enforce_policy(&self, rules: &mut Rules) {
        let permit = |rules: &mut Rules, chain, client, addresses, ports| {
            rules.add(chain, [is_in(addresses, client, &[DESTINATION]), accept()]);
            for number in TCP_AND_UDP {
                rules.add(
                    chain,
                    [protocol(number), is_in(ports, client, &[DESTINATION, DESTINATION_PORT]), accept()],
                );
            }
        };
        rules.add(Chain::Screen, [is_reply(), accept()]);
        for &range in self.topology.ranges.iter().chain([&self.topology.services]) {
            rules.add(
                Chain::Screen,
                [self.sent_by_container(), within(DESTINATION, range), jump(Chain::FromTask)],
            );
        }
        for chain in
            [Chain::FromTask, Chain::Forbidden, Chain::NodePorts, Chain::ToMachine, Chain::PublishedElsewhere]
        {
            permit(rules, chain, First::Group, Set::Permits, Set::PortPermits);
        }
        // `ToNode` decides about the node's own addresses, but it does not check redirected connections.
        for number in TCP_AND_UDP {
            let is_stopping = joined([protocol(number), is_in(Set::StoppingPorts, TO, &[DESTINATION_PORT])]);
            let to_node = local(DESTINATION, Operator::Equal);
            rules.add(Chain::FromTask, [unanswered(), is_stopping, to_node, jump(Chain::NodePorts)]);
        }
        rules.add(Chain::FromTask, [local(DESTINATION, Operator::Equal), accept()]);
        // An invalid packet may be a late reply, which must not reset its connection.
        rules.add(Chain::FromTask, [invalid(), discard()]);
        rules.add(Chain::FromTask, [is_in(Set::Known, TO, &[]), jump(Chain::Forbidden)]);
        for &network in &self.exempt {
            rules.add(Chain::FromTask, [within(DESTINATION, network), accept()]);
        }
        for number in TCP_AND_UDP {
            rules.add(Chain::FromTask, [to_host_port(number), record_refused_port()]);
            rules.add(Chain::FromTask, [to_host_port(number), jump(Chain::Forbidden)]);
        }
        rules.add(Chain::FromTask, [unanswered(), discard()]);
        rules.add(Chain::Forbidden, [record_in(Set::Refused, First::Packet(SOURCE), &[DESTINATION])]);
        rules.add(Chain::Forbidden, [jump(Chain::Refuse)]);

        // Root on a worker can remove the worker's rules, so the receiver checks again. It does not refuse,
        // because it may not have heard of the worker's newest task yet.
        let from_mesh = arrives_on(&links::mesh_device(self.node));
        rules.add(
            Chain::Screen,
            [from_mesh, is_in(Set::Workers, First::SourceBlock, &[]), jump(Chain::FromWorker)],
        );
        permit(rules, Chain::FromWorker, First::SourceBlock, Set::WorkerPermits, Set::WorkerPortPermits);
        rules.add(Chain::FromWorker, [is_in(Set::Known, TO, &[]), discard()]);
        rules.add(Chain::FromWorker, [unanswered(), discard()]);

        // These rules precede those that open ports to every container. A connection to a published port stays
        // untranslated, and so ends in `NodePorts`.
        let is_confined = || joined([self.sent_by_container(), is_in(Set::Confined, First::Group, &[])]);
        rules.add(Chain::NodePorts, [is_confined(), jump(Chain::Refuse)]);
        rules.add(Chain::ChoosePublished, [is_confined(), accept()]);
    }

    /// Keeps internal containers in the cell. An exit ends the chain `Forward`, so this follows `guard_the_node`.
    fn guard_the_outside(&self, rules: &mut Rules) {
        let is_internal = joined([self.sent_by_container(), is_in(Set::Internal, First::Group, &[])]);
        rules.add(
            Chain::Forward,
            [unanswered(), is_internal, uplink(MetaKey::Oifname), jump(Chain::ToOutside)],
        );
        rules.add(Chain::ToOutside, [is_in(Set::Machines, TO, &[]), jump(Chain::Refuse)]);
        rules.add(Chain::ToOutside, [is_in(Set::Exits, First::Group, &[DESTINATION]), accept()]);
        rules.add(Chain::ToOutside, [jump(Chain::Refuse)]);
    }

    fn guard_the_node(&self, rules: &mut Rules) {
        let is_closed = is_in(Set::ClosedPorts, First::Protocol, &[DESTINATION_PORT]);
        rules.add(Chain::ToNode, [unanswered(), is_syn(), is_closed, reset()]);
        for network in METADATA.into_iter().filter(|_| !self.access.metadata) {
            // The cloud's name server may be at the same address.
            let not_dns = joined([protocol(libc::IPPROTO_TCP), to_port(DNS_PORT, Operator::NotEqual)]);
            rules.add(
                Chain::Guard,
                [self.sent_by_container(), within(DESTINATION, network), not_dns, reset()],
            );
        }
        let new = || joined([self.sent_by_container(), translated(false), unanswered()]);
        if let Some(port) = self.access.agent_port {
            let to_agent = || joined([new(), protocol(libc::IPPROTO_UDP), to_port(port, Operator::Equal)]);
            rules.add(Chain::ToNode, [to_agent(), unreachable()]);
            rules.add(Chain::Forward, [to_agent(), uplink(MetaKey::Oifname), unreachable()]);
        }
        // Invalid packets belong to no connection, so the other rules miss them. The kernel would respond to some
        // with a reset.
        rules.add(Chain::ToNode, [self.sent_by_container(), invalid(), discard()]);
        rules.add(Chain::ToNode, [new(), jump(Chain::NodePorts)]);
        // An open connection to a task on the host network ends with its permit, too.
        rules.add(Chain::ToNode, [is_reply(), accept()]);
        let to_task = joined([translated(false), is_in(Set::Known, TO, &[])]);
        rules.add(Chain::ToNode, [self.sent_by_container(), to_task, jump(Chain::NodePorts)]);
        self.accept_open_ports(rules, Chain::NodePorts);
        rules.add(Chain::NodePorts, [ping(), accept()]);
        for number in TCP_AND_UDP {
            let to_task = joined([translated(false), to_host_port(number)]);
            rules.add(Chain::ToNode, [self.sent_by_container(), to_task, jump(Chain::NodePorts)]);
            rules.add(Chain::NodePorts, [to_host_port(number), record_refused_port()]);
        }
        rules.add(Chain::NodePorts, [jump(Chain::Refuse)]);
    }

    /// Containers reach the cell's other machines only as they reach their own. The receiver cannot check that,
    /// because their packets arrive with the address of this machine.
    fn guard_other_machines(&self, rules: &mut Rules) {
        let to_machine = || joined([self.sent_by_container(), is_in(Set::Machines, TO, &[])]);
        rules.add(Chain::Forward, [to_machine(), uplink(MetaKey::Oifname), jump(Chain::ToMachine)]);
        rules.add(Chain::ToMachine, [is_reply(), accept()]);
        rules.add(Chain::ToMachine, [unanswered(), jump(Chain::NodePorts)]);
        for number in TCP_AND_UDP {
            rules.add(Chain::ToMachine, [to_host_port(number), jump(Chain::NodePorts)]);
        }

        // This node picks the task behind a published port. If it let the packet pass instead, a user could
        // publish the port of a program on the other machine, and so reach that program.
        let is_remote = local(DESTINATION, Operator::NotEqual);
        rules.add(Chain::Prerouting, [to_machine(), is_remote, jump(Chain::PublishedElsewhere)]);
        // Nor may that user take over the connections that are allowed to reach the program.
        self.accept_open_ports(rules, Chain::PublishedElsewhere);
        for (set, fields) in [(Set::PublishedInCell, 1), (Set::PublishedInCellAt, 2)].repeat(2) {
            let request = is_in(set, First::Protocol, &[DESTINATION_PORT, DESTINATION][..fields]);
            rules.add(Chain::PublishedElsewhere, [request, jump(Chain::ChoosePublished)]);
        }
    }

    /// Accepts packets for the ports of a machine that every container may reach.
    fn accept_open_ports(&self, rules: &mut Rules, chain: Chain) {
        for ports in self.access.ports.iter().chain([&(DNS_PORT..=DNS_PORT)]) {
            for number in TCP_AND_UDP {
                rules.add(chain, [protocol(number), to_ports(ports), accept()]);
            }
        }
    }

    fn route_dns(&self, rules: &mut Rules) {
        let Some(resolver) = &self.topology.resolver else { return };
        for number in TCP_AND_UDP {
            let to_resolver = |server, port| {
                let query =
                    joined([within(DESTINATION, server), protocol(number), to_port(port, Operator::Equal)]);
                joined([query, change_port(resolver.port)])
            };
            rules.add(Chain::Output, [to_resolver(resolver.addresses, DNS_PORT)]);
            for gateway in self.gateways() {
                for port in [DNS_PORT, LOOPBACK_DNS_PORT] {
                    rules.add(Chain::Prerouting, [self.sent_by_container(), to_resolver(gateway, port)]);
                }
            }
        }
    }

    fn route_services(&self, rules: &mut Rules) {
        let to_service = || within(DESTINATION, self.topology.services);
        for number in TCP_AND_UDP {
            for slots in slot_counts() {
                let by_port = balance(Set::Endpoints, TO, Some(DESTINATION_PORT), slots);
                rules.add(Chain::ChooseByPort, [protocol(number), by_port]);
                rules.add(Chain::Choose, [protocol(number), balance(Set::Tasks, TO, None, slots)]);
            }
        }
        for chain in [Chain::Prerouting, Chain::Output] {
            rules.add(chain, [to_service(), ping(), change_address(self.topology.address)]);
            for choose in [Chain::ChooseByPort, Chain::ChooseByPort, Chain::Choose, Chain::Choose] {
                rules.add(chain, [to_service(), jump(choose)]);
            }
        }
        let fallback = translate(Set::Fallbacks, First::Group, &[DESTINATION]);
        rules.add(Chain::Prerouting, [to_service(), self.sent_by_container(), fallback]);
        for chain in [Chain::Unserved, Chain::UnservedLocal] {
            rules.add(chain, [to_service(), is_in(Set::Waiting, TO, &[]), discard()]);
            rules.add(chain, [to_service(), jump(Chain::Refuse)]);
        }
        // A fallback may not be listening yet. While its service is waiting, its clients retry instead of failing.
        let is_waiting = is_in(Set::Waiting, First::OriginalDestination, &[]);
        rules.add(Chain::Forward, [tcp_flag(RST), unassured(), is_waiting, discard()]);
    }

    fn route_public_ports(&self, rules: &mut Rules) {
        for number in TCP_AND_UDP {
            for slots in slot_counts() {
                let choice = balance(Set::Targets, First::Protocol, Some(DESTINATION_PORT), slots);
                rules.add(Chain::ChoosePublished, [protocol(number), choice]);
            }
        }
        let node = self.topology.address;
        let localhost = |field| within(field, Ipv4Addr::LOCALHOST.into());
        for (set, fields) in [(Set::Published, 1), (Set::PublishedAt, 2)] {
            let request = || is_in(set, First::Protocol, &[DESTINATION_PORT, DESTINATION][..fields]);
            let response = is_in(set, First::Protocol, &[SOURCE_PORT, SOURCE][..fields]);
            let choose =
                || joined([request(), local(DESTINATION, Operator::Equal), jump(Chain::ChoosePublished)]);
            for _ in 0..2 {
                // A neighbour could send packets addressed to 127.0.0.1.
                rules.add(Chain::Prerouting, [outside(DESTINATION, LOOPBACK), choose()]);
                rules.add(Chain::Output, [choose()]);
            }
            // Rewrite the loopback address, because the kernel only routes packets from 127.0.0.1 to a link that
            // has `route_localnet` set. That setting would expose the node's loopback whenever this table is missing.
            rules.add(
                Chain::FromLoopback,
                [localhost(SOURCE), localhost(DESTINATION), request(), overwrite(SOURCE, node)],
            );
            let to_node = within(DESTINATION, node.into());
            rules.add(
                Chain::ToLoopback,
                [localhost(SOURCE), to_node, response, overwrite(DESTINATION, Ipv4Addr::LOCALHOST)],
            );
        }
    }

    /// Sets the DSCP of packets that enter the mesh. The last matching rule wins. These rules must precede the
    /// policy, which ends the chain `Screen` for the packets that it accepts.
    fn mark_for_the_mesh(&self, rules: &mut Rules) {
        let to_mesh = || leaves_on(&links::mesh_device(self.node));
        // A NAT chain would not see a SYN that is sent again.
        let is_balanced = || joined([unanswered(), translated(true)]);
        let is_background = || is_in(Set::Background, First::Packet(SOURCE), &[]);
        for dscp in BACKGROUND_DSCPS {
            let is_marked = || has_dscp(dscp, Operator::Equal);
            // The responses to a background client give way too, because they may be a large download.
            let from_mesh = arrives_on(&links::mesh_device(self.node));
            rules
                .add(Chain::Screen, [is_marked(), from_mesh, is_request(), mark_connection(BACKGROUND_MARK)]);
            // A program or an outside client may use the same value for a purpose of its own.
            rules.add(Chain::Leaving, [is_marked(), to_mesh(), set_dscp(0)]);
        }
        rules.add(
            Chain::Leaving,
            [to_mesh(), connection_has_mark(BACKGROUND_MARK), set_dscp(BACKGROUND_DSCP)],
        );
        rules.add(Chain::Leaving, [to_mesh(), is_background(), set_dscp(BACKGROUND_DSCP)]);
        rules.add(Chain::Leaving, [is_balanced(), to_mesh(), set_dscp(BALANCED_DSCP)]);
        rules.add(
            Chain::Leaving,
            [is_balanced(), to_mesh(), is_background(), set_dscp(BALANCED_BACKGROUND_DSCP)],
        );
    }

    /// Handles the packets for tasks of this node that are stopping or have ended.
    fn route_late_connections(&self, rules: &mut Rules) {
        // The proxy dials a task's own address, but any task of the job may respond. This chain runs before NAT.
        for &range in &self.topology.ranges {
            rules.add(
                Chain::FromLoopback,
                [within(DESTINATION, range), sent_by_user(PROXY_USER), set_dscp(BALANCED_DSCP)],
            );
        }
        let is_direct =
            joined([BALANCED_DSCP, BALANCED_BACKGROUND_DSCP].map(|dscp| has_dscp(dscp, Operator::NotEqual)));
        rules.add(Chain::Late, [is_in(Set::Pinned, TO, &[]), is_direct, accept()]);
        for number in [TCP_AND_UDP, TCP_AND_UDP].concat() {
            rules.add(Chain::Late, [protocol(number), translate(Set::MovedPorts, TO, &[DESTINATION_PORT])]);
        }
        for _ in 0..2 {
            rules.add(Chain::Late, [translate(Set::Moved, TO, &[])]);
        }
        for &block in &self.topology.blocks {
            rules.add(
                Chain::Prerouting,
                [within(DESTINATION, block), arrives_on(ALL_LINKS), jump(Chain::Late)],
            );
            rules.add(Chain::Output, [within(DESTINATION, block), jump(Chain::Late)]);
            // An address without a container is routed to the mesh, like the rest of its range. Old connections
            // get a reset. New ones are dropped, so that they succeed if the task is about to start.
            let is_vacant = || joined([within(DESTINATION, block), leaves_on(ALL_MESH_DEVICES)]);
            rules.add(Chain::Forward, [is_vacant(), tcp_flag(ACK), reset()]);
            rules.add(Chain::Forward, [is_vacant(), discard()]);
            rules.add(Chain::UnservedLocal, [is_vacant(), translated(false), jump(Chain::Refuse)]);
            // After a translation, this hook still reports the link of the original destination.
            for &range in self.topology.ranges.iter().filter(|range| range.contains(&block)) {
                let is_vacant = joined([within(DESTINATION, block), routed_via(mesh_next_hop(range))]);
                rules.add(Chain::UnservedLocal, [is_vacant, tcp_flag(ACK), reset()]);
            }
        }
    }

    /// Records the traffic of sleepers, and traps their new connections. These rules follow the policy and the
    /// machine's firewall, so a refused connection wakes nothing (PROTOCOL trap-after-policy).
    fn watch_sleepers(&self, rules: &mut Rules) {
        let has_port_in = |set: Set| is_in(set, First::Protocol, &[DESTINATION_PORT]);
        rules.add(Chain::Leaving, [is_in(Set::Sleepers, TO, &[]), is_request(), jump(Chain::ToSleeper)]);
        rules.add(
            Chain::ToLoopback,
            [has_port_in(Set::SleeperPorts), is_request(), jump(Chain::ToSleeperPort)],
        );
        for chain in [Chain::ToSleeper, Chain::ToSleeperPort] {
            // The packets that follow the close of a socket no longer have its mark.
            rules.add(chain, [has_mark(CHECK_MARK), mark_connection(CHECK_MARK)]);
            rules.add(chain, [connection_has_mark(CHECK_MARK), accept()]);
        }
        rules.add(Chain::ToSleeper, [ping(), accept()]);
        rules.add(Chain::ToSleeper, [record_in(Set::Visited, TO, &[])]);
        rules.add(Chain::ToSleeperPort, [record_in(Set::VisitedPorts, First::Protocol, &[DESTINATION_PORT])]);
        for _ in 0..2 {
            rules
                .add(Chain::ToSleeper, [is_syn(), is_new(), is_in(Set::Trapped, TO, &[]), jump(Chain::Trap)]);
            rules.add(
                Chain::ToSleeperPort,
                [is_syn(), is_new(), has_port_in(Set::TrappedPorts), jump(Chain::Trap)],
            );
        }

        // If the SYN were dropped, the kernel would forget its connection and how that was translated. It travels on
        // as a reset instead, which TCP ignores because it has no such connection.
        rules.add(Chain::Trap, [log_to(log_group(self.node))]);
        rules.add(Chain::Trap, [protocol(libc::IPPROTO_TCP), set_tcp_flags(RST), accept()]);
        // A kernel may refuse to change the packet. The client then connects with its own retry.
        rules.add(Chain::Trap, [discard()]);
        // A replayed SYN has already been tracked and translated.
        rules.add(Chain::FromLoopback, [has_mark(REPLAY_MARK), is_syn(), do_not_track()]);
        rules.add(Chain::Forward, [leaves_on(&links::parking::name(self.node)), tcp_flag(ACK), reset()]);
    }

    /// Servers see the true address of a client in the cell. The source changes only where the reply would not
    /// find its way back.
    fn translate_sources(&self, rules: &mut Rules) {
        let node = self.topology.address;
        let to_mesh = || leaves_on(&links::mesh_device(self.node));
        // A task has connected to its own service address, and was chosen.
        let is_hairpin = is_in(Set::Hairpins, First::Packet(SOURCE), &[DESTINATION]);
        rules.add(Chain::Postrouting, [is_hairpin, source_nat(node)]);
        for &block in &self.topology.blocks {
            rules.add(Chain::Postrouting, [within(SOURCE, block), uplink(MetaKey::Oifname), masquerade()]);
            rules.add(Chain::Postrouting, [within(SOURCE, block), accept()]);
            rules.add(Chain::Input, [within(SOURCE, block), accept()]);
        }
        // A UDP server on the host network that is bound to all addresses replies from the one that faces its
        // client. The reply is only recognised if that is the mesh address.
        rules.add(Chain::Input, [arrives_on(&links::mesh_device(self.node)), accept()]);
        for chain in [Chain::Input, Chain::Postrouting] {
            let to_host_task = joined([within(DESTINATION, node.into()), translated(true)]);
            rules.add(chain, [protocol(libc::IPPROTO_UDP), to_host_task, source_nat(node)]);
        }
        // Other nodes accept only packets from this node's blocks.
        rules.add(Chain::Postrouting, [to_mesh(), source_nat(node)]);
    }
}
