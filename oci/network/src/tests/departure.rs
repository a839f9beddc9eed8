//! What happens to connections when an endpoint stops or its node is lost.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::{
    fs::{self, File},
    io::{ErrorKind, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream, UdpSocket},
    os::fd::{AsFd as _, AsRawFd as _},
    path::PathBuf,
    process::{Command, Stdio},
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CloneFlags, setns},
    sys::socket::{
        AddressFamily, SockFlag, SockType, SockaddrIn, bind, connect, setsockopt, socket, sockopt,
    },
};

use super::{
    services::{DB, Node, PORT, ask_within, command, nft, nodes, serve, service},
    within,
};
use crate::*;

/// Serve connections until told to stop, and for a moment after that those which the kernel has accepted.
fn serve_until(path: &PathBuf, port: u16, stop: mpsc::Receiver<()>) -> thread::JoinHandle<usize> {
    let listener = within(path, || TcpListener::bind(("0.0.0.0", port)).unwrap());
    thread::spawn(move || {
        let mut served = 0;
        let mut last = None;
        while last.is_none_or(|last| Instant::now() < last) {
            if stop.try_recv().is_ok() {
                last = Some(Instant::now() + Duration::from_millis(100));
            }
            let mut ready = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
            if poll(&mut ready, PollTimeout::from(20u8)).unwrap() > 0 {
                let _ = listener.accept().unwrap().0.write_all(b"served");
                served += 1;
            }
        }
        served
    })
}

#[testing::needs(root, tools)]
#[test]
fn an_endpoint_stops_without_a_lost_connection() {
    let [one, two, late]: [Node; 3] = nodes();
    let endpoints = [&one, &two].map(|node| SocketAddrV4::new(node.address, 20001));
    let all = [service(DB, &endpoints)];
    for node in [&one, &two, &late] {
        node.enable();
        node.set(&all);
    }
    let containers = [one.container("client", 20009), late.container("client", 20009)];
    let clients = [&one.path, &late.path, &containers[0].path(), &containers[1].path()];
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let mut servers = [&one, &two].map(|node| {
            let (stop, stopped) = mpsc::channel();
            (stop, serve_until(&node.path, 20001, stopped))
        });
        // The last client is outside the cell, and knows only one node's address.
        let outside = PathBuf::from(format!("/proc/self/task/{}/ns/net", nix::unistd::gettid()));
        let clients = clients.into_iter().map(|path| (path.clone(), (DB, PORT)));
        let clients = clients.chain([(outside, (one.address, 20001))]).map(|(path, to)| {
            let done = &done;
            scope.spawn(move || {
                setns(File::open(&path).unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
                let mut asked = 0;
                let mut lost = Vec::new();
                while !done.load(Ordering::Relaxed) {
                    asked += 1;
                    let answer = ask_within(Duration::from_secs(5), to);
                    lost.extend((answer.as_deref() != Ok("served")).then_some(answer));
                }
                (asked, lost)
            })
        });
        let clients: Vec<_> = clients.collect();
        for round in 0..10 {
            let stopping = round % 2;
            let node = [&one, &two][round % 2];
            let ready = node.agent(|_| ask_within(Duration::from_secs(5), (node.address, 20001)));
            assert_eq!(ready.as_deref(), Ok("served"));
            // Only the endpoint's own node learns of the stop.
            node.set(&[service(DB, &[endpoints[1 - stopping]])]);
            node.agent(|networks| networks.redirect(&[(20001, Some(endpoints[1 - stopping]))])).unwrap();
            let (stop, stopped) = mpsc::channel();
            let server = &mut servers[stopping];
            server.0.send(()).unwrap();
            let new = node.path.clone();
            let (_, old) = std::mem::replace(server, (stop, thread::spawn(|| 0)));
            assert!(old.join().unwrap() > 0, "round {round}: nobody was served");
            // A new task gets the same port.
            server.1 = serve_until(&new, 20001, stopped);
            node.agent(|networks| networks.redirect(&[(20001, None)])).unwrap();
            node.set(&all);
        }
        done.store(true, Ordering::Relaxed);
        for client in clients {
            let (asked, lost) = client.join().unwrap();
            assert!(lost.is_empty() && asked > 20, "{} of {asked} lost: {lost:?}", lost.len());
        }
        for (stop, server) in servers {
            stop.send(()).unwrap();
            server.join().unwrap();
        }
    });
}

#[testing::needs(root, tools)]
#[test]
fn redirects_follow_each_other_and_end_with_the_ports_next_owner() {
    let [node]: [Node; 1] = nodes();
    let at = |port| SocketAddrV4::new(node.address, port);
    node.enable();
    serve(&node.path, 20003, '3');
    let redirect =
        |port, to: Option<SocketAddrV4>| node.agent(|networks| networks.redirect(&[(port, to)])).unwrap();
    let says = |port| {
        node.agent(|_| ask_within(Duration::from_secs(5), (node.address, port)).map(|a| a[..1].to_string()))
    };
    redirect(20001, Some(at(20002)));
    redirect(20002, Some(at(20003)));
    assert_eq!([says(20001), says(20002)], [Ok("3".into()), Ok("3".into())]);
    // A connection to 127.0.0.1 is meant for the task itself.
    serve(&node.path, 20002, '2');
    let local = node.agent(|_| ask_within(Duration::from_secs(5), (Ipv4Addr::LOCALHOST, 20002)));
    assert_eq!(local, Ok("2 127.0.0.1".into()));
    // A restarted agent keeps the rules.
    let later = Networks::new(1, None);
    let before = node.agent(|_| nft("list ruleset"));
    within(&node.path, || later.adopt([])).unwrap();
    assert_eq!(node.agent(|_| nft("list ruleset")), before);
    // A container gets the port.
    let container = node.container("task", 20001);
    serve(&container.path(), 80, 'c');
    assert_eq!([says(20001), says(20002)], [Ok("c".into()), Ok("3".into())]);
    redirect(20003, Some(at(20001)));
    assert_eq!([says(20002), says(20003)], [Ok("c".into()), Ok("c".into())]);
    redirect(20003, None);
    assert_eq!(says(20003), Ok("3".into()));
    redirect(20002, None);
    assert_eq!(says(20002), Ok("2".into()));
    // A packet that was redirected just before is still translated when it leaves.
    let rules = node.agent(|_| nft("list ruleset"));
    let siblings = rules.split("set siblings").nth(1).and_then(|after| after.split("map ").next());
    assert!(siblings.unwrap().contains(". 80"), "{rules}");
}

#[testing::needs(root, tools)]
#[test]
fn a_late_connection_may_be_led_back_to_its_own_node() {
    let [one, two]: [Node; 2] = nodes();
    for node in [&one, &two] {
        node.enable();
        node.set(&[service(DB, &[SocketAddrV4::new(two.address, 20001)])]);
    }
    two.agent(|networks| networks.redirect(&[(20001, Some(SocketAddrV4::new(one.address, 20001)))])).unwrap();
    serve(&one.path, 20001, 'A');
    let client = one.container("client", 20009);
    // With this source port the packets have the same addresses and ports, in one direction as in the other.
    assert_eq!(read(ask_from(&client.path(), 20001)), format!("A {}", two.address));
}

/// Connects to the service from this port, and waits until the server has closed its side.
fn ask_from(path: &PathBuf, port: u16) -> TcpStream {
    within(path, || {
        let socket = socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
        // A process that another test starts may hold the port's last socket until its exec.
        setsockopt(&socket, sockopt::ReuseAddr, &true).unwrap();
        bind(socket.as_raw_fd(), &SockaddrIn::new(0, 0, 0, 0, port)).unwrap();
        connect(socket.as_raw_fd(), &SockaddrIn::from(SocketAddrV4::new(DB, PORT))).unwrap();
        let closed = PollFd::new(socket.as_fd(), PollFlags::from_bits_retain(libc::POLLRDHUP));
        assert_eq!(poll(&mut [closed], PollTimeout::from(20_000u16)), Ok(1));
        TcpStream::from(socket)
    })
}

fn read(stream: TcpStream) -> String {
    std::io::read_to_string(stream).unwrap()
}

#[testing::needs(root, tools)]
#[test]
fn a_slow_client_gets_the_whole_response_of_a_container_that_has_ended() {
    let [one, two]: [Node; 2] = nodes();
    one.enable();
    let container = one.container("old", 20001);
    let listener = within(&container.path(), || TcpListener::bind(("0.0.0.0", 80)).unwrap());
    let mut client = within(&two.path, || TcpStream::connect((one.address, 20001)).unwrap());
    client.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    // The server fills the buffers of both sides, and exits.
    let (mut server, _) = listener.accept().unwrap();
    server.set_nonblocking(true).unwrap();
    let written: usize = std::iter::from_fn(|| server.write(&[0; 4096]).ok()).sum();
    drop((server, listener, container));

    one.agent(|networks| networks.detach("old")).unwrap();
    one.agent(|networks| networks.detach_lingering(false)).unwrap();
    assert_eq!(ask_within(Duration::from_secs(5), (one.address, 20001)), Err(ErrorKind::ConnectionRefused));
    assert_eq!(client.read_to_end(&mut Vec::new()).map_err(|error| error.kind()), Ok(written));
    one.agent(|networks| networks.detach_lingering(false)).unwrap();
    assert_eq!(one.networks.address("old"), None);
}

#[testing::needs(root, tools)]
#[test]
fn a_client_that_closes_after_the_container_has_ended_can_use_its_port_again() {
    let [one, two]: [Node; 2] = nodes();
    let lead_to = |node: &Node| {
        for from in [&one, &two] {
            from.set(&[service(DB, &[SocketAddrV4::new(node.address, 20001)])]);
        }
    };
    one.enable();
    two.enable();
    serve(&two.path, 20001, 'B');
    for (port, has_agent) in [(40000, true), (40001, false)] {
        let container = one.container("old", 20001);
        serve(&container.path(), 80, 'A');
        lead_to(&one);
        let clients = [&one, &two].map(|node| (node, ask_from(&node.path, port)));
        lead_to(&two);
        let ended = ("old".to_string(), one.networks.state.lock().attached["old"].clone(), false);
        match has_agent {
            true => one.agent(|networks| networks.detach("old")).unwrap(),
            false => one.agent(|_| Networks::new(1, None).adopt([ended])).unwrap(),
        }
        for (node, client) in clients {
            // The shutdown fails if a delayed ACK has already triggered the reset.
            let _ = client.shutdown(Shutdown::Write);
            // The socket has no peer any more when the FIN is answered.
            let deadline = Instant::now() + Duration::from_secs(20);
            while client.peer_addr().is_ok() {
                assert!(Instant::now() < deadline, "{}:{port}: the FIN gets no answer", node.address);
                thread::yield_now();
            }
            assert!(read(client).starts_with("A "), "the reset does not discard the answer");
            assert_eq!(read(ask_from(&node.path, port)), format!("B {}", node.address));
        }
    }
}

#[testing::needs(root, tools)]
#[test]
fn connections_to_a_lost_node_end_and_new_ones_find_another() {
    let [one, two, lost]: [Node; 3] = nodes();
    let at_lost = SocketAddrV4::new(lost.address, 20001);
    let at_two = SocketAddrV4::new(two.address, 20001);
    one.enable();
    one.set(&[service(DB, &[at_lost])]);
    serve(&two.path, 20001, '2');
    let silent = within(&lost.path, || TcpListener::bind(("0.0.0.0", 20001)).unwrap());
    let container = one.container("client", 20009);
    // The container's network is found through this process, which exits when the test does.
    let mut process =
        within(&container.path(), || Command::new("cat").stdin(Stdio::piped()).spawn().unwrap());
    let connect = || TcpStream::connect((DB, PORT)).unwrap();
    let open = [&one.path, &container.path()].map(|path| within(path, connect));
    let other = within(&one.path, || TcpStream::connect(at_lost).unwrap());
    let _accepted = [(); 3].map(|()| silent.accept().unwrap());
    let waiting = open.into_iter().chain([other]).map(|mut open| {
        open.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        thread::spawn(move || open.read(&mut [0]).map_err(|error| error.kind()))
    });
    let waiting: Vec<_> = waiting.collect();

    command("ip", &format!("route replace blackhole {}", lost.address));
    let path = one.path.clone();
    let new = thread::spawn(move || within(&path, || ask_within(Duration::from_secs(5), (DB, PORT))));
    // Wait until the connection's first packet has been sent to the lost node.
    while !one
        .agent(|_| fs::read_to_string("/proc/thread-self/net/nf_conntrack").unwrap())
        .contains("SYN_SENT")
    {
        thread::yield_now();
    }
    one.set(&[service(DB, &[at_two])]);
    assert_eq!(one.agent(|networks| networks.end_connections(&[at_lost])).unwrap(), 4);
    for waiting in waiting {
        assert_eq!(waiting.join().unwrap(), Err(ErrorKind::ConnectionAborted));
    }
    assert_eq!(new.join().unwrap(), Ok(format!("2 {}", one.address)));
    drop(process.stdin.take());
    process.wait().unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn servers_lose_the_connections_of_clients_on_a_lost_node() {
    let [one, two, lost]: [Node; 3] = nodes();
    one.enable();
    let container = one.container("server", 20009);
    let mut process =
        within(&container.path(), || Command::new("cat").stdin(Stdio::piped()).spawn().unwrap());
    let listen = |path: &PathBuf, at: (&str, u16)| within(path, || TcpListener::bind(at).unwrap());
    let servers = [
        (20001, listen(&one.path, ("0.0.0.0", 20001))),
        (20002, listen(&one.path, ("::", 20002))),
        (20009, listen(&container.path(), ("0.0.0.0", 80))),
        // This port does not belong to a task.
        (22, listen(&one.path, ("0.0.0.0", 22))),
    ];
    let connect = |from: &Node, port| from.agent(|_| TcpStream::connect((one.address, port)).unwrap());
    let connections = servers.iter().map(|(port, server)| {
        let clients = [&lost, &two].map(|node| connect(node, *port));
        (clients, [(); 2].map(|()| server.accept().unwrap().0))
    });
    let connections: Vec<_> = connections.collect();
    one.agent(|networks| networks.end_clients(&[lost.address], &(20_000..=31_999))).unwrap();
    let ended = connections.iter().map(|(_, accepted)| {
        accepted.each_ref().map(|mut stream| {
            stream.set_nonblocking(true).unwrap();
            stream.read(&mut [0]).map_err(|error| error.kind())
        })
    });
    let aborted = Err(ErrorKind::ConnectionAborted);
    let open = Err(ErrorKind::WouldBlock);
    assert_eq!(ended.collect::<Vec<_>>(), [[aborted, open], [aborted, open], [aborted, open], [open, open]]);
    drop(process.stdin.take());
    process.wait().unwrap();
}

#[testing::needs(root, tools)]
#[test]
fn udp_clients_move_on_from_a_stopped_endpoint() {
    let [one, two]: [Node; 2] = nodes();
    let endpoints = [&one, &two].map(|node| SocketAddrV4::new(node.address, 20001));
    serve(&one.path, 20001, '1');
    serve(&two.path, 20001, '2');
    one.enable();
    one.set(&[service(DB, &[endpoints[0]])]);
    let client = within(&one.path, || UdpSocket::bind("0.0.0.0:0").unwrap());
    client.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    client.connect((DB, PORT)).unwrap();
    let ask = || {
        let mut answer = [0];
        client.send(b"?").and_then(|_| client.recv(&mut answer)).map(|_| char::from(answer[0])).unwrap()
    };
    assert_eq!(ask(), '1');
    one.set(&[service(DB, &[endpoints[1]])]);
    assert_eq!(ask(), '1', "it stays with the old one");
    assert_eq!(one.agent(|networks| networks.move_clients(&endpoints[..1])).unwrap(), 1);
    assert_eq!(ask(), '2');

    // Endpoints on many nodes are found without the kernel's filter.
    one.set(&[service(DB, &[endpoints[0]])]);
    let mut left = Vec::from_iter((1..=3).map(|n| SocketAddrV4::new([192, 0, 2, n].into(), 20001)));
    assert_eq!(one.agent(|networks| networks.move_clients(&left)).unwrap(), 0);
    left.push(endpoints[1]);
    assert_eq!(one.agent(|networks| networks.move_clients(&left)).unwrap(), 1);
    assert_eq!(ask(), '1');
}
