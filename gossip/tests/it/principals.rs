//! Principals may only send requests, and removed nodes nothing at all.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use api::{Call, PROTOCOL, Reply, Request, calls};
use bytes::Bytes;
use gossip::{
    client::{self, ClientError},
    frame::FrameError,
    peer::Peer,
    tls::{self, CertificateIdentity, ClientCredentials, Credentials, Key, TlsError, Verify},
    transport::{ConnectError, Event, JoinError, Refused, Stream, StreamKind, Transport},
};
use model::{
    error::{ErrorCode, Refusal},
    ids::{Principal, RequestId},
};
use serde_json::json;
use tokio::{net::UdpSocket, sync::mpsc::Receiver};

use crate::cell::Cell;

struct Node {
    peer: Peer,
    transport: Transport,
    events: Receiver<Event>,
}

impl Node {
    fn new(me: &Credentials) -> Node {
        let (transport, events) = Transport::bind("127.0.0.1:0".parse().unwrap(), me).unwrap();
        let peer = Peer::new(me.subject.node, transport.local_addr().unwrap(), 1);
        Node { peer, transport, events }
    }

    async fn next(&mut self) -> Event {
        tokio::time::timeout(Duration::from_secs(20), self.events.recv()).await.expect("an event").unwrap()
    }
}

fn principal(cell: &Cell, name: &str) -> ClientCredentials {
    principal_with(cell, name, &Key::generate().unwrap())
}

fn principal_with(cell: &Cell, name: &str, key: &Key) -> ClientCredentials {
    let now = std::time::SystemTime::now();
    let certificate = cell.authority.issue_principal(key.public(), &Principal(name.into()), now).unwrap();
    ClientCredentials::new(&key.pem(), &certificate, &cell.certificate).unwrap()
}

fn request() -> Request {
    Request {
        protocol: PROTOCOL.into(),
        confirmed: false,
        principal: None,
        id: RequestId("1".into()),
        call: Call::from(calls::ListNodes {}),
    }
}

#[tokio::test]
async fn a_principal_asks_any_node_and_is_known_by_name() {
    let cell = Cell::new("covey");
    let own = Key::generate().unwrap();
    let ann = principal_with(&cell, "ann", &own);
    let mut node = Node::new(&cell.node("n1"));
    let mut answer = client::send_to(node.peer.addr, &ann, &request(), None).await.unwrap();
    let Event::Request { from, key, mut stream } = node.next().await else { panic!("no request") };
    // As the ledger stores it at the login.
    assert_eq!((from, key), (Principal("ann".into()), own.public().hash()));
    assert_eq!(stream.read::<Request>().await.unwrap(), Some(request()));
    stream.write(&Reply::Item(json!({"name": "n1"}))).await.unwrap();
    assert_eq!(answer.next().await.unwrap(), Some(Reply::Item(json!({"name": "n1"}))));
    let refusal = Refusal { code: ErrorCode::Denied, message: "no".into(), hint: None, cause: None };
    stream.write(&Reply::Error(refusal.clone())).await.unwrap();
    assert!(matches!(answer.next().await, Err(ClientError::Refused(told)) if told == refusal));
    // A disconnected client is noticed at the next write.
    drop(answer);
    let gone = async { while stream.write(&Reply::End).await.is_ok() {} };
    tokio::time::timeout(Duration::from_secs(20), gone).await.unwrap();
}

#[tokio::test]
async fn a_principal_is_no_node() {
    let cell = Cell::new("covey");
    let ann = principal(&cell, "ann");
    let mut node = Node::new(&cell.node("n1"));
    let connection = raw(node.peer.addr, &ann).await;
    for lane in [
        StreamKind::Session,
        StreamKind::Raft,
        StreamKind::StateSync,
        StreamKind::Join,
        StreamKind::PeerRequest,
    ] {
        let (mut send, _recv) = connection.open_bi().await.unwrap();
        send.write_all(&[lane as u8]).await.unwrap();
        let event = node.next().await;
        assert!(
            matches!(event, Event::Refused { why: Refused::StreamKind(n), .. } if n == lane as u8),
            "{event:?}"
        );
    }
    // A datagram would be for SWIM: it is ignored, and later messages arrive.
    connection.send_datagram(Bytes::from_static(b"ann is dead")).unwrap();
    let (mut send, _recv) = connection.open_bi().await.unwrap();
    send.write_all(&[StreamKind::Request as u8]).await.unwrap();
    assert!(matches!(node.next().await, Event::Request { .. }));
    // It cannot impersonate a node on that node's address either.
    let other = Node::new(&cell.node("n2"));
    assert!(matches!(
        other.transport.open(posing(&ann), StreamKind::Raft).await,
        Err(ConnectError::Lost { .. })
    ));
}

/// A connection of a principal that ignores the limits of `client`.
async fn raw(to: SocketAddr, me: &ClientCredentials) -> quinn::Connection {
    let crypto = quinn::crypto::rustls::QuicClientConfig::try_from(me.client_config().unwrap()).unwrap();
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let config = quinn::ClientConfig::new(Arc::new(crypto));
    endpoint.connect_with(config, to, &tls::any_server_name(&me.cell)).unwrap().await.unwrap()
}

/// A server that uses a principal's certificate.
fn posing(me: &ClientCredentials) -> Peer {
    let client = me.client_config().unwrap();
    let mut server = rustls::ServerConfig::builder_with_provider(tls::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Shown(client)));
    server.alpn_protocols = vec![tls::ALPN.to_vec()];
    let crypto = quinn::crypto::rustls::QuicServerConfig::try_from(server).unwrap();
    let config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    let endpoint = quinn::Endpoint::server(config, "127.0.0.1:0".parse().unwrap()).unwrap();
    let addr = endpoint.local_addr().unwrap();
    tokio::spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            tokio::spawn(async move { incoming.await.map(drop) });
        }
    });
    Peer::unknown_at(addr)
}

#[derive(Debug)]
struct Shown(rustls::ClientConfig);

impl rustls::server::ResolvesServerCert for Shown {
    fn resolve(&self, _: rustls::server::ClientHello<'_>) -> Option<Arc<rustls::sign::CertifiedKey>> {
        self.0.client_auth_cert_resolver.resolve(&[], &[rustls::SignatureScheme::ECDSA_NISTP256_SHA256])
    }
}

#[tokio::test]
async fn whom_a_certificate_names_cannot_be_forged_by_a_name() {
    let cell = Cell::new("covey");
    let key = Key::generate().unwrap();
    for name in ["", "Ann", "a.b", "ann.principal", "*", "a b", "é", &"a".repeat(64)] {
        let made = cell.authority.issue_principal(
            key.public(),
            &Principal(name.into()),
            std::time::SystemTime::now(),
        );
        assert!(matches!(made, Err(TlsError::Subject(_))), "{name}");
    }
    // Node certificates are not valid for principals, and vice versa.
    let now = std::time::SystemTime::now();
    let node = cell.authority.issue(key.public(), "ann", now).unwrap();
    assert!(ClientCredentials::new(&key.pem(), &node, &cell.certificate).is_err());
    let user = cell.authority.issue_principal(key.public(), &Principal("ann".into()), now).unwrap();
    assert!(Credentials::new(&key.pem(), &user, &cell.certificate).is_err());
    let shown = principal(&cell, "ann");
    assert_eq!((shown.principal.0.as_str(), &shown.cell), ("ann", &cell.id()));
    assert!(
        shown.expires_at().unwrap() > now + tls::PRINCIPAL_CERTIFICATE_LIFETIME - Duration::from_secs(60)
    );
    assert!(
        matches!(CertificateIdentity::Principal(shown.principal), CertificateIdentity::Principal(Principal(name)) if name == "ann")
    );
}

#[tokio::test]
async fn a_principal_of_another_cell_is_refused_by_both() {
    let ours = Cell::new("covey");
    let theirs = Cell::new("covey");
    let mut node = Node::new(&ours.node("n1"));
    let error =
        client::send_to(node.peer.addr, &principal(&theirs, "ann"), &request(), None).await.err().unwrap();
    assert!(matches!(error, ClientError::Reach(JoinError::Connect(ConnectError::Lost { .. }))), "{error:?}");
    assert!(matches!(node.next().await, Event::Refused { why: Refused::Handshake(_), .. }));
    let nobody = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let silent =
        client::send_to(nobody.local_addr().unwrap(), &principal(&ours, "ann"), &request(), None).await;
    let error = silent.err().unwrap().to_string();
    assert!(error.contains("does not answer"), "{error}");
}

#[tokio::test]
async fn who_is_removed_is_cut_off_and_stays_out() {
    let cell = Cell::new("covey");
    let mut a = Node::new(&cell.node("n1"));
    let mut b = Node::new(&cell.node("n2"));
    let mut out = a.transport.open(b.peer, StreamKind::Request).await.unwrap();
    out.write(&"?").await.unwrap();
    let Event::Stream { mut stream, .. } = b.next().await else { panic!("no stream") };
    assert_eq!(stream.read::<String>().await.unwrap().as_deref(), Some("?"));
    let proof = cell.authority.prove_removal(b.peer.id).unwrap();
    a.transport.revoke([(b.peer.id, Some(proof.clone()))].into());
    // Open connections end on both sides, and neither side can open a new one.
    let told = broken(stream.read::<String>().await);
    assert!(told.contains("removed from the cell") && told.contains("empty data directory"), "{told}");
    broken(out.read::<String>().await);
    assert!(matches!(b.next().await, Event::Removed { proof: shown } if shown == proof));
    for to in [b.peer, Peer::unknown_at(b.peer.addr)] {
        let refused = a.transport.open(to, StreamKind::Request).await;
        assert!(matches!(refused, Err(ConnectError::Removed { .. })), "{refused:?}");
    }
    let seen = async {
        let mut stream = b.transport.open(a.peer, StreamKind::Request).await?;
        let _ = stream.write(&"?").await;
        Ok::<_, ConnectError>(broken(stream.read::<String>().await))
    };
    if let Ok(told) = seen.await {
        assert!(told.contains("removed from the cell"), "{told}");
    }
    let removed =
        |event: Event| matches!(event, Event::Refused { why: Refused::Removed(id), .. } if id == b.peer.id);
    assert!(removed(a.next().await));
    // Other nodes are not affected, and a removal can be revoked.
    let c = Node::new(&cell.node("n3"));
    c.transport.open(a.peer, StreamKind::Raft).await.unwrap();
    assert!(matches!(a.next().await, Event::Stream { .. }));
    a.transport.revoke(BTreeMap::new());
    a.transport.open(b.peer, StreamKind::Request).await.unwrap();
}

fn broken(read: Result<Option<String>, FrameError>) -> String {
    match read {
        Err(error @ FrameError::Broken(_)) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

/// The stream is refused, and nothing else.
#[tokio::test]
async fn a_request_of_a_principal_may_be_dropped() {
    let cell = Cell::new("covey");
    let mut node = Node::new(&cell.node("n1"));
    let mut answer =
        client::send_to(node.peer.addr, &principal(&cell, "ann"), &request(), None).await.unwrap();
    let Event::Request { stream, .. } = node.next().await else { panic!("no request") };
    drop::<Stream>(stream);
    assert!(matches!(
        answer.next().await,
        Err(ClientError::Closed | ClientError::Frame(FrameError::Broken(_)))
    ));
}

/// The first packets of connections whose senders never answer, as if they were forged.
async fn first_packets(of: &ClientCredentials, number: usize) -> Vec<Vec<u8>> {
    let trap = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let to = trap.local_addr().unwrap();
    // The packets are keyed by the connection id that the client chose (RFC 9000, section 17.2).
    let mut packets = BTreeMap::new();
    while packets.len() < number {
        let mut packet = vec![0; 2_048];
        let asked = request();
        let length = tokio::select! {
            answer = client::send_to(to, of, &asked, None) => panic!("nobody answers, but: {:?}", answer.err()),
            caught = trap.recv_from(&mut packet) => caught.unwrap().0,
        };
        packet.truncate(length);
        let id_length = usize::from(packet[5]);
        // Later ones say that the client has given up; some of them come first.
        packets.entry(packet[6..6 + id_length].to_vec()).or_insert(packet);
    }
    packets.into_values().collect()
}

#[tokio::test]
async fn forged_packets_do_not_keep_a_user_from_connecting() {
    let cell = Cell::new("covey");
    let ann = principal(&cell, "ann");
    let mut node = Node::new(&cell.node("n1"));
    let mut senders = Vec::new();
    for packet in first_packets(&ann, 200).await {
        let sender = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        sender.send_to(&packet, node.peer.addr).await.unwrap();
        senders.push(sender);
    }
    let _answer = client::send_to(node.peer.addr, &ann, &request(), None).await.unwrap();
    loop {
        match node.next().await {
            Event::Request { from, .. } => return assert_eq!(from, Principal("ann".into())),
            // This event is about a sender that never responded.
            Event::Refused { .. } => {}
            _ => panic!("another event"),
        }
    }
}

#[tokio::test]
async fn a_connection_ends_with_its_certificate() {
    let cell = Cell::new("covey");
    let key = Key::generate().unwrap();
    let mut node = Node::new(&cell.node("n1"));
    let issued = std::time::SystemTime::now() - tls::PRINCIPAL_CERTIFICATE_LIFETIME + Duration::from_secs(4);
    let certificate = cell.authority.issue_principal(key.public(), &Principal("ann".into()), issued).unwrap();
    let ann = ClientCredentials::new(&key.pem(), &certificate, &cell.certificate).unwrap();
    let mut answer = client::send_to(node.peer.addr, &ann, &request(), None).await.unwrap();
    let _open = node.next().await;
    let ended = tokio::time::timeout(Duration::from_secs(20), answer.next()).await.unwrap();
    assert!(format!("{ended:?}").contains("has expired"), "{ended:?}");
}

#[test]
fn a_certificate_for_root_is_not_accepted() {
    let cell = Cell::new("covey");
    let key = Key::generate().unwrap();
    let now = std::time::SystemTime::now();
    let certificate = cell.authority.issue_principal(key.public(), &Principal("root".into()), now).unwrap();
    let refused = ClientCredentials::new(&key.pem(), &certificate, &cell.certificate).unwrap_err();
    assert!(refused.to_string().contains("`root` cannot be"), "{refused}");
}
