//! Handles incoming connections, streams and datagrams.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use model::ids::{CellId, NodeId, Principal};
use parking_lot::Mutex;
use quinn::{Connection, Endpoint, Incoming, RecvStream, SendStream, VarInt, crypto::rustls::HandshakeData};
use rustls::pki_types::CertificateDer;
use tokio::{sync::mpsc, time::timeout};

use super::{
    CLIENT_WINDOW_BYTES, CloseCode, Event, Refused, Stream, StreamKind, Transport,
    attempt_limit::AttemptLimit,
    authorities::{self, Login},
    binding, connection_limit, duplicate_node,
    handshakes::{Admission, Handshakes, Permit},
    lean::{self, StreamLimit},
    links::Origin,
    removed,
};
use crate::{
    peer::Peer,
    tls::{ALPN, ALPN_JOIN, BadSubject, CertificateIdentity, Subject, Verify, key_of, validity},
};

/// Maximum number of concurrent requests on a principal's connection.
const MAX_REQUESTS: u32 = 64;
/// Receive window for a member's connection, larger than all its stream windows combined. Clients control how
/// fast forwarded streams are read, and a stalled client must not block Raft or the session.
const MEMBER_WINDOW_BYTES: u32 = 1 << 30;
/// Timeout for a handshake, and for the first byte of a new stream.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for which a client without a certificate is served.
const STRANGER_TIMEOUT: Duration = Duration::from_secs(40);

/// Accepts connections until the endpoint is closed. Dropping `_events` at that point notifies the receiver.
pub(super) async fn accept_connections(transport: Transport, _events: mpsc::Sender<Event>) {
    let endpoint = transport.shared.endpoint.clone();
    accept_on(transport, endpoint).await;
}

/// Accepts connections on one endpoint until it is closed.
pub(super) async fn accept_on(transport: Transport, endpoint: Endpoint) {
    let begun = Instant::now();
    let handshakes = Arc::new(Mutex::new(Handshakes::default()));
    let limit = Arc::new(Mutex::new(AttemptLimit::default()));
    while let Some(incoming) = endpoint.accept().await {
        let from = incoming.remote_address().ip().to_canonical();
        let admission = handshakes.lock().admit(from, incoming.remote_address_validated(), begun.elapsed());
        let permit = match admission {
            Admission::Begin(permit) => permit,
            Admission::Retry => {
                // If the retry cannot be sent, the connection attempt is dropped and the client can try
                // again.
                let _ = incoming.retry();
                continue;
            }
            Admission::Ignore => {
                incoming.ignore();
                continue;
            }
        };
        let transport = transport.clone();
        let limit = Arc::clone(&limit);
        let handshakes = Arc::clone(&handshakes);
        let is_lean = lean::is_needed(&endpoint);
        tokio::spawn(async move {
            let from = incoming.remote_address();
            let attempt = || limit.lock().attempt(from.ip().to_canonical(), begun.elapsed());
            let shaken = tokio::select! {
                biased;
                shaken = handshake(&transport, incoming, is_lean, attempt) => shaken,
                // The permit resolves when the slot is given to another client.
                _ = permit => Err(Refused::Crowded),
            };
            match shaken {
                Ok((connection, Some((issuer, CertificateIdentity::Node(Subject { node, .. }))))) => {
                    if transport.is_revoked(node) {
                        transport.turn_away(node, &connection);
                        transport.send_event(Event::Refused { from, why: Refused::Removed(node) }).await;
                    } else if node == transport.shared.links.me && is_from_own_socket(&transport, &connection)
                    {
                        CloseCode::Done.close(&connection, "this node has dialled itself");
                    } else if node == transport.shared.links.me {
                        duplicate_node::turn_away(&connection, transport.uptime());
                        transport.send_event(Event::Refused { from, why: Refused::DuplicateNode }).await;
                    } else {
                        transport.adopt(node, &connection, Origin::Accepted);
                        // A new task is smaller than this one, which has room for the handshake.
                        tokio::spawn(serve_member(transport, node, issuer, connection));
                    }
                }
                Ok((connection, Some((issuer, CertificateIdentity::Principal(who))))) => {
                    serve_principal(transport, who, issuer, connection).await
                }
                Ok((connection, None)) => {
                    let permit = handshakes.lock().admit_stranger(from.ip().to_canonical(), begun.elapsed());
                    serve_stranger(&transport, connection, permit).await
                }
                Err(why) => transport.send_event(Event::Refused { from, why }).await,
            }
        });
    }
}

/// Whether this agent has dialled itself, because a member in another private network has one of its addresses.
fn is_from_own_socket(transport: &Transport, connection: &Connection) -> bool {
    let from = connection.remote_address();
    connection.local_ip().is_some_and(|own| own.to_canonical() == from.ip().to_canonical())
        && transport.local_addr().is_ok_and(|own| own.port() == from.port())
}

/// Completes the handshake and identifies the client. Returns the issuing authority and the identity for a
/// member or a principal, and no identity for a client that wants to join.
async fn handshake(
    transport: &Transport,
    incoming: Incoming,
    is_lean: bool,
    attempt: impl FnOnce() -> Result<(), Duration>,
) -> Result<(Connection, Option<(CellId, CertificateIdentity)>), Refused> {
    let timed_out = |_| Refused::Handshake(quinn::ConnectionError::TimedOut);
    let failed = |error| match super::conflicts::is_other_version(&error) {
        true => Refused::OtherVersion,
        false => Refused::Handshake(error),
    };
    let connecting = if is_lean {
        let config = transport.shared.trusted.borrow().lean_server.clone();
        incoming.accept_with(config).map_err(failed)?
    } else {
        incoming.accept().map_err(failed)?
    };
    let connection = timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(timed_out)?.map_err(failed)?;
    // Verify again, because the trusted authorities may have changed during the handshake.
    let verifier = transport.shared.trusted.borrow().verifier.clone();
    let who = certificate(&connection).and_then(|it| verifier.identify(&it, crate::tls::unix_now()).ok());
    match (protocol(&connection).as_deref(), who) {
        (Some(ALPN), Some(who)) => Ok((connection, Some(who))),
        (Some(ALPN_JOIN), _) => match attempt() {
            Ok(()) => Ok((connection, None)),
            Err(wait) => {
                let why = format!("too many attempts to join: try again in {} s", wait.as_secs() + 1);
                CloseCode::RateLimited.close(&connection, &why);
                Err(Refused::RateLimited(wait))
            }
        },
        _ => {
            CloseCode::NotAMember.close(&connection, "no certificate of this cell: join it first");
            Err(Refused::NotAMember)
        }
    }
}

fn protocol(connection: &Connection) -> Option<Vec<u8>> {
    connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol
}

/// Returns the node that accepted the connection. This cannot fail in practice, because rustls has already
/// verified that the server is a node.
pub(super) fn server_node(connection: &Connection, cell: &CellId) -> Result<NodeId, BadSubject> {
    match CertificateIdentity::read(&certificate(connection).ok_or(BadSubject::NoAuthority)?, cell)? {
        CertificateIdentity::Node(subject) => Ok(subject.node),
        CertificateIdentity::Principal(_) => Err(BadSubject::NoAuthority),
    }
}

pub(super) fn chain(connection: &Connection) -> Option<Vec<CertificateDer<'static>>> {
    connection.peer_identity()?.downcast().ok().map(|chain| *chain)
}

pub(super) fn certificate(connection: &Connection) -> Option<CertificateDer<'static>> {
    chain(connection)?.into_iter().next()
}

/// Serves an incoming or outgoing connection with a member until it ends or the member is removed. `issuer`
/// is the authority that signed the member's certificate.
pub(super) async fn serve_member(transport: Transport, node: NodeId, issuer: CellId, connection: Connection) {
    connection.set_receive_window(VarInt::from_u32(MEMBER_WINDOW_BYTES));
    tokio::select! {
        biased;
        () = transport.retired(node, &issuer) => return authorities::turn_away(&connection),
        () = serve(&transport, node, &connection) => {}
    }
    transport.shared.conflicts.note(node, connection.close_reason().as_ref());
    if let Some(proof) = connection.close_reason().as_ref().and_then(removed::proof) {
        transport.send_event(Event::Removed { proof }).await;
    }
}

async fn serve(transport: &Transport, node: NodeId, connection: &Connection) {
    transport.measure_handshake(node, connection);
    let mut revoked = transport.shared.revoked.subscribe();
    let removed = async { drop(revoked.wait_for(|nodes| nodes.contains_key(&node)).await) };
    tokio::pin!(removed);
    let limit = Arc::new(StreamLimit::new(connection.clone()));
    loop {
        tokio::select! {
            biased;
            () = &mut removed => return transport.turn_away(node, connection),
            datagram = read_datagram(transport, node, connection) => match datagram {
                // An empty datagram is a probe or a keep-alive, which QUIC has already acknowledged.
                Ok(bytes) if bytes.is_empty() => {}
                Ok(bytes) if transport.handle_echo(node, connection, &bytes) => {}
                Ok(bytes) => transport.send_event(Event::Datagram { from: node, bytes }).await,
                Err(_) => return,
            },
            stream = connection.accept_bi() => match stream {
                Ok((send, recv)) => {
                    let transport = transport.clone();
                    let from = connection.remote_address();
                    let limit = Some(limit.clone());
                    tokio::spawn(async move {
                        let event = match read_stream_kind(send, recv, |kind| kind != StreamKind::Join).await {
                            Ok((kind, mut stream)) => {
                                stream.limit = limit;
                                if matches!(kind, StreamKind::Request | StreamKind::Raft) {
                                    stream.raise_stream_limit();
                                }
                                Event::Stream { from: node, kind, stream }
                            }
                            Err(why) => Event::Refused { from, why },
                        };
                        transport.send_event(event).await;
                    });
                }
                Err(_) => return,
            },
        }
    }
}

/// Receives a datagram, and records which address its sender advertises. Cancel-safe.
async fn read_datagram(
    transport: &Transport,
    node: NodeId,
    connection: &Connection,
) -> Result<Bytes, quinn::ConnectionError> {
    let bytes = connection.read_datagram().await?;
    if let Some(sender) = Peer::sender_of(&bytes).filter(|sender| sender.id == node) {
        transport.shared.links.note_sender(sender, connection);
    }
    Ok(bytes)
}

/// Serves a principal's connection until its certificate expires. Only requests are allowed.
async fn serve_principal(transport: Transport, who: Principal, issuer: CellId, connection: Connection) {
    let from = connection.remote_address();
    let Some(_one) = transport.shared.open.acquire(&who) else {
        let why =
            format!("too many connections: a user may have at most {}", connection_limit::MAX_PER_PRINCIPAL);
        CloseCode::RateLimited.close(&connection, &why);
        return transport.send_event(Event::Refused { from, why: Refused::TooManyConnections(who.0) }).await;
    };
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(MAX_REQUESTS));
    connection.set_receive_window(VarInt::from_u32(CLIENT_WINDOW_BYTES));
    let key = certificate(&connection).and_then(|certificate| key_of(&certificate));
    let hash = key.as_ref().map(Verify::hash).unwrap_or_default();
    let mut login = Login { transport: &transport, connection: &connection, who: who.clone(), key, issuer };
    let serve = async {
        // Renew before the first response, because the client may exit right after receiving it.
        login.renew().await;
        tokio::select! {
            biased;
            () = login.follow() => authorities::turn_away(&connection),
            () = requests(&transport, who, hash, &connection) => {}
            () = drop_datagrams(&connection) => {}
        }
    };
    if timeout(time_left(&connection).unwrap_or_default(), serve).await.is_err() {
        CloseCode::NotAMember.close(&connection, "the certificate has expired: log in again");
    }
}

/// Returns the time until the peer's certificate expires, or `None` if it has expired or came without the
/// authority's certificate.
fn time_left(connection: &Connection) -> Option<Duration> {
    let chain = chain(connection)?;
    let (_, until) = validity(chain.first()?, chain.get(1)?).ok()?;
    until.duration_since(crate::tls::now()).ok()
}

async fn requests(transport: &Transport, who: Principal, key: String, connection: &Connection) {
    let from = connection.remote_address();
    while let Ok((send, recv)) = connection.accept_bi().await {
        let transport = transport.clone();
        let who = who.clone();
        let key = key.clone();
        tokio::spawn(async move {
            let event = match read_stream_kind(send, recv, |kind| kind == StreamKind::Request).await {
                Ok((_, stream)) => Event::Request { from: who, key, stream },
                Err(why) => Event::Refused { from, why },
            };
            transport.send_event(event).await;
        });
    }
}

/// Discards datagrams until the connection ends. Only members should send them, and each unread datagram
/// would keep its whole packet in memory.
async fn drop_datagrams(connection: &Connection) {
    while connection.read_datagram().await.is_ok() {}
}

/// Serves a client without a certificate until it has received its response, or until another client needs
/// its slot.
async fn serve_stranger(transport: &Transport, connection: Connection, permit: Option<Permit>) {
    let give_way =
        || CloseCode::RateLimited.close(&connection, "too many clients are joining at once: try again");
    let Some(permit) = permit else { return give_way() };
    let serve = async {
        // The connection is closed whether the request completed or timed out.
        let _ = timeout(STRANGER_TIMEOUT, join_request(transport, &connection)).await;
        CloseCode::Done.close(&connection, "");
    };
    tokio::select! {
        _ = async { tokio::join!(serve, drop_datagrams(&connection)) } => {}
        // The permit resolves when the slot is given to another client.
        _ = permit => give_way(),
    }
}

/// Accepts a single stream, which must be a join request. Returns when the client has received the response
/// or stopped reading.
async fn join_request(transport: &Transport, connection: &Connection) {
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(1));
    let from = connection.remote_address();
    let opened = match timeout(HANDSHAKE_TIMEOUT, connection.accept_bi()).await {
        Ok(Ok((send, recv))) => read_stream_kind(send, recv, |_| true).await,
        Ok(Err(_)) => return,
        Err(_) => Err(Refused::Silent),
    };
    let event = match (opened, binding(connection)) {
        (Ok((StreamKind::Join, stream)), Some(binding)) => {
            let answered = stream.outgoing.stopped();
            transport.send_event(Event::Joining { from, stream, binding }).await;
            // An error means that the client is gone, which also ends the wait.
            let _ = answered.await;
            return;
        }
        (Ok((kind, stream)), _) => {
            stream.refuse();
            CloseCode::NotAMember.close(connection, "without a certificate only joining is allowed");
            Event::Refused { from, why: Refused::StreamKind(kind as u8) }
        }
        (Err(why), _) => Event::Refused { from, why },
    };
    transport.send_event(event).await;
}

async fn read_stream_kind(
    send: SendStream,
    recv: RecvStream,
    is_allowed: fn(StreamKind) -> bool,
) -> Result<(StreamKind, Stream), Refused> {
    let mut stream = Stream::new(send, recv);
    let mut byte = [0];
    let why = match timeout(HANDSHAKE_TIMEOUT, stream.incoming.read_exact(&mut byte)).await {
        Ok(Ok(())) => match StreamKind::from_repr(byte[0]) {
            Some(kind) if is_allowed(kind) => return Ok((kind, stream)),
            _ => Refused::StreamKind(byte[0]),
        },
        _ => Refused::Silent,
    };
    stream.refuse();
    Err(why)
}

impl Transport {
    /// Delivers an event to the receiver returned by `bind`.
    pub(super) async fn send_event(&self, mut event: Event) {
        if let Event::Joining { from, .. } | Event::Refused { from, .. } = &mut event {
            // A dual-stack socket reports IPv4 addresses as IPv6.
            let ip = from.ip().to_canonical();
            from.set_ip(ip);
        }
        if let Some(events) = self.shared.events.upgrade() {
            // The receiver is only gone when the node is stopping.
            let _ = events.send(event).await;
        }
    }
}
