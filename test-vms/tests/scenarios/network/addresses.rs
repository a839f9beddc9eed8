//! Each task has its own address and name, and the mesh carries its traffic to other nodes.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{Read as _, Write as _},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::Duration,
};

use nix::{
    sys::{
        signal::{Signal, kill},
        socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt::RcvBufForce},
    },
    unistd::Pid,
};
use test_vms::programs::domains::address;

use super::{
    names::in_task,
    probe::{READ_TIMEOUT, assert_reaches, inside, server_job, task_of, wait_connected},
};
use crate::scenarios::fixture::{Cell, Task};

/// What tasks send to each other.
const SECRET: &str = "only tasks may read this";

const FIREWALL: &str = "
table inet firewall {
  chain input {
    type filter hook input priority 0
    udp dport 7411 accept
    iifname eth0 drop
  }
  chain forward {
    type filter hook forward priority 0
    iifname eth0 drop
  }
}
";

/// Two tasks without ports that never become ready.
const PEERS: &str = r#"
name = "peers"
count = 2
[task]
image = "file:///bin/busybox"
command = ["/busybox", "sleep", "9999"]
grace = "0s"
ready = { command = ["/busybox", "false"] }
"#;

#[testing::needs(root, tools)]
#[test]
fn tasks_reach_each_other_on_all_ports_through_one_encrypted_port_of_their_nodes() {
    let cell = Cell::with_namespaces("addresses", 2);
    let hosts = cell.hosts().unwrap();
    cell.covey("h1", &["cell", "set", "lost-after=10m"]).unwrap();
    for host in &hosts {
        cell.run_script(host, &format!("nft -f {}", cell.file("firewall.nft", FIREWALL)));
    }
    cell.submit("h1", &cell.file("peers.toml", PEERS));
    cell.submit("h1", &server_job(&cell, "client", "node=h1", ""));
    cell.run("h1", &server_job(&cell, "server", "node=h2", ""));
    let client = task_of(&cell, "client");
    let server = task_of(&cell, "server");
    unready_tasks_have_names(&cell, &client);
    for host in &hosts {
        assert_reaches(&cell, cell.holder_pid(host).unwrap(), server.http(), "server");
    }

    let capture = start_capture(&cell);
    let addresses = [server.http().ip(), cell.service_address("h1", "server")];
    let connections = addresses.map(|to| Connection::open(&cell, &client, &server, to));
    let exchange = |text: &str| connections.iter().for_each(|connection| connection.exchange(text));
    exchange(SECRET);
    for to in addresses {
        exchange_datagrams(&cell, &client, &server, to);
    }
    in_task(&cell, &client, &format!("busybox ping -c 1 -W 60 {}", server.http().ip()));
    assert_no_plain_text(&cell, capture);

    let first = Mesh::wait(&cell, |_| true);
    kill(Pid::from_raw(first.worker), Signal::SIGKILL).unwrap();
    Mesh::wait(&cell, |mesh| mesh.worker != first.worker);
    exchange("after the mesh's worker was killed");
    kill(Pid::from_raw(first.parent), Signal::SIGKILL).unwrap();
    Mesh::wait(&cell, |mesh| mesh.parent != first.parent);
    exchange("after the mesh's parent was killed");
    cell.kill_agent("h2").unwrap();
    exchange("without the agent");
    assert_reaches(&cell, client.process(), server.http(), "server");
    cell.start_agent("h2").unwrap();
    assert_eq!(cell.wait_running("h2", "server", 1, &hosts)[&0], server);
    exchange("with the next agent");

    // The link drops large packets without telling their sender. A batch would bypass the receiver's limit.
    cell.run_script("h1", "ip link set eth0 gso_max_segs 1");
    cell.run_script("h2", "ip link set eth0 mtu 1280");
    exchange(&SECRET.repeat(10_000));
    for to in addresses {
        exchange_datagrams(&cell, &client, &server, to);
    }

    // A full packet of a task no longer fits into one packet of the link.
    for host in &hosts {
        cell.run_script(host, "ip link set eth0 mtu 1280");
    }
    exchange(&SECRET.repeat(10_000));

    drop(connections);
    stopped_tasks_leave_no_links(&cell);
}

fn unready_tasks_have_names(cell: &Cell, client: &Task) {
    let peers = cell.wait_tasks("h1", "peers", "two processes", |tasks| {
        tasks.len() == 2 && tasks.iter().all(|task| task.pid != 0)
    });
    let wait_resolved = |name: &str, wanted: BTreeSet<IpAddr>| {
        cell.wait(&format!("{name} resolves to {wanted:?}"), || {
            let output = in_task(cell, client, &format!("getent ahostsv4 {name} || true"));
            let found: BTreeSet<IpAddr> =
                output.split_whitespace().filter_map(|word| word.parse().ok()).collect();
            if found == wanted { Ok(()) } else { Err(output) }
        });
    };
    wait_resolved("tasks.peers", peers.values().map(|peer| peer.http().ip()).collect());
    for (index, peer) in &peers {
        let own = peer.http().ip();
        wait_resolved(&format!("{index}.peers"), BTreeSet::from([own]));
        let task = format!("peers/{index}");
        let script = "echo $COVEY_COUNT $COVEY_ADDRESS $(/busybox hostname -i)";
        let seen = cell.covey("h1", &["exec", &task, "--", "/busybox", "sh", "-c", script]).unwrap();
        assert_eq!(seen.trim(), format!("2 {own} {own}"));
        Connection::open(cell, client, peer, own).exchange("before the task is ready");
    }
}

fn stopped_tasks_leave_no_links(cell: &Cell) {
    for job in ["peers", "client", "server"] {
        cell.covey("h1", &["stop", job]).unwrap();
    }
    for host in cell.hosts().unwrap() {
        cell.wait(&format!("{host} has no links to tasks"), || {
            let links = cell.run_script(&host, "ip -brief link show type veth");
            if links.lines().any(|link| link.starts_with("cv")) { Err(links) } else { Ok(()) }
        });
    }
}

/// Both ends of a TCP connection between two tasks.
struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Connection {
    /// Connects to an undeclared port at `to`, and asserts that the server sees the client's own address.
    fn open(cell: &Cell, client: &Task, server: &Task, to: IpAddr) -> Self {
        let listener = inside(server.process(), || TcpListener::bind("0.0.0.0:0")).unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let connected = wait_connected(cell, client.process(), SocketAddr::new(to, port));
        let (accepted, source) =
            cell.wait("the server accepts", || listener.accept().map_err(|why| why.to_string()));
        assert_eq!(source.ip(), client.http().ip(), "the source of a connection to {to}");
        for stream in [&connected, &accepted] {
            stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
            stream.set_write_timeout(Some(READ_TIMEOUT)).unwrap();
        }
        Self { client: connected, server: accepted }
    }

    /// Sends a text in both directions.
    fn exchange(&self, text: &str) {
        for (mut from, mut to) in [(&self.client, &self.server), (&self.server, &self.client)] {
            let mut received = vec![0; text.len()];
            thread::scope(|scope| {
                scope.spawn(move || from.write_all(text.as_bytes()).unwrap());
                to.read_exact(&mut received)
                    .unwrap_or_else(|why| panic!("`{text:.60}` did not arrive: {why}"));
            });
            assert!(received == text.as_bytes(), "`{text:.60}` was changed");
        }
    }
}

/// Sends a datagram to an undeclared port at `to` and back, and checks the source address that each side sees.
fn exchange_datagrams(cell: &Cell, client: &Task, server: &Task, to: IpAddr) {
    let bind = |task: &Task| {
        let bound = inside(task.process(), || UdpSocket::bind("0.0.0.0:0")).unwrap();
        bound.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        bound
    };
    let deliver = |sender: &UdpSocket, receiver: &UdpSocket, target: SocketAddr| {
        cell.wait(&format!("a datagram arrives at {target}"), || {
            sender.send_to(SECRET.repeat(100).as_bytes(), target).unwrap();
            receiver.recv_from(&mut [0; 64]).map(|(_, source)| source).map_err(|why| why.to_string())
        })
    };
    let client_socket = bind(client);
    let server_socket = bind(server);
    let target = SocketAddr::new(to, server_socket.local_addr().unwrap().port());
    let source = deliver(&client_socket, &server_socket, target);
    assert_eq!(source.ip(), client.http().ip());
    assert_eq!(deliver(&server_socket, &client_socket, source), target);
}

/// Opens a packet socket that queues all frames on the lab's bridge.
fn start_capture(cell: &Cell) -> File {
    const QUEUE_BYTES: usize = 64 << 20;
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let open = || socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll);
    let capture = inside(cell.bridge_pid().unwrap(), open).unwrap();
    setsockopt(&capture, RcvBufForce, &QUEUE_BYTES).unwrap();
    File::from(capture)
}

/// Reads the capture up to a datagram in plain text between the hosts, which shows that the capture works.
fn assert_no_plain_text(cell: &Cell, mut capture: File) {
    const CONTROL: &str = "anybody may read this";
    let sender = inside(cell.holder_pid("h1").unwrap(), || UdpSocket::bind("0.0.0.0:0")).unwrap();
    sender.send_to(CONTROL.as_bytes(), address(cell, "h2", 9).unwrap()).unwrap();
    let mut buffer = vec![0; 1 << 17];
    cell.wait("the capture has the hosts' datagram", || {
        while let Ok(length) = capture.read(&mut buffer) {
            let frame = String::from_utf8_lossy(&buffer[..length]);
            assert!(!frame.contains(SECRET), "plain text between the nodes: {frame:?}");
            if frame.contains(CONTROL) {
                return Ok(());
            }
        }
        Err("no more frames".to_owned())
    });
}

/// The PIDs of the mesh processes on h2.
struct Mesh {
    parent: i32,
    worker: i32,
}

impl Mesh {
    /// Waits until both processes run and satisfy a condition.
    fn wait(cell: &Cell, is_wanted: impl Fn(&Mesh) -> bool) -> Mesh {
        let status = |pid: i32, key: &str| {
            let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
            text.lines().find_map(|line| Some(line.strip_prefix(key)?.trim().to_owned()))
        };
        cell.wait("the mesh runs on h2", || {
            let mut pids = cell.processes("h2")?;
            pids.retain(|pid| status(*pid, "Name:").is_some_and(|name| name.starts_with("covey-mesh")));
            let with_parent = |worker: &i32| {
                let parent: i32 = status(*worker, "PPid:")?.parse().ok()?;
                pids.contains(&parent).then_some(Mesh { parent, worker: *worker })
            };
            pids.iter().filter_map(with_parent).find(&is_wanted).ok_or(format!("{pids:?}"))
        })
    }
}
