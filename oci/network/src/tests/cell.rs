//! Simulated nodes. Node N has the block 10.61.N.0/24, the uplink 192.168.N.2, and a strict `rp_filter`.

use std::{
    net::{Ipv4Addr, SocketAddrV4},
    ops::Deref,
    sync::Arc,
};

use ipnet::Ipv4Net;

use super::traffic::{Host, at};
use crate::*;

/// A service address.
pub(super) const DB: Ipv4Addr = Ipv4Addr::new(240, 3, 0, 1);
/// The policy group of most tasks.
pub(super) const GROUP: u32 = 7;
/// A policy group without permits.
pub(super) const STRANGERS: u32 = 8;

/// The networks between the nodes.
pub(super) struct Cell {
    /// The router at the other end of all uplinks.
    pub(super) outside: Host,
    /// A router that stands in for the mesh. Like the mesh, it accepts only packets from a node's own block.
    pub(super) mesh: Host,
}

impl Cell {
    pub(super) fn new() -> Cell {
        let outside = Host::new(Ipv4Addr::new(192, 168, 0, 1));
        let mesh = Host::new(Ipv4Addr::UNSPECIFIED);
        outside.set("ip_forward", "1");
        mesh.set("ip_forward", "1");
        mesh.set("conf/all/rp_filter", "1");
        Cell { outside, mesh }
    }

    /// Adds an enabled node. Only nodes with odd numbers have a default route.
    pub(super) fn node(&self, number: u8) -> Node {
        let node = self.machine(number);
        self.add_mesh_device(&node);
        node.enable().unwrap();
        node
    }

    /// Adds a node that has only its uplink, and is not enabled.
    pub(super) fn machine(&self, number: u8) -> Node {
        let host = Host::new(Ipv4Addr::new(10, 61, number, 1));
        host.set("conf/all/rp_filter", "1");
        let node = Node::new(Arc::new(host), number);
        let router = self.outside.address;
        let uplink = node.uplink();
        self.outside.ip(&format!(
            "link add n{number} up type veth peer name eth0 netns {}
             addr add {router} peer {uplink} dev n{number}",
            node.namespace.path().display()
        ));
        let routed = if number % 2 == 1 { "default" } else { "192.168.0.0/16" };
        node.ip(&format!(
            "link set eth0 up
             addr add {uplink} peer {router} dev eth0
             route add {routed} via {router}"
        ));
        node
    }

    pub(super) fn add_mesh_device(&self, node: &Node) {
        // Without ARP, a link sends to its own hardware address.
        let like_tun = "address 02:00:00:00:00:01 arp off mtu 1280";
        let device = mesh_device(node.id());
        self.mesh.ip(&format!(
            "link add {device} up {like_tun} type veth peer name {device} {like_tun} netns {}
             route add {} dev {device}",
            node.namespace.path().display(),
            node.block()
        ));
    }
}

/// An agent and its machine.
pub(super) struct Node {
    pub(super) host: Arc<Host>,
    pub(super) networks: Networks,
    pub(super) topology: Topology,
    number: u8,
}

impl Deref for Node {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

fn node_id(number: u8) -> u64 {
    0x1234_5678_9abc_0000 | u64::from(number) << 8
}

impl Node {
    /// Starts an agent on a machine.
    pub(super) fn new(host: Arc<Host>, number: u8) -> Node {
        let topology = Topology {
            address: Ipv4Addr::new(10, 61, number, 1),
            blocks: vec![net(&format!("10.61.{number}.0/24"))],
            ranges: vec![net("10.61.0.0/16")],
            services: net("240.3.0.0/16"),
            resolver: Some(Resolver { addresses: net(&format!("127.{number}.0.0/16")), port: 5399 }),
        };
        let access = NodeAccess {
            ports: std::iter::once(7400..=7499).collect(),
            agent_port: Some(7411),
            metadata: false,
        };
        Node { host, networks: Networks::new(node_id(number), access), topology, number }
    }

    /// Starts the next agent of this node.
    pub(super) fn successor(&self) -> Node {
        Node::new(self.host.clone(), self.number)
    }

    pub(super) fn id(&self) -> u64 {
        node_id(self.number)
    }

    pub(super) fn uplink(&self) -> Ipv4Addr {
        Ipv4Addr::new(192, 168, self.number, 2)
    }

    pub(super) fn block(&self) -> Ipv4Net {
        self.topology.blocks[0]
    }

    #[track_caller]
    pub(super) fn agent<T>(&self, act: impl FnOnce(&Networks) -> Result<T, Error>) -> T {
        self.run(|| act(&self.networks)).unwrap()
    }

    pub(super) fn enable(&self) -> Result<(), Error> {
        self.run(|| self.networks.enable(&self.topology).and_then(|()| self.networks.restore_interlock()))
    }

    pub(super) fn update(&self, update: Update) {
        self.agent(|networks| networks.update(&update));
    }

    pub(super) fn add(&self, entries: &[PolicyEntry]) {
        self.update(Update { added: entries.to_vec(), ..Update::default() });
    }

    pub(super) fn remove(&self, entries: &[PolicyEntry]) {
        self.update(Update { removed: entries.to_vec(), ..Update::default() });
    }

    /// Lets [`GROUP`] connect to all ports of these addresses.
    pub(super) fn allow(&self, addresses: &[Ipv4Addr]) {
        let entries = addresses.iter().flat_map(|&to| [PolicyEntry::Known(to), permit(at(to, ALL_PORTS))]);
        self.add(&entries.collect::<Vec<_>>());
    }

    pub(super) fn set_service(&self, service: Service) {
        self.update(Update { services: vec![service], ..Update::default() });
    }

    /// Routes a port of the node to an endpoint, for TCP and UDP.
    pub(super) fn publish(&self, port: u16, endpoint: SocketAddrV4) {
        let ports = [false, true].map(|udp| PublicPort {
            port,
            is_open_here: true,
            udp,
            address: None,
            endpoints: vec![endpoint],
        });
        self.update(Update { public: Some(ports.to_vec()), ..Update::default() });
    }

    pub(super) fn redirect(&self, from: SocketAddrV4, to: SocketAddrV4, only_balanced: bool) {
        let redirects = Some([(from, Redirect { to, only_balanced })].into());
        self.update(Update { redirects, ..Update::default() });
    }

    pub(super) fn sweep(&self, stale: &StaleFlows) -> usize {
        self.agent(|_| sweep_connections(stale))
    }

    /// Attaches a container. `number` is both the last byte of its address and the name of its run.
    pub(super) fn container(&self, number: u8, group: u32) -> Host {
        let address = Ipv4Addr::from_bits(self.block().addr().to_bits() | u32::from(number));
        let mut task = Host::new(address);
        self.add(&[PolicyEntry::Known(address), PolicyEntry::Local(address)]);
        self.agent(|networks| networks.attach(&number.to_string(), &mut task.namespace, address, group));
        task
    }

    /// Attaches a container of [`GROUP`] that serves port 80.
    pub(super) fn task(&self, number: u8) -> Host {
        let task = self.container(number, GROUP);
        task.serve(80);
        task
    }

    pub(super) fn container_links(&self) -> usize {
        let names = self.agent(|_| links::names(&mut host_socket()?));
        names.iter().filter(|name| name.starts_with(&links::prefix(self.id()))).count()
    }
}

pub(super) fn net(text: &str) -> Ipv4Net {
    text.parse().unwrap()
}

pub(super) fn permit(to: SocketAddrV4) -> PolicyEntry {
    PolicyEntry::Permit { client: Client::Group(GROUP), to }
}

/// Routes all ports of [`DB`] to these tasks.
pub(super) fn db(tasks: &[&Host]) -> Service {
    let endpoints = tasks.iter().map(|task| task.port(ALL_PORTS)).collect();
    Service { address: DB, ports: [(ALL_PORTS, endpoints)].into(), waiting: false }
}

/// Routes only port 80 of [`DB`], as for a task on the host network.
pub(super) fn db_at(endpoint: SocketAddrV4) -> Service {
    Service { address: DB, ports: [(80, vec![endpoint])].into(), waiting: false }
}
