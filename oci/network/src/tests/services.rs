//! Service addresses between simulated nodes, each a network namespace, joined by a router.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::{
    fs,
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    path::PathBuf,
    process::Command,
    thread,
    time::Duration,
};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use super::{host, links, tables, within};
use crate::*;

pub(crate) const PORT: u16 = 5432;
pub(crate) const DB: Ipv4Addr = Ipv4Addr::new(240, 3, 0, 1);

/// A simulated node with an agent.
pub(crate) struct Node {
    pub(crate) address: Ipv4Addr,
    pub(crate) path: PathBuf,
    pub(crate) networks: Networks,
    _namespace: Namespace,
}

impl Node {
    /// Calls `act` with the agent's networks, inside the node's network namespace.
    pub(crate) fn agent<T: Send>(&self, act: impl FnOnce(&Networks) -> T + Send) -> T {
        within(&self.path, || act(&self.networks))
    }

    fn services(&self) -> ServiceNetwork {
        let resolver = Resolver { addresses: Subnet::of(Ipv4Addr::new(127, 77, 0, 0), 16), port: 5399 };
        ServiceNetwork { range: Subnet::of(DB, 16), node: self.address, resolver: Some(resolver) }
    }

    pub(crate) fn enable(&self) {
        self.agent(|networks| networks.enable_services(&self.services())).unwrap();
    }

    pub(crate) fn set(&self, services: &[Service]) {
        self.agent(|networks| networks.set_services(services)).unwrap();
    }

    /// A container with a server at port 80, published at `port`.
    pub(crate) fn container(&self, run: &str, port: u16) -> Namespace {
        let mut namespace = Namespace::create().unwrap();
        let ports = vec![Published { port, inside: 80 }];
        self.agent(|networks| networks.attach(run, &mut namespace, ports, port.into())).unwrap();
        namespace
    }
}

/// Nodes with the addresses 10.77.0.1 and so on. The calling thread is moved to the router between them.
pub(crate) fn nodes<const N: usize>() -> [Node; N] {
    host();
    forwarding::set("net/ipv4/ip_forward", "1").unwrap();
    std::array::from_fn(|n| {
        let address = Ipv4Addr::new(10, 77, 0, n as u8 + 1);
        let mut namespace = Namespace::create().unwrap();
        let mut router = host_socket().unwrap();
        let gateway = Ipv4Addr::new(10, 77, 0, 254);
        links::connect(&mut router, &format!("n{n}"), &mut namespace, gateway, address, 1400).unwrap();
        let path = namespace.path();
        within(&path, || {
            forwarding::set("net/ipv4/conf/all/rp_filter", "1").unwrap();
            forwarding::set("net/ipv4/ip_forward", "0").unwrap();
            // The servers close first, and clients share addresses: a port that is used again within a minute would meet the
            // server's TIME_WAIT, with the timestamps of another client, and be ignored (PAWS, RFC 7323).
            forwarding::set("net/ipv4/tcp_max_tw_buckets", "0").unwrap();
        });
        Node { address, path, networks: Networks::new(n as u64 + 1, None), _namespace: namespace }
    })
}

/// A server on TCP and UDP that answers with its letter and the client's address.
pub(crate) fn serve(path: &PathBuf, port: u16, letter: char) {
    let (tcp, udp) = within(path, || {
        let all = ("0.0.0.0", port);
        (TcpListener::bind(all).unwrap(), UdpSocket::bind(all).unwrap())
    });
    thread::spawn(move || {
        while let Ok((mut stream, from)) = tcp.accept() {
            let _ = write!(stream, "{letter} {}", from.ip());
        }
    });
    thread::spawn(move || {
        while let Ok((_, from)) = udp.recv_from(&mut [0; 9]) {
            let _ = udp.send_to(format!("{letter} {}", from.ip()).as_bytes(), from);
        }
    });
}

fn ask_tcp(service: Ipv4Addr) -> Result<String, ErrorKind> {
    ask_within(Duration::from_secs(5), (service, PORT))
}

pub(crate) fn ask_within(patience: Duration, to: (Ipv4Addr, u16)) -> Result<String, ErrorKind> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from(to), patience).map_err(|e| e.kind())?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).map_err(|e| e.kind())?;
    Ok(answer)
}

fn ask_udp(service: Ipv4Addr) -> Result<String, ErrorKind> {
    ask_udp_at((service, PORT))
}

pub(crate) fn ask_udp_at(to: (Ipv4Addr, u16)) -> Result<String, ErrorKind> {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let mut answer = [0; 99];
    let asked = socket.connect(to).and_then(|()| socket.send(b"?")).and_then(|_| socket.recv(&mut answer));
    asked.map(|n| String::from_utf8_lossy(&answer[..n]).into()).map_err(|e| e.kind())
}

pub(crate) fn ping(address: Ipv4Addr) {
    let socket = socket(AddressFamily::Inet, SockType::Datagram, SockFlag::empty(), SockProtocol::Icmp);
    let socket = UdpSocket::from(socket.unwrap());
    socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    socket.connect((address, 0)).unwrap();
    socket.send(&[8, 0, 0, 0, 0, 0, 0, 1]).unwrap();
    socket.recv(&mut [0; 99]).unwrap();
}

pub(crate) fn command(name: &str, args: &str) -> String {
    let done = Command::new(name).args(args.split(' ')).output().unwrap();
    assert!(done.status.success(), "{name} {args}: {}", String::from_utf8_lossy(&done.stderr));
    String::from_utf8_lossy(&done.stdout).into()
}

pub(crate) fn nft(args: &str) -> String {
    command("nft", args)
}

pub(crate) fn service(address: Ipv4Addr, endpoints: &[SocketAddrV4]) -> Service {
    let port = ServicePort { port: PORT, endpoints: endpoints.to_vec(), waiting: false };
    Service { address, ports: vec![port] }
}

#[testing::needs(root, tools)]
#[test]
fn every_client_reaches_every_endpoint() {
    // On each node: a program on its network, and a container.
    const LETTERS: [[char; 2]; 2] = [['A', 'a'], ['B', 'b']];
    let nodes: [Node; 2] = nodes();
    let mut containers = Vec::new();
    let mut services = Vec::new();
    for (node, letters) in nodes.iter().zip(LETTERS) {
        serve(&node.path, 20001, letters[0]);
        let container = node.container("task", 20002);
        serve(&container.path(), 80, letters[1]);
        containers.push(container);
        for (letter, port) in letters.into_iter().zip([20001, 20002]) {
            let address = Ipv4Addr::new(240, 3, 0, letter as u8);
            services.push(service(address, &[SocketAddrV4::new(node.address, port)]));
        }
    }
    for node in &nodes {
        node.enable();
        node.set(&services);
    }
    let mut wrong = Vec::new();
    for ((node, container), letters) in nodes.iter().zip(&containers).zip(LETTERS) {
        let gateway = node.agent(|n| n.state.lock().active.as_ref().unwrap().subnet.gateway());
        for (client, path) in [("node", &node.path), ("container", &container.path())] {
            for letter in ['A', 'a', 'B', 'b'] {
                let address = Ipv4Addr::new(240, 3, 0, letter as u8);
                let private_here = client == "container" && letter == letters[1];
                let from = if private_here { gateway } else { node.address };
                for (protocol, ask) in [("TCP", ask_tcp as fn(_) -> _), ("UDP", ask_udp)] {
                    let answer = within(path, || ask(address));
                    if answer != Ok(format!("{letter} {from}")) {
                        wrong.push(format!(
                            "{client} of {} to {letter} by {protocol}: {answer:?}",
                            node.address
                        ));
                    }
                }
            }
        }
    }
    let rules = nodes[0].agent(|_| nft("list ruleset"));
    assert!(wrong.is_empty(), "{}\n{rules}", wrong.join("\n"));
    // What an operator saves can be loaded again.
    let saved = tempfile::NamedTempFile::new().unwrap();
    fs::write(saved.path(), &rules).unwrap();
    within(&Namespace::create().unwrap().path(), || {
        nft(&format!("-f {}", saved.path().display()));
        assert_eq!(nft("list ruleset"), rules);
    });
    for node in &nodes {
        node.agent(|networks| {
            networks.detach("task").unwrap();
            networks.disable_services().unwrap();
            assert_eq!((links(), tables()), (vec![], 0), "left over");
            assert_eq!(command("ip", "route show root 240.0.0.0/4"), "");
        });
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_machine_outside_reaches_services_through_any_node() {
    let [door, other]: [Node; 2] = nodes();
    let _container = door.container("task", 20009);
    door.enable();
    let mut answers = Vec::new();
    for (letter, node) in [('1', &door), ('2', &other)] {
        serve(&node.path, 20001, letter);
        door.set(&[service(DB, &[SocketAddrV4::new(node.address, 20001)])]);
        if letter == '1' {
            command("ip", &format!("route add 240.3.0.0/16 via {}", door.address));
        }
        answers.push([ask_tcp(DB), ask_udp(DB)]);
    }
    let from = |letter, address: Ipv4Addr| [(); 2].map(|()| Ok(format!("{letter} {address}")));
    assert_eq!(answers, [from('1', Ipv4Addr::new(10, 77, 0, 254)), from('2', door.address)]);
}

#[testing::needs(root, tools)]
#[test]
fn without_a_ready_endpoint_connections_are_refused_or_held() {
    let [node]: [Node; 1] = nodes();
    let container = node.container("task", 20002);
    node.enable();
    serve(&node.path, 20001, 'A');
    let endpoint = SocketAddrV4::new(node.address, 20001);
    let set = |endpoints: &[SocketAddrV4], waiting| {
        let mut service = service(DB, endpoints);
        service.ports[0].waiting = waiting;
        node.set(&[service]);
    };
    let clients = [&node.path, &container.path()];
    let ask = |to| clients.map(|path| within(path, || ask_within(Duration::from_millis(300), to)));
    // A new link can lose its first packet.
    within(clients[1], || ask_tcp(DB).unwrap_err());
    let refused = [Err(ErrorKind::ConnectionRefused), Err(ErrorKind::ConnectionRefused)];
    assert_eq!(ask((DB, PORT)), refused, "no such service");
    set(&[endpoint], false);
    assert!(ask((DB, PORT)).iter().all(Result::is_ok));
    assert_eq!(ask((DB, 80)), refused, "a port that it does not have");
    assert_eq!(ask((DB, 20001)), refused, "a port of the node");
    set(&[], true);
    assert_eq!(ask((DB, PORT)), [Err(ErrorKind::TimedOut), Err(ErrorKind::TimedOut)], "soon ready");
    let held = node.agent(|_| nft("list ruleset"));
    assert!(held.contains("240.3.0.1 . 5432 expires 4s"), "{held}");
    set(&[endpoint], false);
    assert!(ask((DB, PORT)).iter().all(Result::is_ok));
    set(&[], false);
    assert_eq!(ask((DB, PORT)), refused, "stopped");
    let udp = clients.map(|path| within(path, || ask_udp(DB)));
    assert_eq!(udp, [Err(ErrorKind::PermissionDenied), Err(ErrorKind::ConnectionRefused)]);
    node.set(&[Service { address: DB, ports: Vec::new() }]);
    assert!(node.networks.services().is_empty());
    // The node answers pings itself.
    for path in clients {
        within(path, || ping(DB));
    }
}

#[testing::needs(root, tools)]
#[test]
fn tasks_ask_the_resolver_at_port_53_which_stays_free() {
    let [node]: [Node; 1] = nodes();
    let container = node.container("task", 20002);
    node.enable();
    let own = node.networks.address("task").unwrap();
    let gateway = node.networks.state.lock().active.as_ref().unwrap().subnet.gateway();
    serve(&node.path, 5399, 'R');
    let patience = Duration::from_secs(5);
    let local = Ipv4Addr::new(127, 77, 3, 4);
    within(&node.path, || {
        assert_eq!(ask_within(patience, (local, 53)), Ok("R 127.0.0.1".into()));
        assert_eq!(ask_within(patience, (Ipv4Addr::LOCALHOST, 53)), Err(ErrorKind::ConnectionRefused));
        assert!(UdpSocket::bind("0.0.0.0:53").is_ok());
    });
    // The resolver sees the client's own address.
    within(&container.path(), || assert_eq!(ask_within(patience, (gateway, 53)), Ok(format!("R {own}"))));
}

#[testing::needs(root, tools)]
#[test]
fn agents_on_one_machine_share_the_range() {
    host();
    // As in tests and `covey dev`: one cell, and all nodes have the address 127.0.0.1.
    let service_network =
        ServiceNetwork { range: Subnet::of(DB, 16), node: Ipv4Addr::LOCALHOST, resolver: None };
    let agents = [1, 2].map(|node| Networks::new(node, None));
    let here = PathBuf::from("/proc/thread-self/ns/net");
    serve(&here, 20001, 'h');
    let mut services =
        vec![service(Ipv4Addr::new(240, 3, 0, 1), &[SocketAddrV4::new(Ipv4Addr::LOCALHOST, 20001)])];
    let mut clients = Vec::new();
    for (n, agent) in (2..).zip(&agents) {
        let mut namespace = Namespace::create().unwrap();
        let port = 20000 + u16::from(n);
        agent.attach("task", &mut namespace, vec![Published { port, inside: 80 }], 0).unwrap();
        serve(&namespace.path(), 80, char::from(b'0' + n));
        services.push(service(Ipv4Addr::new(240, 3, 0, n), &[SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)]));
        clients.push(namespace);
    }
    for agent in &agents {
        agent.enable_services(&service_network).unwrap();
        agent.set_services(&services).unwrap();
    }
    let all =
        || [1, 2, 3].map(|n| ask_tcp(Ipv4Addr::new(240, 3, 0, n)).map(|answer| answer[..1].to_string()));
    let expected = ["h", "2", "3"].map(|letter| Ok(letter.into()));
    assert_eq!(all(), expected, "from the node");
    for client in &clients {
        within(&client.path(), || assert_eq!(all(), expected, "from a container"));
    }
    // One agent stops while the other keeps running.
    agents[0].detach("task").unwrap();
    agents[0].disable_services().unwrap();
    agents[1].set_services(&[service(Ipv4Addr::new(240, 3, 0, 2), &[])]).unwrap();
    let [host, _, two] = expected;
    assert_eq!(all(), [host, Err(ErrorKind::ConnectionRefused), two]);
    agents[1].disable_services().unwrap();
    agents[1].detach("task").unwrap();
    assert_eq!((links(), tables()), (vec![], 0));
    assert_eq!(command("ip", "route show root 240.0.0.0/4"), "");
}

#[testing::needs(root, tools)]
#[test]
fn services_outlive_their_agent_until_the_next_one_decides() {
    let [mut node]: [Node; 1] = nodes();
    serve(&node.path, 20001, 'A');
    let endpoint = SocketAddrV4::new(node.address, 20001);
    node.enable();
    let other = Ipv4Addr::new(240, 3, 0, 2);
    node.set(&[service(DB, &[endpoint]), service(other, &[endpoint])]);
    let answers = |address| within(&node.path, || ask_tcp(address)).is_ok();
    let before = node.agent(|_| nft("list ruleset"));

    let later = Networks::new(1, None);
    within(&node.path, || later.adopt([])).unwrap();
    assert_eq!(node.agent(|_| nft("list ruleset")), before);
    assert!(answers(DB) && answers(other));
    assert_eq!(Vec::from_iter(later.services()), [DB, other]);
    node.networks = later;
    node.enable();
    node.set(&[Service { address: other, ports: Vec::new() }]);
    let answers = |address| within(&node.path, || ask_tcp(address)).is_ok();
    assert!(answers(DB) && !answers(other));

    // The node does not come back: somebody else cleans up.
    let cleaner = Networks::new(1, None);
    within(&node.path, || {
        cleaner.adopt([]).unwrap();
        cleaner.disable_services().unwrap();
        assert_eq!(tables(), 0);
        assert_eq!(command("ip", "route show root 240.0.0.0/4"), "");
    });
}

/// When the base chains were recreated, a busy client had a connection refused in 1 of 200 restarts.
#[testing::needs(root, tools)]
#[test]
fn the_next_agent_keeps_the_table_unless_a_chain_differs() {
    let [node]: [Node; 1] = nodes();
    node.enable();
    node.set(&[service(DB, &[SocketAddrV4::new(node.address, 20001)])]);
    within(&node.path, || {
        // The first line has the table's handle.
        let table = || nft("--handle list ruleset").lines().next().unwrap().to_string();
        let first = table();
        let rules = nft("list ruleset");
        Networks::new(1, None).adopt([]).unwrap();
        assert_eq!(table(), first);

        let chain = "chain ip covey-0000000000000001 guard";
        for change in
            ["table ip covey-0000000000000001 { flags dormant ; }", &format!("{chain} {{ policy drop ; }}")]
        {
            nft(&format!("add {change}"));
            Networks::new(1, None).adopt([]).unwrap();
            assert_eq!(nft("list ruleset"), rules, "{change}");
        }

        nft(&format!("delete {chain}"));
        nft(&format!("add {chain} {{ type filter hook prerouting priority 7 ; }}"));
        Networks::new(1, None).adopt([]).unwrap();
        assert_ne!(table(), first);
        assert_eq!(nft("list ruleset"), rules);
    });
}

#[testing::needs(root, tools)]
#[test]
fn a_range_in_use_is_refused() {
    let [node]: [Node; 1] = nodes();
    let network = ServiceNetwork { range: "10.0.0.0/8".parse().unwrap(), ..node.services() };
    let error = node.agent(|networks| networks.enable_services(&network)).unwrap_err().to_string();
    assert!(error.starts_with("the range 10.0.0.0/8 of service addresses overlaps 10.77.0."), "{error}");
    assert!(node.agent(|networks| networks.set_services(&[])).is_err());
    assert_eq!(node.agent(|_| tables()), 0);
}

#[testing::needs(root, tools)]
#[test]
fn removed_rules_and_routes_come_back() {
    let [node]: [Node; 1] = nodes();
    let container = node.container("task", 20001);
    serve(&container.path(), 80, 'a');
    node.enable();
    node.set(&[service(DB, &[SocketAddrV4::new(node.address, 20001)])]);
    let mut monitor = node.agent(|_| Monitor::new().unwrap());
    let before = node.agent(|_| nft("list ruleset"));
    assert!(!node.agent(Networks::restore).unwrap());
    let published = (node.address, 20001);
    let answers = |to| within(&node.path, || ask_within(Duration::from_secs(5), to));

    node.agent(|_| nft("flush ruleset"));
    monitor.wait().unwrap();
    assert_eq!(answers(published), Err(ErrorKind::ConnectionRefused));
    assert!(node.agent(Networks::restore).unwrap());
    assert_eq!(node.agent(|_| nft("list ruleset")), before);
    assert!(answers(published).is_ok() && answers((DB, PORT)).is_ok());

    // An old copy of the table is loaded in its place.
    let saved = tempfile::NamedTempFile::new().unwrap();
    fs::write(saved.path(), format!("flush ruleset\n{}", before.replace("20001 :", "20009 :"))).unwrap();
    monitor.wait().unwrap();
    node.agent(|_| nft(&format!("-f {}", saved.path().display())));
    monitor.wait().unwrap();
    assert!(node.agent(Networks::restore).unwrap());
    assert_eq!(node.agent(|_| nft("list ruleset")), before);

    node.agent(|_| command("ip", "route del 240.3.0.0/16"));
    monitor.wait().unwrap();
    assert!(!node.agent(Networks::restore).unwrap());
    assert!(answers((DB, PORT)).is_ok());
    // The route has the source address and MTU of the path to the other nodes.
    let route = node.agent(|_| command("ip", "route show 240.3.0.0/16"));
    assert!(route.contains("dev lo scope link src 10.77.0.1") && route.contains("mtu 1400"), "{route}");
}
