//! Endpoints on loopback: which connections and messages are accepted.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use gossip::{
    frame::FrameError,
    peer::Peer,
    tls::{Credentials, Key},
    transport::{self, ConnectError, Event, MeshRoutes, Refused, Stream, StreamKind, Transport},
};
use model::ids::NodeId;
use tokio::sync::mpsc::Receiver;

use crate::cell::Cell;

struct Node {
    id: NodeId,
    transport: Transport,
    events: Receiver<Event>,
}

impl Node {
    fn new(me: &Credentials) -> Node {
        Node::on(me, "127.0.0.1:0".parse().unwrap())
    }

    fn on(me: &Credentials, addr: SocketAddr) -> Node {
        let (transport, events) = Transport::bind(addr, me).unwrap();
        Node { id: me.subject.node, transport, events }
    }

    fn peer(&self) -> Peer {
        Peer::new(self.id, self.transport.local_addr().unwrap(), 1)
    }

    async fn next(&mut self) -> Event {
        tokio::time::timeout(Duration::from_secs(20), self.events.recv()).await.expect("an event").unwrap()
    }

    async fn stream(&mut self) -> (NodeId, StreamKind, Stream) {
        match self.next().await {
            Event::Stream { from, kind: lane, stream } => (from, lane, stream),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_node_with_many_connections_raises_the_stream_limit_on_demand() {
    let cell = Cell::new("covey");
    let mut voter = Node::new(&cell.node("voter"));
    let members: Vec<Node> = (0..130).map(|number| Node::new(&cell.node(&format!("n{number}")))).collect();
    let mut open = Vec::new();
    for member in &members {
        open.push(member.transport.open(voter.peer(), StreamKind::PeerRequest).await.unwrap());
        open.push(voter.stream().await.2);
    }
    open.last().unwrap().raise_stream_limit();
    for _ in 0..200 {
        let opening = members.last().unwrap().transport.open(voter.peer(), StreamKind::PeerRequest);
        open.push(tokio::time::timeout(Duration::from_secs(20), opening).await.unwrap().unwrap());
    }
}

#[tokio::test]
async fn short_and_long_calls_arrive_whole() {
    let cell = Cell::new("covey");
    let a = Node::new(&cell.node("n1"));
    let mut b = Node::new(&cell.node("n2"));
    for length in [10, 10_000] {
        let request = vec![7; length];
        let call = a.transport.call(b.peer(), StreamKind::Raft).await.unwrap();
        let mut response = call.send(&request, 1).await.unwrap();
        let (_, kind, mut stream) = b.stream().await;
        assert_eq!(kind, StreamKind::Raft);
        let received = stream.incoming.read_to_end(length).await.unwrap();
        b.transport.send_last(stream.outgoing, received, 1).await.unwrap();
        assert_eq!(response.read_to_end(length).await.unwrap(), request);
    }
}

#[tokio::test]
async fn datagrams_and_streams_flow_both_ways_on_one_connection() {
    let cell = Cell::new("covey");
    let mut a = Node::new(&cell.node("n1"));
    let mut b = Node::new(&cell.node("n2"));
    // Send by address alone, like a node that has just started.
    a.transport.datagram(Peer::unknown_at(b.peer().addr), Bytes::from_static(b"hello"));
    match b.next().await {
        Event::Datagram { from, bytes } => assert_eq!((from, &bytes[..]), (a.id, &b"hello"[..])),
        other => panic!("{other:?}"),
    }
    b.transport.datagram(a.peer(), Bytes::from(vec![7; 1150]));
    assert!(matches!(a.next().await, Event::Datagram { from, bytes } if from == b.id && bytes.len() == 1150));
    for lane in [StreamKind::Request, StreamKind::Session, StreamKind::Raft, StreamKind::StateSync] {
        let mut asking = a.transport.open(b.peer(), lane).await.unwrap();
        asking.write(&"ping").await.unwrap();
        let (from, seen, mut asked) = b.stream().await;
        assert_eq!((from, seen), (a.id, lane));
        assert_eq!(asked.read::<String>().await.unwrap().as_deref(), Some("ping"));
        asked.write(&"pong").await.unwrap();
        asked.finish().await;
        assert_eq!(asking.read::<String>().await.unwrap().as_deref(), Some("pong"));
        assert_eq!(asking.read::<String>().await.unwrap(), None);
    }
    assert_eq!((a.transport.connections(), b.transport.connections()), (1, 1));
}

#[tokio::test]
async fn many_at_once_share_a_connection_and_both_sides_may_begin() {
    let cell = Cell::new("covey");
    let mut a = Node::new(&cell.node("n1"));
    let mut b = Node::new(&cell.node("n2"));
    let to_a = a.peer();
    let to_b = b.peer();
    for n in 0..20u8 {
        a.transport.datagram(to_b, Bytes::from(vec![n]));
        b.transport.datagram(to_a, Bytes::from(vec![n]));
    }
    for _ in 0..20 {
        assert!(matches!(a.next().await, Event::Datagram { .. }));
        assert!(matches!(b.next().await, Event::Datagram { .. }));
    }
    // At most one connection from each side. After that both use the same one.
    assert!(a.transport.connections() <= 2, "{}", a.transport.connections());
    let mut stream = a.transport.open(to_b, StreamKind::Request).await.unwrap();
    stream.write(&1).await.unwrap();
    b.stream().await;
}

#[tokio::test]
async fn a_node_behind_nat_is_reached_on_the_connection_that_it_has_opened() {
    let cell = Cell::new("covey");
    let mut open = Node::new(&cell.node("n1"));
    let mut home = Node::new(&cell.node("n2"));
    // In the open node's network, the private address is that of the open node itself.
    let advertised = Peer { addr: open.peer().addr, ..home.peer() };
    home.transport.datagram(open.peer(), postcard::to_vec(&advertised).unwrap().into());
    assert!(matches!(open.next().await, Event::Datagram { .. }));
    let _session = open.transport.open(advertised, StreamKind::Session).await.unwrap();
    assert_eq!(home.stream().await.0, open.id);
    assert_eq!(open.transport.connections(), 1);
    assert_eq!(open.transport.observed_address(advertised), Some(home.peer().addr));
}

#[tokio::test]
async fn a_node_behind_nat_is_reached_through_the_mesh_although_a_stranger_has_its_address() {
    let cell = Cell::new("covey");
    let one = Node::new(&cell.node("n1"));
    let mut other = Node::new(&cell.node("n2"));
    let private = SocketAddr::from(([127, 74, 0, 1], other.peer().addr.port()));
    let _stranger = Node::on(&Cell::new("covey").node("n3"), private);
    let in_mesh = Ipv4Addr::new(127, 74, 2, 1);
    one.transport.listen_in_mesh(Ipv4Addr::new(127, 74, 1, 1)).unwrap();
    other.transport.listen_in_mesh(in_mesh).unwrap();
    one.transport
        .set_mesh_routes(MeshRoutes { addresses: [(other.id, in_mesh)].into(), closed: [other.id].into() });
    let advertised = Peer { addr: private, ..other.peer() };
    let _raft = one.transport.open(advertised, StreamKind::Raft).await.unwrap();
    assert_eq!(other.stream().await.0, one.id);
    assert!(one.transport.received_packets(advertised).is_some(), "the connection is reused");
    assert!(!one.transport.has_met_other_cell(other.id));
}

#[tokio::test]
async fn another_cell_is_refused() {
    let ours = Cell::new("covey");
    let theirs = Cell::new("covey");
    let a = Node::new(&ours.node("n1"));
    let mut b = Node::new(&theirs.node("n2"));
    let error = a.transport.open(b.peer(), StreamKind::Request).await.unwrap_err().to_string();
    assert!(error.contains("certificate"), "{error}");
    assert!(matches!(b.next().await, Event::Refused { why: Refused::Handshake(_), .. }));
    assert!(a.transport.has_other_authority(b.id) && !a.transport.has_met_other_cell(b.id), "{error}");
    // A reinstalled machine has a different key.
    let former = Peer { addr: b.peer().addr, ..Node::new(&ours.node("n5")).peer() };
    a.transport.open(former, StreamKind::Request).await.unwrap_err();
    assert!(a.transport.has_met_other_cell(former.id) && !a.transport.has_other_authority(former.id));
    // Another node uses the address of a former member.
    let c = Node::new(&ours.node("n3"));
    let elsewhere = Peer { addr: c.peer().addr, ..a.peer() };
    let error = Node::new(&ours.node("n4"))
        .transport
        .open(elsewhere, StreamKind::Request)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains(&c.id.to_string()) && error.contains(&a.id.to_string()), "{error}");
}

#[tokio::test]
async fn a_stranger_may_join_and_nothing_else() {
    let cell = Cell::new("covey");
    let mut a = Node::new(&cell.node("n1"));
    let addr = a.peer().addr;
    let (mut stranger, binding) = transport::join(None, addr, &cell.id()).await.unwrap();
    stranger.write(&"let me in").await.unwrap();
    let Event::Joining { mut stream, binding: theirs, .. } = a.next().await else { panic!("no join") };
    assert!(binding == theirs);
    assert_eq!(stream.read::<String>().await.unwrap().as_deref(), Some("let me in"));
    stream.write(&"welcome").await.unwrap();
    stream.finish().await;
    assert_eq!(stranger.read::<String>().await.unwrap().as_deref(), Some("welcome"));
    // The cell does not match the token.
    let error = transport::join(None, addr, &Cell::new("covey").id()).await.unwrap_err().to_string();
    assert!(error.contains("belongs to another cell"), "{error}");
    assert!(matches!(a.next().await, Event::Refused { why: Refused::Handshake(_), .. }));
    // Other stream kinds and protocols.
    let (mut send, _recv) = raw(addr, &cell, b"covey-join/1").await.open_bi().await.unwrap();
    send.write_all(&[StreamKind::Raft as u8]).await.unwrap();
    assert!(matches!(a.next().await, Event::Refused { why: Refused::StreamKind(3), .. }));
    let closed = raw(addr, &cell, b"covey/2").await.closed().await.to_string();
    assert!(closed.contains("join it first"), "{closed}");
    assert!(matches!(a.next().await, Event::Refused { why: Refused::NotAMember, .. }));
}

/// A client without a certificate that uses QUIC directly.
async fn raw(to: SocketAddr, cell: &Cell, alpn: &[u8]) -> quinn::Connection {
    let mut tls = gossip::tls::join_config(&cell.id()).unwrap();
    tls.alpn_protocols = vec![alpn.to_vec()];
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(tls).unwrap();
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let config = quinn::ClientConfig::new(std::sync::Arc::new(crypto));
    endpoint.connect_with(config, to, &gossip::tls::any_server_name(&cell.id())).unwrap().await.unwrap()
}

#[tokio::test]
async fn a_stranger_can_send_little_more_than_a_request_and_is_not_kept_after_its_answer() {
    let cell = Cell::new("covey");
    let mut a = Node::new(&cell.node("n1"));
    let connection = raw(a.peer().addr, &cell, b"covey-join/1").await;
    let (mut send, _recv) = connection.open_bi().await.unwrap();
    // The write accepts only as much as the node's receive window allows.
    assert_eq!(send.write(&vec![StreamKind::Join as u8; 1 << 20]).await.unwrap(), 32 << 10);
    let Event::Joining { mut stream, .. } = a.next().await else { panic!("no join") };
    stream.outgoing.finish().unwrap();
    assert!(matches!(connection.closed().await, quinn::ConnectionError::ApplicationClosed(_)));
}

#[tokio::test]
async fn who_knocks_too_often_is_told_to_wait() {
    let cell = Cell::new("covey");
    let mut a = Node::new(&cell.node("n1"));
    let addr = a.peer().addr;
    let mut open = Vec::new();
    for _ in 0..30 {
        open.push(raw(addr, &cell, b"covey-join/1").await);
        let last = open.last().unwrap();
        if let Ok(reason) = tokio::time::timeout(Duration::from_millis(20), last.closed()).await {
            assert!(reason.to_string().contains("again in"), "{reason}");
            break;
        }
    }
    assert!((10..30).contains(&open.len()), "{}", open.len());
    assert!(matches!(a.next().await, Event::Refused { why: Refused::RateLimited(_), .. }));
}

#[tokio::test]
async fn a_restarted_peer_is_found_again() {
    let cell = Cell::new("covey");
    let mut a = Node::new(&cell.node("n1"));
    let me = cell.node("n2");
    let first = Node::new(&me);
    let b = first.peer();
    let old = first.transport.clone();
    a.transport.open(b, StreamKind::Request).await.unwrap();
    // On another port, while the old connection is still open.
    let mut second = Node::new(&me);
    a.transport.datagram(second.peer(), Bytes::from_static(b"there?"));
    assert!(matches!(second.next().await, Event::Datagram { .. }));
    second.transport.datagram(a.peer(), Bytes::from_static(b"here"));
    assert!(matches!(a.next().await, Event::Datagram { from, .. } if from == b.id));
    drop(old);
    // On the same port, after a regular stop.
    let addr = second.peer().addr;
    second.transport.close().await;
    drop(second);
    let mut third = None;
    while third.is_none() {
        third = Transport::bind(addr, &me).ok();
        tokio::task::yield_now().await;
    }
    let (_transport, mut events) = third.unwrap();
    let stream = a.transport.open(Peer { addr, ..b }, StreamKind::Request).await;
    assert!(stream.is_ok(), "{stream:?}");
    assert!(matches!(events.recv().await, Some(Event::Stream { .. })));
}

/// Without the reset (RFC 9000, 10.3) packets to the earlier process would wait for the idle timeout of 30 s.
#[test]
fn a_peer_that_crashed_and_is_back_on_its_port_says_so() {
    old_stream_breaks_after_a_crash(FirstSender::Survivor);
}

/// New packets take the new connection, so nothing else would reset the old one.
#[test]
fn idle_streams_break_when_a_peer_that_crashed_connects_again() {
    old_stream_breaks_after_a_crash(FirstSender::Restarted);
}

enum FirstSender {
    Survivor,
    Restarted,
}

fn old_stream_breaks_after_a_crash(first_sender: FirstSender) {
    let runtime =
        || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let cell = Cell::new("covey");
    let me = cell.node("n2");
    let crashing = runtime();
    let ours = runtime();
    let a = ours.block_on(async { Node::new(&cell.node("n1")) });
    let first = crashing.block_on(async { Node::new(&me) });
    let b = first.peer();
    let mut stream = ours.block_on(a.transport.open(b, StreamKind::Request)).unwrap();
    // Lets the connection become idle, since the retransmission of any packet would reset it too.
    std::thread::sleep(Duration::from_millis(500));
    crashing.shutdown_timeout(Duration::from_secs(10));
    drop(first);
    ours.block_on(async {
        let mut second = Node::on(&me, b.addr);
        let seen = tokio::time::timeout(Duration::from_secs(20), async {
            match first_sender {
                FirstSender::Survivor => drop(stream.write(&"are you there?").await),
                FirstSender::Restarted => second.transport.datagram(a.peer(), Bytes::from_static(b"back")),
            }
            stream.read::<String>().await
        });
        let seen = seen.await.expect("long before the idle timeout");
        assert!(matches!(seen, Err(FrameError::Broken(_))), "{seen:?}");
        a.transport.open(b, StreamKind::Raft).await.unwrap();
        assert_eq!(second.stream().await.1, StreamKind::Raft);
    });
}

#[tokio::test]
async fn who_waits_for_the_dead_learns_it() {
    let cell = Cell::new("covey");
    let a = Node::new(&cell.node("n1"));
    let b = Node::new(&cell.node("n2"));
    let mut stream = a.transport.open(b.peer(), StreamKind::Request).await.unwrap();
    a.transport.disconnect(b.id);
    assert!(matches!(stream.read::<String>().await, Err(FrameError::Broken(_))));
    // Nothing listens there any more.
    let gone = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let to = Peer { addr: gone.local_addr().unwrap(), ..b.peer() };
    assert!(matches!(a.transport.open(to, StreamKind::Request).await, Err(ConnectError::Silent { .. })));
}

/// Each stream is on the connection that its side has opened, and only one of the two is used for new streams.
#[tokio::test]
async fn a_verdict_ends_both_connections_of_nodes_that_connected_at_the_same_time() {
    let cell = Cell::new("covey");
    for is_smaller in [true, false] {
        let mut nodes = [Node::new(&cell.node("n1")), Node::new(&cell.node("n2"))];
        nodes.sort_by_key(|node| node.id);
        nodes.rotate_left(usize::from(is_smaller));
        let [dead, mut alive] = nodes;
        let (opened, _other_end) = tokio::join!(
            alive.transport.open(dead.peer(), StreamKind::Session),
            dead.transport.open(alive.peer(), StreamKind::Request)
        );
        let (.., accepted) = alive.stream().await;
        assert_eq!(alive.transport.connections(), 2);
        alive.transport.disconnect(dead.id);
        for mut stream in [opened.unwrap(), accepted] {
            let seen = tokio::time::timeout(Duration::from_secs(20), stream.read::<String>()).await;
            assert!(matches!(seen, Ok(Err(FrameError::Broken(_)))), "before the idle timeout: {seen:?}");
        }
    }
}

#[tokio::test]
async fn nonsense_is_named_and_contained() {
    let cell = Cell::new("covey");
    let a = Node::new(&cell.node("n1"));
    let mut b = Node::new(&cell.node("n2"));
    let mut stream = a.transport.open(b.peer(), StreamKind::Request).await.unwrap();
    // A frame of 4 GiB, and one with invalid JSON.
    stream.outgoing.write_all(&[0xff; 8]).await.unwrap();
    let (_, _, mut got) = b.stream().await;
    assert!(matches!(got.read::<String>().await, Err(FrameError::TooLong(0xffff_ffff))));
    let mut stream = a.transport.open(b.peer(), StreamKind::Request).await.unwrap();
    stream.outgoing.write_all(b"\0\0\0\x03{{{").await.unwrap();
    let (_, _, mut got) = b.stream().await;
    assert!(matches!(got.read::<String>().await, Err(FrameError::Malformed(_))));
    // A member may not use the stream kind `Join`, and packets that are not QUIC are ignored.
    let _join = a.transport.open(b.peer(), StreamKind::Join).await.unwrap();
    assert!(matches!(b.next().await, Event::Refused { why: Refused::StreamKind(5), .. }));
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for n in 0..200u8 {
        socket.send_to(&vec![n; usize::from(n) * 7], b.peer().addr).unwrap();
    }
    // The connection stays usable.
    let mut stream = a.transport.open(b.peer(), StreamKind::Raft).await.unwrap();
    stream.write(&"still here").await.unwrap();
    let (_, _, mut got) = b.stream().await;
    assert_eq!(got.read::<String>().await.unwrap().as_deref(), Some("still here"));
}

#[tokio::test]
async fn a_copy_of_a_node_is_turned_away_and_told_how_long_the_node_was_there() {
    let cell = Cell::new("covey");
    let me = cell.node("n1");
    let mut first = Node::new(&me);
    let other = Node::new(&cell.node("n2"));
    let at = first.peer().addr;
    let age = transport::duplicate_at(at, &me).await.unwrap().expect("the key is there");
    assert!(age <= first.transport.uptime(), "{age:?}");
    assert!(matches!(first.next().await, Event::Refused { why: Refused::DuplicateNode, .. }));
    assert_eq!(transport::duplicate_at(other.peer().addr, &me).await.unwrap(), None, "that is another node");

    let copy = Node::new(&me);
    assert_eq!(copy.transport.is_duplicate_older(at).await, Some(true));
    assert!(matches!(first.next().await, Event::Refused { why: Refused::DuplicateNode, .. }));
    assert_eq!(first.transport.is_duplicate_older(copy.peer().addr).await, Some(false));
    assert_eq!(copy.transport.is_duplicate_older(other.peer().addr).await, None);
}

/// For a member whose clock is in the past, the certificates of all others are not valid yet.
#[tokio::test]
async fn a_member_that_refuses_certificates_by_its_clock_is_known() {
    let cell = Cell::new("covey");
    let ahead = SystemTime::now() + Duration::from_secs(24 * 3600);
    let right = Node::new(&cell.credentials(&Key::generate().unwrap(), "n1", ahead));
    let behind = Node::new(&cell.node("n2"));
    assert!(!right.transport.has_clock_conflict(behind.id));
    // The handshake succeeds on this side, and the other side then closes the connection.
    if let Ok(mut stream) = right.transport.open(behind.peer(), StreamKind::Request).await {
        assert!(stream.read::<String>().await.is_err());
    }
    tokio::time::timeout(Duration::from_secs(20), async {
        while !right.transport.has_clock_conflict(behind.id) {
            tokio::task::yield_now().await;
        }
    })
    .await
    .expect("it is known");
    // The other side finds out when it connects.
    assert!(behind.transport.open(right.peer(), StreamKind::Request).await.is_err());
    assert!(behind.transport.has_clock_conflict(right.id));
}

#[tokio::test]
async fn streams_that_nobody_reads_do_not_stop_the_others() {
    let cell = Cell::new("covey");
    let a = Node::new(&cell.node("n1"));
    let mut b = Node::new(&cell.node("n2"));
    let text = "x".repeat(1_000_000);
    let mut unread = Vec::new();
    for _ in 0..10 {
        let mut stream = a.transport.open(b.peer(), StreamKind::Request).await.unwrap();
        tokio::time::timeout(Duration::from_secs(20), stream.write(&text)).await.unwrap().unwrap();
        unread.push((stream, b.stream().await));
    }
}

#[tokio::test]
async fn the_round_trip_is_still_known_after_the_connection_has_ended() {
    let cell = Cell::new("covey");
    let a = Node::new(&cell.node("n1"));
    let mut b = Node::new(&cell.node("n2"));
    assert_eq!(b.transport.round_trip(a.id), None);
    let _stream = a.transport.open(b.peer(), StreamKind::PeerRequest).await.unwrap();
    b.stream().await;
    b.transport.disconnect(a.id);
    assert!(b.transport.round_trip(a.id).is_some());
}

#[tokio::test]
async fn a_connection_that_a_node_keeps_open_serves_the_other_side_and_causes_no_event() {
    let cell = Cell::new("covey");
    let mut node = Node::new(&cell.node("n1"));
    let mut voter = Node::new(&cell.node("n2"));
    node.transport.keep_open(voter.peer());
    let _first = node.transport.open(voter.peer(), StreamKind::PeerRequest).await.unwrap();
    voter.stream().await;
    node.transport.keep_open(voter.peer());
    node.transport.datagram(voter.peer(), Bytes::from_static(b"next"));
    assert!(matches!(voter.next().await, Event::Datagram { bytes, .. } if bytes == "next"));
    let _session = voter.transport.open(node.peer(), StreamKind::Session).await.unwrap();
    assert_eq!((node.stream().await.1, voter.transport.connections()), (StreamKind::Session, 1));
}

#[tokio::test]
async fn members_of_another_major_version_are_recognised_in_both_directions() {
    let cell = Cell::new("covey");
    let mut node = Node::new(&cell.node("n1"));
    let protocols_of_1_x = vec![b"covey/1".to_vec()];

    let mut server = cell.node("n2").server_config().unwrap();
    server.alpn_protocols = protocols_of_1_x.clone();
    let crypto = quinn::crypto::rustls::QuicServerConfig::try_from(server).unwrap();
    let config = quinn::ServerConfig::with_crypto(std::sync::Arc::new(crypto));
    let old = quinn::Endpoint::server(config, "127.0.0.1:0".parse().unwrap()).unwrap();
    let to = Peer::unknown_at(old.local_addr().unwrap());
    let accepting = old.clone();
    tokio::spawn(async move {
        while let Some(incoming) = accepting.accept().await {
            assert!(incoming.await.is_err());
        }
    });
    let Err(error) = node.transport.open(to, StreamKind::Request).await else { panic!("it has connected") };
    assert!(error.to_string().contains("runs another major version of covey"), "{error}");

    let mut client = gossip::tls::join_config(&cell.id()).unwrap();
    client.alpn_protocols = protocols_of_1_x;
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(client).unwrap();
    let config = quinn::ClientConfig::new(std::sync::Arc::new(crypto));
    let name = gossip::tls::any_server_name(&cell.id());
    assert!(old.connect_with(config, node.peer().addr, &name).unwrap().await.is_err());
    assert!(matches!(node.next().await, Event::Refused { why: Refused::OtherVersion, .. }));
}
