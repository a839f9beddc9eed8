//! Real mesh processes in network namespaces. Each test plays the part of the agents.
#![allow(clippy::unwrap_used)]

use std::{
    env,
    fs::{self, File},
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::{
        fd::{AsFd as _, AsRawFd as _},
        unix::fs::MetadataExt as _,
    },
    process::{self, Command},
    thread,
    time::{Duration, Instant},
};

use mesh::{BACKGROUND_DSCPS, Mesh, NodeCpu, Peer, Peers, PrivateKey, Problem, Reach, Settings};
use nix::{
    mount::{MsFlags, mount},
    poll::{PollFd, PollFlags, poll},
    sched::{CloneFlags, setns, unshare},
    sys::{
        signal::{Signal, kill},
        socket::{setsockopt, sockopt},
    },
    unistd::Pid,
};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use socket2::SockRef;
use tempfile::TempDir;

/// Much longer than any step takes.
const TIMEOUT: Duration = Duration::from_secs(30);

struct Node {
    namespace: File,
    settings: Settings,
    mesh: Mesh,
    temp: TempDir,
}

fn ip(arguments: &str) {
    assert!(Command::new("ip").args(arguments.split(' ')).status().unwrap().success(), "ip {arguments}");
}

impl Node {
    /// Moves this thread into a new namespace, and opens the port there.
    fn open(listen: &str) -> Node {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        ip("link set lo up");
        let temp = tempfile::tempdir().unwrap();
        let settings = Settings {
            // Cargo puts a test program into PROFILE/build/PACKAGE/HASH/out.
            exe: env::current_exe().unwrap().ancestors().nth(5).unwrap().join("examples/mesh_process"),
            dir: temp.path().join("mesh"),
            cgroups: Vec::new(),
            cpu: NodeCpu { capacity_milli: 2000, production_cgroups: Vec::new() },
            listen: listen.parse().unwrap(),
            device: "cvm0".into(),
        };
        let namespace = File::open("/proc/thread-self/ns/net").unwrap();
        Node { namespace, mesh: Mesh::open(settings.clone()).unwrap(), settings, temp }
    }

    fn start(listen: &str) -> Node {
        let mut node = Node::open(listen);
        assert!(node.ensure());
        node
    }

    fn enter(&self) {
        setns(&self.namespace, CloneFlags::CLONE_NEWNET).unwrap();
    }

    /// Returns whether the device is new.
    fn ensure(&mut self) -> bool {
        self.enter();
        let is_new = self.mesh.ensure_device().unwrap();
        self.mesh.ensure_process().unwrap();
        is_new
    }

    fn restart_agent(mut self) -> Node {
        self.enter();
        drop(self.mesh);
        self.mesh = Mesh::open(self.settings.clone()).unwrap();
        assert!(!self.ensure());
        self
    }

    fn address(&self) -> SocketAddr {
        self.mesh.agent_socket().unwrap().local_addr().unwrap()
    }

    fn worker(&self) -> Option<i32> {
        let parent = format!("\nPPid:\t{}\n", self.mesh.pid().unwrap());
        let mut pids =
            fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        pids.find(|pid| {
            fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|text| text.contains(&parent))
        })
    }

    fn await_exit(&self) {
        let exit = self.mesh.exit_descriptor().unwrap();
        let timeout_ms = u16::try_from(TIMEOUT.as_millis()).unwrap();
        assert_eq!(poll(&mut [PollFd::new(exit.as_fd(), PollFlags::POLLIN)], timeout_ms), Ok(1));
    }
}

/// Two nodes on a link. They reach each other at `outer`, with the node's number in place of `N`.
fn pair(listen: &str, outer: &str, mtu: u16) -> [Node; 2] {
    let nodes = [Node::start(listen), Node::start(listen)];
    let first = format!("/proc/{}/fd/{}", process::id(), nodes[0].namespace.as_raw_fd());
    ip(&format!("link add eth0 type veth peer name eth0 netns {first}"));
    let blocks = |number| vec![format!("10.20.{number}.0/24").parse().unwrap()];
    for (node, own) in nodes.iter().zip(1u8..) {
        node.enter();
        ip(&format!("link set eth0 up mtu {mtu}"));
        ip(&format!("address add 192.0.2.{own}/24 dev eth0"));
        ip(&format!("address add 2001:db8::{own}/64 dev eth0 nodad"));
        ip(&format!("address add 10.20.{own}.1/16 dev cvm0"));
        let other = 3 - own;
        let address = outer.replace('N', &other.to_string()).parse().unwrap();
        let peer =
            Peer { address, epoch: 1, blocks: blocks(other), is_worker: false, reach: Reach::default() };
        let peers = [(PrivateKey::derive(&[other]).public(), peer)].into();
        node.mesh
            .set_peers(&Peers { private_key: PrivateKey::derive(&[own]), blocks: blocks(own), peers })
            .unwrap();
    }
    nodes
}

/// A TCP connection through the mesh.
struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Connection {
    fn open(one: &Node, two: &Node) -> Connection {
        two.enter();
        let listener = TcpListener::bind("10.20.2.1:0").unwrap();
        one.enter();
        let client = TcpStream::connect_timeout(&listener.local_addr().unwrap(), TIMEOUT).unwrap();
        let (server, _) = listener.accept().unwrap();
        client.set_write_timeout(Some(TIMEOUT)).unwrap();
        server.set_read_timeout(Some(TIMEOUT)).unwrap();
        Connection { client, server }
    }

    fn transfer(&mut self) {
        let sent = (0..251).collect::<Vec<u8>>().repeat(4_000);
        let mut received = vec![0; sent.len()];
        thread::scope(|scope| {
            scope.spawn(|| self.client.write_all(&sent).unwrap());
            self.server.read_exact(&mut received).unwrap();
        });
        assert!(sent == received);
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_connection_survives_kills_and_an_upgrade() {
    let [one, mut two] = pair("0.0.0.0:7411", "192.0.2.N:7411", 1500);
    assert_eq!(fs::metadata(one.settings.dir.join("peers.json")).unwrap().mode() & 0o777, 0o600);
    let mut connection = Connection::open(&one, &two);
    // The first node has no agent from here on.
    drop(one.mesh);
    connection.transfer();

    kill(Pid::from_raw(two.worker().unwrap()), Signal::SIGKILL).unwrap();
    connection.transfer();

    // The parent takes its worker with it.
    kill(Pid::from_raw(two.mesh.pid().unwrap()), Signal::SIGKILL).unwrap();
    two.await_exit();
    assert!(!two.ensure());
    connection.transfer();

    let worker = two.worker();
    two = two.restart_agent();
    assert_eq!(two.worker(), worker);

    let new_binary = two.temp.path().join("new");
    fs::copy(&two.settings.exe, &new_binary).unwrap();
    two.settings.exe = new_binary;
    two = two.restart_agent();
    connection.transfer();
    assert_ne!(two.worker(), worker);
}

#[testing::needs(root, tools)]
#[test]
fn a_link_with_an_mtu_of_1280_carries_full_packets_over_both_ip_versions() {
    for [listen, outer] in [
        ["0.0.0.0:7411", "192.0.2.N:7411"],
        ["[::]:7411", "192.0.2.N:7411"],
        ["[::]:7411", "[2001:db8::N]:7411"],
    ] {
        let [one, two] = pair(listen, outer, 1280);
        Connection::open(&one, &two).transfer();
        assert_eq!(mesh::path_mtu(outer.replace('N', "2").parse().unwrap()).unwrap(), 1280);
    }
}

#[testing::needs(root, tools)]
#[test]
fn udp_and_tcp_cross_a_link_that_silently_drops_large_packets() {
    let [one, two] = pair("0.0.0.0:7411", "192.0.2.N:7411", 1500);
    // The sender still assumes 1500 bytes, and gets no ICMP message. A batch would bypass the receiver's limit.
    two.enter();
    ip("link set eth0 mtu 1228");
    let receiver = UdpSocket::bind("10.20.2.1:0").unwrap();
    receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
    one.enter();
    ip("link set eth0 gso_max_segs 1");
    let sender = UdpSocket::bind("10.20.1.1:0").unwrap();
    // The kernel itself fragments the last two.
    for bytes in [1252, 1200, 1253, 20_000] {
        let sent: Vec<u8> = (0..251).cycle().take(bytes).collect();
        sender.send_to(&sent, receiver.local_addr().unwrap()).unwrap();
        let mut received = vec![0; 1 << 16];
        let length = receiver.recv(&mut received).unwrap();
        assert!(received[..length] == sent, "{bytes}");
    }
    Connection::open(&one, &two).transfer();
}

#[testing::needs(root, tools)]
#[test]
fn a_node_with_two_addresses_responds_from_the_one_that_was_contacted() {
    // Like a router, the first node drops packets from an address that it has not contacted.
    let firewall = "add table ip router; add chain ip router inbound { type filter hook input priority 0; }; \
                    add rule ip router inbound ip saddr 192.0.2.2 drop";
    for listen in ["0.0.0.0:7411", "[::]:7411"] {
        let [one, two] = pair(listen, "192.0.2.1N:7411", 1500);
        one.enter();
        assert!(Command::new("nft").arg(firewall).status().unwrap().success());
        two.enter();
        ip("address add 192.0.2.12/24 dev eth0");
        let Connection { client, server } = Connection::open(&one, &two);
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        server.set_write_timeout(Some(TIMEOUT)).unwrap();
        Connection { client: server, server: client }.transfer();
    }
}

#[testing::needs(root, tools)]
#[test]
fn the_agent_receives_only_its_own_new_packets_and_no_other_agent_gets_the_port() {
    let node = Node::start("127.0.0.1:0");
    let listen = node.address();
    let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
    sender.send_to(b"\x40old", listen).unwrap();
    let node = node.restart_agent();
    assert_eq!(mesh::held_address(&node.settings.dir), Some(listen));
    assert_eq!(node.worker(), None);

    let second = Settings { dir: node.temp.path().join("second"), listen, ..node.settings.clone() };
    assert_eq!(Mesh::open(second).unwrap_err().kind(), ErrorKind::AddrInUse);

    for datagram in [b"\x01\0\0\0", b"\x0f\0\0\0", b"\x40\0\0\0"] {
        sender.send_to(datagram, listen).unwrap();
    }
    let socket = node.mesh.agent_socket().unwrap();
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut received = [0; 4];
    socket.recv(&mut received).unwrap();
    assert_eq!(&received, b"\x40\0\0\0");
}

#[testing::needs(root, tools)]
#[test]
fn the_mesh_follows_a_new_listen_address_and_keeps_its_device() {
    let mut node = Node::start("127.0.0.1:7411");
    for listen in ["0.0.0.0:7411", "0.0.0.0:7412"] {
        node.settings.listen = listen.parse().unwrap();
        node = node.restart_agent();
        assert_eq!(mesh::held_address(&node.settings.dir), Some(node.settings.listen));
    }
    UdpSocket::bind("0.0.0.0:7411").unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn a_deleted_device_is_created_again_and_a_deleted_directory_ends_the_process() {
    let mut node = Node::start("127.0.0.1:0");
    ip("link delete cvm0");
    assert!(node.ensure());
    fs::remove_dir_all(&node.settings.dir).unwrap();
    node.await_exit();
}

#[testing::needs(root, tools)]
#[test]
fn the_port_opens_without_a_tun_device_and_the_mesh_starts_once_there_is_one() {
    let none = None::<&str>;
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
    mount(Some("tmpfs"), "/dev/net", Some("tmpfs"), MsFlags::empty(), none).unwrap();
    let mut node = Node::open("127.0.0.1:0");
    assert!(matches!(node.mesh.ensure_device(), Err(Problem::NoTun)));
    nix::mount::umount("/dev/net").unwrap();
    assert!(node.ensure());
}

#[testing::needs(root, tools)]
#[test]
fn nodes_on_one_link_find_that_they_are_open() {
    let nodes = pair("[::]:7411", "192.0.2.N:7411", 1500);
    let deadline = Instant::now() + TIMEOUT;
    while nodes.iter().any(|node| node.mesh.status().reach != Some(Reach::default())) {
        assert!(Instant::now() < deadline, "{:?}", nodes.each_ref().map(|node| node.mesh.status()));
        thread::sleep(Duration::from_millis(20));
    }
}

#[testing::needs(root, tools)]
#[test]
fn the_parent_and_the_worker_are_confined() {
    use sys::sandbox::Capability::{CAP_DAC_OVERRIDE, CAP_NET_ADMIN, CAP_SYS_NICE};

    let [one, two] = pair("0.0.0.0:7411", "192.0.2.N:7411", 1500);
    // A worker reads its first packet only after it has entered its sandbox.
    Connection::open(&one, &two).transfer();
    let parent = sys::sandbox::Status::of(two.mesh.pid().unwrap()).unwrap();
    assert!(parent.is_confined_to(&[CAP_DAC_OVERRIDE, CAP_NET_ADMIN, CAP_SYS_NICE]), "{parent:x?}");
    let worker = sys::sandbox::Status::of(two.worker().unwrap()).unwrap();
    assert!(worker.is_confined_to(&[CAP_SYS_NICE]), "{worker:x?}");
}

#[testing::needs(root, tools)]
#[test]
fn a_background_flood_neither_displaces_nor_holds_up_other_packets() {
    let [one, two] = pair("0.0.0.0:7411", "192.0.2.N:7411", 1500);
    Connection::open(&one, &two).transfer();
    ip("address add 10.20.1.2/16 dev cvm0");
    let worker = Pid::from_raw(one.worker().unwrap());
    for dscp in BACKGROUND_DSCPS {
        two.enter();
        let receiver = UdpSocket::bind("10.20.2.1:0").unwrap();
        receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
        setsockopt(&receiver, sockopt::RcvBufForce, &(8 << 20)).unwrap();
        one.enter();
        let send = |from: &str, dscp: u8, text: &[u8], count: usize| {
            let sender = UdpSocket::bind((from, 0)).unwrap();
            SockRef::from(&sender).set_tos_v4(u32::from(dscp) << 2).unwrap();
            for _ in 0..count {
                sender.send_to(text, receiver.local_addr().unwrap()).unwrap();
            }
        };
        // With a stopped worker, the flood fills its queue of 500 packets on a machine of any speed.
        kill(worker, Signal::SIGSTOP).unwrap();
        send("10.20.1.1", dscp, b"flood", 5_000);
        send("10.20.1.2", dscp, b"batch", 1);
        send("10.20.1.1", 0, b"front", 1);
        kill(worker, Signal::SIGCONT).unwrap();

        let mut received = [[0; 5]; 400];
        for text in &mut received {
            receiver.recv(text).unwrap();
        }
        assert!(received[..100].contains(b"front"));
        assert!(received[..100].contains(b"batch"));
        // This connection shares the flood's queue, which is therefore empty afterwards.
        let mut connection = Connection::open(&one, &two);
        SockRef::from(&connection.client).set_tos_v4(u32::from(dscp) << 2).unwrap();
        connection.transfer();
    }
}

#[testing::needs(root, tools)]
#[test]
fn a_second_agent_cannot_share_the_device() {
    let node = Node::start("127.0.0.1:0");
    let settings = Settings { dir: node.temp.path().join("second"), ..node.settings.clone() };
    assert!(matches!(Mesh::open(settings).unwrap().ensure_device(), Err(Problem::Device(_))));
}

#[testing::needs(root, tools)]
#[test]
fn background_packets_also_arrive_where_ebpf_is_forbidden() {
    let refused = [(libc::SYS_bpf, Vec::new())].into();
    let error = SeccompAction::Errno(libc::EPERM as u32);
    let filter =
        SeccompFilter::new(refused, SeccompAction::Allow, error, env::consts::ARCH.try_into().unwrap());
    seccompiler::apply_filter(&BpfProgram::try_from(filter.unwrap()).unwrap()).unwrap();
    assert!(mesh::check_steering().is_err());
    let [one, two] = pair("0.0.0.0:7411", "192.0.2.N:7411", 1500);
    let mut connection = Connection::open(&one, &two);
    SockRef::from(&connection.client).set_tos_v4(u32::from(BACKGROUND_DSCPS[0]) << 2).unwrap();
    connection.transfer();
}
