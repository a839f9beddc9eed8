//! Bursts, the cache and overload. The tests play the host's resolver, which responds only when they say so.

use std::{
    collections::BTreeSet,
    fs,
    io::Write as _,
    net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    thread,
    time::{Duration, Instant},
};

use domain::{
    base::{Message, MessageBuilder, Rtype, iana::Rcode},
    rdata::A,
};

use crate::world::{ANN, BOB, World, ask, framed, question, read_framed, roomy_socket, shown, zone};

const ADDRESS: &str = "192.0.2.9";

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Datagram {
    from: SocketAddr,
    message: Vec<u8>,
}

fn receive(socket: &UdpSocket) -> Datagram {
    let mut buffer = [0; 512];
    let (length, from) = socket.recv_from(&mut buffer).unwrap();
    Datagram { from, message: buffer[..length].to_vec() }
}

fn response(query: &[u8], address: &str) -> Vec<u8> {
    let query = Message::from_slice(query).unwrap();
    let mut answer = MessageBuilder::new_vec().start_answer(query, Rcode::NOERROR).unwrap();
    answer.push((query.sole_question().unwrap().qname(), 300, address.parse::<A>().unwrap())).unwrap();
    answer.finish()
}

fn respond(upstream: &UdpSocket, query: &Datagram) {
    upstream.send_to(&response(&query.message, ADDRESS), query.from).unwrap();
}

/// Sends `count` queries, and returns the socket once the responder has read them all.
fn burst(server: Ipv4Addr, count: u16, name: impl Fn(u16) -> String) -> UdpSocket {
    let socket = roomy_socket("0.0.0.0:0");
    for id in 0..count {
        socket.send_to(&question(id, &name(id), Rtype::A), (server, 53)).unwrap();
    }
    assert_eq!(ask(server, "prod.covey.internal"), "NOERROR");
    socket
}

/// Checks that each query of a burst gets a response with its own id and spelling.
fn assert_all_resolved(socket: &UdpSocket, count: u16, name: impl Fn(u16) -> String) {
    let mut ids = BTreeSet::new();
    for _ in 0..count {
        let message = Message::from_octets(receive(socket).message).unwrap();
        let id = message.header().id();
        assert_eq!(shown(message.as_slice()), ADDRESS);
        assert_eq!(message.sole_question().unwrap().qname().to_string(), name(id));
        assert!(ids.insert(id));
    }
}

#[testing::needs(root, tools)]
#[test]
fn two_tasks_can_each_wait_for_2048_names_on_few_descriptors() {
    let world = World::new(&zone(&[]));
    let upstream = world.manual_upstream("");
    let of_ann = |id| format!("a{id}.example.org");
    let of_bob = |id| format!("b{id}.example.org");
    let ann = burst(ANN, 2048, of_ann);
    let bob = burst(BOB, 2048, of_bob);
    assert!(fs::read_dir(format!("/proc/{}/fd", world.responder.pid())).unwrap().count() < 200);
    let mut queries = BTreeSet::new();
    while queries.len() < 4096 {
        queries.insert(receive(&upstream));
    }
    queries.iter().for_each(|query| respond(&upstream, query));
    assert_all_resolved(&ann, 2048, of_ann);
    assert_all_resolved(&bob, 2048, of_bob);
}

#[testing::needs(root, tools)]
#[test]
fn one_response_serves_equal_questions_until_the_servers_change() {
    let world = World::new(&zone(&[]));
    let upstream = world.manual_upstream("");
    let name = |id| if id % 2 == 0 { "www.example.com" } else { "wWw.Example.COM" }.to_string();
    let client = burst(ANN, 1024, name);
    let query = receive(&upstream);
    assert_eq!(receive(&upstream), query, "the only query is repeated, because it may have been lost");
    respond(&upstream, &query);
    assert_all_resolved(&client, 1024, name);
    assert_all_resolved(&burst(BOB, 2, name), 2, name);

    let late = burst(ANN, 1, |_| "web.dev".into());
    fs::write(world.dir.path().join("resolv.conf"), "nameserver 127.0.0.53\n").unwrap();
    assert_eq!(ask(ANN, "www.example.com"), "192.0.2.1");
    let open = std::iter::repeat_with(|| receive(&upstream)).find(|next| *next != query).unwrap();
    respond(&upstream, &open);
    assert_eq!(shown(&receive(&late).message), ADDRESS);
    assert_eq!(ask(ANN, "web.dev"), "192.0.2.2", "the former server's response is not cached");
}

#[testing::needs(root, tools)]
#[test]
fn forged_responses_are_ignored() {
    let world = World::new(&zone(&[]));
    let upstream = world.manual_upstream("");
    let client = burst(ANN, 1, |_| "www.example.com".into());
    let query = receive(&upstream);
    let forged = response(&query.message, "192.0.2.66");
    roomy_socket("127.0.0.10:53").send_to(&forged, query.from).unwrap();
    // Change the id, and then the name.
    for offset in [0, 13] {
        let mut wrong = forged.clone();
        wrong[offset] ^= 1;
        upstream.send_to(&wrong, query.from).unwrap();
    }
    respond(&upstream, &query);
    assert_eq!(shown(&receive(&client).message), ADDRESS);
    assert_eq!(ask(BOB, "www.example.com"), ADDRESS);
}

#[testing::needs(root, tools)]
#[test]
fn overload_is_rejected_and_reported_and_spares_other_tasks() {
    let world = World::new(&zone(&[]));
    let flood = burst(BOB, 4096 + 10, |_| "silent.example".into());
    for _ in 0..10 {
        assert_eq!(shown(&receive(&flood).message), "SERVFAIL");
    }
    assert_eq!(ask(ANN, "www.example.com"), "192.0.2.1");
    let deadline = Instant::now() + Duration::from_secs(30);
    while names::overloads(world.dir.path()) != [(BOB, 10)].into() {
        assert!(Instant::now() < deadline, "{:?}", names::overloads(world.dir.path()));
        thread::sleep(Duration::from_millis(20));
    }
}

#[testing::needs(root, tools)]
#[test]
fn hundreds_of_connections_are_served_at_once() {
    let _world = World::new(&zone(&[]));
    let mut streams: Vec<TcpStream> = (0..500).map(|_| TcpStream::connect((ANN, 53)).unwrap()).collect();
    for stream in &mut streams {
        stream.write_all(&framed(&question(7, "www.example.com", Rtype::A))).unwrap();
    }
    for stream in &mut streams {
        assert_eq!(shown(&read_framed(stream)), "192.0.2.1");
    }
}
